// Transactional receipts for Knex, in a transaction of their own or in the application's.
import type { Knex } from 'knex';
import type { Claim } from './attempt/claim.js';
import { type RunResult, runResult } from './attempt/run.js';
import type { Semel } from './client.js';
import { RequestCommits } from './http/request-commits.js';
import { KnexDatabase, rejectSilentRollback } from './introspection/databases/knex-database.js';
import type { ReceiptsOptions as BaseOptions } from './receipts/receipts.js';
import { BaseReceipts, type Handler, type Prepared, type Settlement, toResult } from './receipts/run.js';
import { ConfigurationError } from './values/errors.js';
import { receiptDigest } from './values/fingerprint.js';
import { checkRange } from './values/limits.js';
import { Outcome } from './values/outcome.js';

export type { CleanUpParams } from './receipts/receipts.js';

const SETTLE_WAIT_MS = 5000;
/** How long a response waits for an open transaction, which may itself be waiting for the response. */
const COMMIT_WAIT_MS = 5000;

export interface ReceiptsOptions extends BaseOptions {
  /** How long a key stays owned while a joined transaction is open. Its row stays locked after that. Defaults to 5 minutes. */
  joinTimeoutMs?: number;
}

/** A claim that lasts until its outermost transaction has ended. */
interface Joined {
  root: Knex.Transaction;
  digest: string;
  claim: Claim;
  settlement: Promise<Settlement>;
  settled: Promise<unknown>;
}

/**
 * Exactly one effect for operations whose whole effect is one transaction in PostgreSQL, MySQL or MariaDB.
 *
 * A handler's write through the Knex instance instead of `tx` is rejected, as is DDL in MariaDB. Writes through another
 * instance, or in a function that a SELECT calls, are not seen. For a nested transaction, use `tx.transaction()`.
 * A step's write in a transaction of this instance that began outside the step is rejected too.
 */
export class Receipts extends BaseReceipts<Knex.Transaction> {
  readonly #knex: Knex;
  readonly #joinTimeoutMs: number;
  readonly #joined = new Map<string, Joined>();

  constructor(semel: Semel, knex: Knex, options: ReceiptsOptions = {}) {
    super(semel, new KnexDatabase(knex), options);
    const { joinTimeoutMs = 300_000 } = options;
    checkRange({ joinTimeoutMs });
    this.#knex = knex;
    this.#joinTimeoutMs = joinTimeoutMs;
  }

  /**
   * Runs handlers in a savepoint of your transaction, and never repeats them. A key completes once the outermost
   * transaction has committed. After a rollback, a retry runs. After `joinTimeoutMs`, a retry reads the receipt.
   *
   * `knex.transaction()` rejects if the database rolled it back because of an error that you caught. With a manual
   * `trx.commit()`, await `trx.executionPromise` too, because Knex reports a failed commit only there.
   *
   * A protected route's success is sent only once every joined run has committed. After a rollback or 5 s, the caller gets
   * a 502 and `onFailure` applies, so don't commit in the response's `finish` event.
   *
   * @example
   * await knex.transaction((trx) => receipts.transacting(trx).run(params, (tx) => tx('orders').insert(order)));
   */
  transacting(trx: Knex.Transaction): Pick<Receipts, 'run'> {
    // After the commit, the receipt is read through this instance.
    if (!trx?.isTransaction || trx.client.config.connection !== this.#knex.client.config.connection) {
      throw new ConfigurationError('Pass a transaction of the Knex instance that Receipts was created with.');
    }
    return {
      run: (params, handler) =>
        this.prepare(params, handler, (prepared, observed) => this.#join(trx, prepared, observed)),
    };
  }

  async #join<T>(
    trx: Knex.Transaction,
    params: Prepared,
    handler: Handler<Knex.Transaction, T>,
  ): Promise<RunResult<T>> {
    if (trx.isCompleted()) throw new ConfigurationError('The transaction has ended. Await run() inside it.');
    let root = trx;
    while (root.parentTransaction) root = root.parentTransaction;
    const id = JSON.stringify([params.tenant, params.operation, params.principal, params.key]);
    const joined = await this.#claimUntilEnd(root, id, params);
    if (joined instanceof Outcome) {
      RequestCommits.expect(id, async () => true);
      return runResult(joined, true);
    }
    const { claim } = joined;
    await rejectSilentRollback(root);
    const applied = await trx.transaction(
      async (savepoint) => {
        const writer = this.writerOf(claim, params);
        const row = await this.insertOrLock(savepoint, writer, { isJoined: true });
        return this.apply(savepoint, writer, row, (tx) => handler(tx, claim));
      },
      { doNotRejectOnRollback: false },
    );
    RequestCommits.expect(id, () => hasCommitted(joined));
    return toResult(applied);
  }

  async #claimUntilEnd(root: Knex.Transaction, id: string, params: Prepared): Promise<Joined | Outcome> {
    const digest = receiptDigest(params.fingerprints);
    const earlier = this.#joined.get(id);
    if (earlier?.root === root && earlier.digest === digest) return earlier;
    // The wait is bounded, because settling may need the connection that this transaction holds.
    if (earlier?.root.isCompleted()) await within(SETTLE_WAIT_MS, earlier.settled);
    const claim = await this.acquire(params);
    if (claim instanceof Outcome) return claim;
    const settlement = this.#settleAfter(root, claim, params);
    const settled = settlement
      .then(({ reported }) => reported)
      .finally(() => {
        if (this.#joined.get(id)?.claim === claim) this.#joined.delete(id);
      });
    const joined = { root, digest, claim, settlement, settled };
    this.#joined.set(id, joined);
    return joined;
  }

  /** The table decides. Knex also resolves a transaction after `rollback()`, or one that lost a savepoint. */
  async #settleAfter(root: Knex.Transaction, claim: Claim, params: Prepared): Promise<Settlement> {
    claim.detach();
    if (await within(this.#joinTimeoutMs, root.executionPromise)) return this.reportFromTable(claim, params);
    return { committed: false, reported: claim.suspend('the transaction did not end within joinTimeoutMs') };
  }
}

async function hasCommitted({ root, settlement }: Joined): Promise<boolean> {
  await within(COMMIT_WAIT_MS, root.executionPromise);
  return root.isCompleted() && (await settlement).committed;
}

/** Whether a promise settles in time. */
function within(ms: number, promise: Promise<unknown>): Promise<boolean> {
  return new Promise((resolve) => {
    const timer = setTimeout(resolve, ms, false).unref();
    void Promise.allSettled([promise]).then(() => {
      clearTimeout(timer);
      resolve(true);
    });
  });
}

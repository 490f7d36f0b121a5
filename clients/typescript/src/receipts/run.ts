// `receipts.run`: a claim whose whole effect is one transaction.

import type { Claim } from '../attempt/claim.js';
import { mayTryAgain } from '../attempt/protocol.js';
import type { Client } from '../attempt/run.js';
import { type ClaimParams, fingerprintsOf, type RunParams, type RunResult, runResult } from '../attempt/run.js';
import type { Writer } from '../durable/steps.js';
import { RequestCommits } from '../http/request-commits.js';
import {
  ConfigurationError,
  IndeterminateError,
  isHeld,
  LeaseLostError,
  messageOf,
  OFF_PATH,
} from '../values/errors.js';
import { SCHEME_WITHOUT_DEFAULTS } from '../values/fingerprint.js';
import { checkHandler } from '../values/functions.js';
import { checkStored, decodeOutcome, Outcome } from '../values/outcome.js';
import type { WireFingerprint } from '../values/wire.js';
import type { Database } from './database.js';
import { type Applied, isOwn, ReceiptProtocol, type ReceiptsOptions, SETTLE_RETRY_MS } from './receipts.js';

const RETRY_SOON = { mayRunAgain: true, retryAfterMs: SETTLE_RETRY_MS };

export type Handler<Tx, T> = (tx: Tx, claim: Claim) => T | PromiseLike<T>;
type Params = Omit<RunParams, 'onFailure' | 'resendForSeconds'>;
export type Prepared = ClaimParams & { fingerprints: WireFingerprint[] };
export type Settlement = { committed: boolean; reported?: Promise<unknown> };

function hasEmptyFields(fingerprints: WireFingerprint[]): boolean {
  return fingerprints.some((one) => one.scheme === SCHEME_WITHOUT_DEFAULTS && one.digest !== fingerprints[0]?.digest);
}

export function toResult<T>({ outcome, replayed }: Applied): RunResult<T> {
  return runResult(checkStored(outcome), replayed);
}

/** `Tx` is a transaction of the database library. */
export class BaseReceipts<Tx> extends ReceiptProtocol<Tx> {
  readonly #semel: Client;
  /** The fingerprints of a claim's record, where they may differ from its own. */
  readonly #recorded = new WeakMap<Claim, WireFingerprint[]>();

  protected constructor(semel: Client, database: Database<Tx>, options: ReceiptsOptions) {
    super(semel, database, options);
    this.#semel = semel;
  }

  /**
   * Like `Semel.run`, inside a transaction. An error rolls it back, and a retry after an error or a crash replays the
   * receipt or runs. The handler must act only through `tx` and must not end the transaction. It is called again after a
   * deadlock, a serialization failure or a lost COMMIT that did not commit, for five tries in all, even if it caught the error.
   * Once MySQL or MariaDB has rolled back by itself, every later statement fails instead of committing alone.
   *
   * After the commit it tries for at most 2 s to record the result, and leaves the rest to the background. So does a route
   * with `onFailure` whose handler has committed a receipt.
   */
  run<T>(params: Params, handler: Handler<Tx, T>): Promise<RunResult<T>> {
    return this.prepare(params, handler, async (prepared, observed) => {
      const result = await this.#run(prepared, observed);
      RequestCommits.committed();
      return result;
    });
  }

  /** @internal Checks the arguments of a run, and emits its event. */
  protected async prepare<T>(
    params: Params,
    handler: Handler<Tx, T>,
    run: (params: Prepared, handler: Handler<Tx, T>) => Promise<RunResult<T>>,
  ): Promise<RunResult<T>> {
    checkHandler(handler);
    const { onFailure = 'receipt' }: ClaimParams = params;
    if (onFailure !== 'receipt') throw new ConfigurationError('Receipts sets onFailure itself. Remove onFailure.');
    const fingerprints = fingerprintsOf(params);
    const request = params.keepRequest ? params.request : undefined;
    const claimParams = { ...params, fingerprints, onFailure, request, ignore: undefined };
    return this.#semel.transport.telemetry.run(params.operation, (entered) =>
      run(claimParams, (tx, claim) => {
        entered();
        return handler(tx, claim);
      }),
    );
  }

  /** @internal */
  protected async acquire(params: Prepared): Promise<Claim | Outcome> {
    for (let settled = 0; ; settled++) {
      const found = await this.#semel.claim(params).catch(async (error) => {
        if (!(error instanceof IndeterminateError) || isHeld(error, ...OFF_PATH)) throw error;
        if (!mayTryAgain(settled))
          throw new IndeterminateError(error.reason, { retryAfterMs: SETTLE_RETRY_MS, record: error.record });
        const { records, defaultService } = this.#semel;
        await this.settle(records, error.record ?? params, params.service ?? defaultService, params, error);
      });
      found?.claim?.relyOnReceipt();
      if (found?.claim?.recovering && hasEmptyFields(params.fingerprints)) await this.#readRecord(found.claim, params);
      if (found) return found.claim ?? found.outcome;
    }
  }

  /** A record keeps the fingerprints of its first attempt, and is settled only by a receipt with one of them. */
  async #readRecord(claim: Claim, { signal, timeoutMs }: Prepared): Promise<void> {
    try {
      const record = await this.#semel.records.get(claim.record, { signal, timeoutMs });
      // After a long pause it may be another request's.
      if (record?.fence !== claim.fence) throw new LeaseLostError();
      this.#recorded.set(claim, record.fingerprints);
    } catch (cause) {
      await claim.release('the handler was never started').catch(() => {});
      signal?.throwIfAborted();
      throw new IndeterminateError(`could not read the record: ${messageOf(cause)}`, { ...RETRY_SOON, cause });
    }
  }

  /** @internal */
  protected writerOf(claim: Claim, params: Prepared): Writer {
    return {
      owner: claim,
      fingerprints: params.fingerprints,
      recorded: () => this.#recorded.get(claim),
      readRecord: () => this.#readRecord(claim, params),
    };
  }

  async #run<T>(params: Prepared, handler: Handler<Tx, T>): Promise<RunResult<T>> {
    const claim = await this.acquire(params);
    if (claim instanceof Outcome) return runResult(claim, true);
    const ended = await this.commit(this.writerOf(claim, params), (tx) => handler(tx, claim));
    if (ended.verdict === 'committed') {
      await claim.complete(ended.outcome);
      if (ended.hookError) throw ended.hookError.error;
      return toResult({ ...ended, replayed: ended.fence !== claim.fence });
    }
    const { verdict, error } = ended;
    if (verdict === 'unknown') {
      await claim.suspend('the result of COMMIT is unknown', { ended: true });
      throw new IndeterminateError(messageOf(error), { ...RETRY_SOON, cause: error });
    }
    // If the release fails, it is repeated in the background.
    await claim.release('the transaction was rolled back').catch(() => {});
    if (verdict !== 'unread' || !claim.recovering) throw error;
    throw new IndeterminateError(`could not read the receipt: ${messageOf(error)}`, { ...RETRY_SOON, cause: error });
  }

  /**
   * @internal Ends a claim by what is committed, and says whether its receipt is. Neither promise rejects: the client
   * queues or logs a report that fails.
   */
  protected async reportFromTable(claim: Claim, params: Prepared): Promise<Settlement> {
    try {
      const receipt = await this.readCommitted(claim);
      const { outcome } = receipt;
      const committed = outcome !== null && isOwn(receipt, this.writerOf(claim, params));
      const report = committed
        ? claim.complete(decodeOutcome(JSON.parse(outcome)))
        : claim.release('the transaction was rolled back');
      return { committed, reported: report.catch(() => {}) };
    } catch (error) {
      if (claim.decided) return { committed: false };
      this.#semel.transport.logger.warn(
        `semel: a retry of ${claim.record.operation} will have to read its receipt: ${messageOf(error)}`,
      );
      return { committed: false, reported: claim.suspend('could not read the receipt', { ended: true }) };
    }
  }
}

// Transactional receipts: an effect and its proof commit together, so the database can settle any crash.

import { mayTryAgain } from '../attempt/protocol.js';
import type { Client } from '../attempt/run.js';
import type { Ended, Owner, Writer } from '../durable/steps.js';
import { noteClientTable } from '../durable/tables.js';
import type { CallOptions } from '../transport/options.js';
import type { Records, Verdict } from '../transport/records.js';
import { sleep } from '../transport/retry.js';
import {
  ConfigurationError,
  ConflictError,
  DeclinedError,
  hasCode,
  IndeterminateError,
  InvalidInputError,
  LeaseLostError,
  messageOf,
  SemelError,
} from '../values/errors.js';
import { receiptDigest } from '../values/fingerprint.js';
import { checkRange, OUTCOME_BYTES_DEFAULT } from '../values/limits.js';
import { decodeOutcome, fromValue, notStored, type Outcome, UNSTORABLE } from '../values/outcome.js';
import type { OnFailure, RecordId, StoredRecord, WireFingerprint } from '../values/wire.js';
import { type Database, postgresSettings, type Timeouts } from './database.js';
import { CommitUnknown, HookFailed, isConflict, isServerRollback, LeftTransaction } from './errors.js';
import { Scope } from './scope.js';
import { type Provisional, type Receipt, Table, type TransactionInfo } from './table.js';

export const SETTLE_RETRY_MS = 1000;
const SETTLE_PAUSE_MS = 250;
const INVESTIGATION_MS = 2000;
const CLEANUP_BATCH_ROWS = 1000;
/** Operations with a longer evidence window than their tenant's may share the table. */
const AGE_SECONDS_MIN = 30 * 86_400;
/** Written before the handler runs, so that an effect never commits without a receipt, whoever commits it. */
const PROVISIONAL = Buffer.from(JSON.stringify(notStored()));

export interface ReceiptsOptions extends Timeouts {
  /** Optionally with a schema. Defaults to `semel_receipts`. */
  table?: string;
  /** A larger result rolls the transaction back. Defaults to 1 MiB, like the policy's `outcome_bytes_max`. */
  maxResultBytes?: number;
  /**
   * Vouches that attempts which declared no `onFailure`, such as those of SDK 0.2.0, wrote their receipts to this table
   * too. Without it, a missing receipt does not free their keys.
   */
  adopt?: boolean;
}

export interface CleanUpParams {
  /** At least the longest evidence window of the operations that use the table. */
  olderThanSeconds: number;
}

/** A locked row. It is `new` if the attempt has just inserted it, with its provisional receipt. */
type Row = Receipt | 'new';
export type Applied = { outcome: Outcome; replayed: boolean; fence: string };

/** The part of a resolver's `Question` that is used. */
type Attempt = {
  downstreamKey: string;
  version: string;
  fingerprints: WireFingerprint[];
  onFailure?: OnFailure | null;
  /** @internal */
  wantsReceiptFence?: boolean;
};
type Finding = Exclude<Verdict, { verdict: 'unknown' }>;

function lastAttempt(record: StoredRecord): Attempt {
  return {
    ...record,
    downstreamKey: record.downstream_key,
    onFailure: record.on_failure ?? null,
    wantsReceiptFence: record.wants_receipt_fence,
  };
}

export function isOwn(receipt: Receipt, { fingerprints, recorded }: Writer): boolean {
  return [...fingerprints, ...(recorded?.() ?? [])].some(({ digest }) => digest === receipt.fingerprint);
}

/** The receipt protocol. `Tx` is a transaction of the database library. */
export class ReceiptProtocol<Tx> {
  readonly #semel: Client;
  readonly #database: Database<Tx>;
  readonly #table: Table;
  readonly #maxResultBytes: number;
  readonly #adopt: boolean;

  protected constructor(semel: Client, database: Database<Tx>, options: ReceiptsOptions) {
    const { table = 'semel_receipts', maxResultBytes = OUTCOME_BYTES_DEFAULT, adopt = false } = options;
    if (typeof adopt !== 'boolean') throw new ConfigurationError('adopt must be true or false.');
    checkRange({ maxResultBytes });
    this.#semel = semel;
    this.#database = database;
    this.#table = new Table(table, database.dialect, postgresSettings(options));
    this.#maxResultBytes = maxResultBytes;
    this.#adopt = adopt;
    noteClientTable(semel.records, this);
  }

  /** Creates the table if it is missing. Several processes may call it at once. */
  async createTable(): Promise<void> {
    await this.#table.create(this.#database.query());
  }

  /** @internal */
  isEntity(value: object): boolean {
    return this.#database.isEntity?.(value) === true;
  }

  /**
   * @internal Commits `work` with its receipt in a transaction of its own, unless there is a receipt. It leaves claims and
   * reports to its caller, and never throws.
   */
  async commit(writer: Writer, handler: (tx: Tx) => unknown): Promise<Ended> {
    let work = handler;
    let [hasRow, isInDoubt] = [false, false];
    for (let tries = 1; ; tries++) {
      let applied!: Applied;
      try {
        await this.#database.transaction(async (tx, noteId) => {
          const row = await this.insertOrLock(tx, writer, { isJoined: false, isDurableStep: writer.isStep, noteId });
          hasRow = true;
          applied = await this.apply(tx, writer, row, work);
        });
        return { verdict: 'committed', ...applied };
      } catch (error) {
        if (error instanceof HookFailed) {
          // A caller could take one of Semel's own errors for a refusal, or for proof that nothing has happened.
          const thrown = error.cause instanceof SemelError ? new Error(error.message, error) : error.cause;
          return { verdict: 'committed', ...applied, hookError: { error: thrown } };
        }
        if (writer.isStep && error instanceof DeclinedError && work === handler) {
          // The refusal undoes the writes, but commits as the receipt. Otherwise a paused attempt could still commit.
          work = () => fromValue(error);
          continue;
        }
        isInDoubt ||= error instanceof CommitUnknown;
        // After a commit without an answer, the next transaction waits for the row, and then finds its receipt or runs.
        if ((error instanceof CommitUnknown || isConflict(error)) && mayTryAgain(tries)) continue;
        if (error instanceof CommitUnknown) return { verdict: 'unknown', error };
        // Only the table can tell, because the function may have committed where no guard sees it.
        const hasLeft = error instanceof LeftTransaction;
        const row = hasRow && (await this.#fenceOff(writer, hasLeft));
        if (!row) return { verdict: isInDoubt || hasLeft ? 'unknown' : hasRow ? 'rolled_back' : 'unread', error };
        if (row.outcome === null) return { verdict: 'fenced', error };
        if (!isOwn(row, writer)) return { verdict: 'rolled_back', error };
        return { verdict: 'committed', outcome: decodeOutcome(JSON.parse(row.outcome)), fence: row.fence };
      }
    }
  }

  /** @internal Looks for the receipt of a durable function's step that is held, and says whether to claim it again. */
  settleStep(records: Records, record: RecordId, service: string | undefined): Promise<boolean> {
    return this.settle(records, record, service, {}, new IndeterminateError('its receipt is missing')).then(
      () => true,
      (error) => (error instanceof IndeterminateError ? false : Promise.reject(error)),
    );
  }

  /**
   * A resolver over the table, for `createResolver`. If a promised receipt is missing, it commits a fence row, so that a
   * paused owner can no longer commit. If none was promised, it throws `IndeterminateError`, which `createResolver`
   * answers as `unknown`.
   */
  readonly resolve = async (question: Attempt): Promise<Finding> => {
    // If the caller does not say what was declared, the verdict's basis still makes the store check it.
    const { downstreamKey, version, onFailure = 'receipt' } = question;
    if (onFailure !== 'receipt' && !this.#adopts(question)) {
      const completed = await this.#lookUp(question);
      if (completed) return completed;
      throw new IndeterminateError(`no receipt in ${this.#table.name}, but the attempt did not promise one; see adopt`);
    }
    return this.#transaction(async (tx) => {
      const completed = this.#completed(question, await this.#lock(tx, question));
      if (completed) return completed;
      // The version is above every fence granted so far, even across a restore, and below every later one.
      await this.#table.raiseFence(this.#database.query(tx), downstreamKey, version);
      return {
        verdict: 'no_effect',
        evidence: `no receipt for this request in ${this.#table.name}; fenced off at ${version}`,
        basis: this.#adopts(question) ? 'adopted_receipt' : 'receipt',
      };
    });
  };

  /** Deletes old receipts and fence rows, except those of open records in any tenant, and returns how many. */
  async cleanUp({ olderThanSeconds }: CleanUpParams): Promise<number> {
    checkRange({ olderThanSeconds: olderThanSeconds ?? 0 });
    const query = this.#database.query();
    let deleted = 0;
    for (let after: string | undefined = ''; after !== undefined;) {
      const ids = await this.#table.listOld(query, olderThanSeconds, after, CLEANUP_BATCH_ROWS);
      if (ids.length === 0) break;
      const open = new Set(await this.#semel.records.openKeys(ids));
      const closed = ids.filter((id) => !open.has(id));
      deleted += await this.#table.deleteOld(query, olderThanSeconds, closed);
      after = ids[CLEANUP_BATCH_ROWS - 1];
    }
    return deleted;
  }

  /** @internal A worker's clean-up. */
  async deleteExpired(): Promise<void> {
    const { transport, records } = this.#semel;
    const { policy } = await transport.call<{ policy: { evidence_s: number } }>('policy/get', {
      tenant: records.tenant,
    });
    await this.cleanUp({ olderThanSeconds: Math.max(policy.evidence_s, AGE_SECONDS_MIN) });
  }

  /** @internal */
  protected async insertOrLock(tx: Tx, writer: Writer, info: TransactionInfo): Promise<Row> {
    const isNew = await this.#table.insert(this.#database.query(tx), this.#provisional(writer), info);
    return isNew ? 'new' : this.#lock(tx, writer.owner);
  }

  #provisional({ owner, fingerprints, recorded }: Writer): Provisional {
    const fingerprint = Buffer.from(receiptDigest(recorded?.() ?? fingerprints), 'hex');
    return { id: owner.downstreamKey, fence: owner.fence, fingerprint, outcome: PROVISIONAL };
  }

  #lock(tx: Tx, { downstreamKey }: { downstreamKey: string }): Promise<Receipt> {
    return this.#table.lock(this.#database.query(tx), downstreamKey);
  }

  /** @internal Waits for a transaction that holds the row. */
  protected readCommitted(owner: Owner): Promise<Receipt> {
    return this.#transaction((tx) => this.#lock(tx, owner));
  }

  /** @internal Replays a locked row's receipt, or runs the handler and writes one. */
  protected async apply(tx: Tx, writer: Writer, receipt: Row, work: (tx: Tx) => unknown): Promise<Applied> {
    const { owner } = writer;
    if (receipt !== 'new' && receipt.outcome !== null) {
      // The store has matched this request with the first attempt's, which may have been spelled differently.
      if (owner.recovering && !isOwn(receipt, writer)) await writer.readRecord?.();
      if (!isOwn(receipt, writer)) throw new ConflictError();
      return { outcome: decodeOutcome(JSON.parse(receipt.outcome)), replayed: true, fence: receipt.fence };
    }
    if (receipt !== 'new' && BigInt(receipt.fence) > BigInt(owner.fence)) throw new LeaseLostError();
    // During a long pause another attempt may have committed, and `cleanUp` may have deleted its receipt.
    await owner.confirm();
    const query = this.#database.query(tx);
    if (receipt !== 'new') await this.#table.write(query, this.#provisional(writer));
    const scope = new Scope(() => this.#table.hasReceipt(query, owner.downstreamKey, owner.fence));
    try {
      const outcome = fromValue(await this.#database.confine(tx, scope, work));
      if (outcome.body.length > this.#maxResultBytes) {
        throw new InvalidInputError(
          `The result exceeds maxResultBytes (${this.#maxResultBytes}), so the transaction was rolled back.`,
        );
      }
      const stored = Buffer.from(JSON.stringify(outcome));
      if (!(await this.#table.replaceOutcome(query, owner.downstreamKey, owner.fence, stored)))
        throw new LeftTransaction();
      return { outcome, replayed: false, fence: owner.fence };
    } catch (error) {
      // After a guard's refusal or the server's own rollback, no later write has committed.
      const isExplained = error instanceof LeftTransaction || scope.failure || isServerRollback(error);
      if (!isExplained && !(await scope.hasReceipt().catch(() => true))) throw new LeftTransaction(error);
      throw scope.explain(error);
    }
  }

  /**
   * Keeps the earlier attempts from committing, unless one has. Returns the row, if it can be read. If the handler
   * `hasLeft` its transaction, its later writes have committed, so the provisional receipt must stop a retry.
   */
  #fenceOff(writer: Writer, hasLeft: boolean): Promise<Receipt | undefined> {
    const { owner } = writer;
    return this.#transaction(async (tx) => {
      const query = this.#database.query(tx);
      const row = await this.#lock(tx, owner);
      if (row.outcome !== null) return row;
      if (hasLeft) {
        await this.#table.write(query, this.#provisional(writer));
        return this.#lock(tx, owner);
      }
      await this.#table.raiseFence(query, owner.downstreamKey, owner.fence);
      return row;
    }).catch(() => undefined);
  }

  #adopts({ onFailure }: Attempt): boolean {
    return this.#adopt && !onFailure;
  }

  #completed({ fingerprints, wantsReceiptFence }: Attempt, receipt: Receipt | undefined): Finding | undefined {
    if (!receipt?.outcome || !fingerprints.some(({ digest }) => digest === receipt.fingerprint)) return undefined;
    return {
      verdict: 'completed',
      evidence: `receipt in ${this.#table.name} with fence ${receipt.fence}`,
      result: decodeOutcome(JSON.parse(receipt.outcome)),
      ...(wantsReceiptFence && { receiptFence: receipt.fence }),
    };
  }

  /** Looks for the request's receipt without stopping an owner. */
  async #lookUp(attempt: Attempt): Promise<Finding | undefined> {
    const receipt = await this.#transaction((tx) => this.#table.read(this.#database.query(tx), attempt.downstreamKey));
    return this.#completed(attempt, receipt);
  }

  /** @internal For a record that the store holds: completes it if it has a receipt, frees it under `adopt`, or throws. */
  protected async settle(
    records: Records,
    id: RecordId,
    service: string | undefined,
    { signal, timeoutMs }: CallOptions,
    held: IndeterminateError,
  ): Promise<void> {
    const call = { signal, timeoutMs, services: service ? ['', service] : [''] };
    try {
      // Read first, so that retries of a held key do not get in its resolver's way.
      const current = await records.get(id, call);
      if (current?.state !== 'indeterminate') return;
      if (!this.#adopts(lastAttempt(current)) && !(await this.#lookUp(lastAttempt(current)))) throw held;
      const record = await records.investigate(current.record, { ...call, leaseMs: INVESTIGATION_MS });
      const verdict = await this.resolve(lastAttempt(record));
      await records.resolve(record, verdict, call).catch((error) => {
        if (verdict.verdict !== 'completed' || !hasCode(error, ...UNSTORABLE)) throw error;
        return records.resolve(record, { ...verdict, result: notStored(200, fromValue(verdict.result).headers) }, call);
      });
    } catch (cause) {
      signal?.throwIfAborted();
      if (cause === held || cause instanceof ConfigurationError) throw cause;
      // Another process is settling the key, or has done so. Investigating again at once would undo its work.
      if (hasCode(cause, 'version_changed', 'wrong_state', 'not_found')) {
        return sleep(SETTLE_PAUSE_MS * (1 + Math.random()), signal);
      }
      const retryAfterMs = (cause instanceof SemelError && cause.retryAfterMs) || SETTLE_RETRY_MS;
      throw new IndeterminateError(`${held.reason}; not settled yet: ${messageOf(cause)}`, {
        cause,
        record: held.record,
        retryAfterMs,
        mayRunAgain: hasCode(cause, 'owner_may_act'),
      });
    }
  }

  async #transaction<T>(work: (tx: Tx) => Promise<T>): Promise<T> {
    for (let tries = 1; ; tries++) {
      try {
        return await this.#database.transaction(async (tx) => {
          await this.#table.applySettings(this.#database.query(tx));
          return work(tx);
        });
      } catch (error) {
        if (!isConflict(error) || !mayTryAgain(tries)) throw error;
      }
    }
  }
}

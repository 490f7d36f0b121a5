// Transactional receipts: an effect and its proof commit together, so the database can settle any crash.

import type { Claim } from '../claims/claim.js';
import {
  type ClaimParams,
  checkHandler,
  fingerprintsOf,
  type RunParams,
  type RunResult,
  runResult,
  type Semel,
} from '../claims/client.js';
import { RequestCommits } from '../claims/request-commits.js';
import type { Question } from '../integrations/resolver.js';
import type { Verdict } from '../transport/records.js';
import { sleep } from '../transport/retry.js';
import {
  ConfigurationError,
  ConflictError,
  DeclinedError,
  hasCode,
  IndeterminateError,
  InvalidInputError,
  isHeld,
  LeaseLostError,
  messageOf,
  SemelError,
} from '../values/errors.js';
import { receiptDigest, SCHEME_WITHOUT_DEFAULTS } from '../values/fingerprint.js';
import { checkRange, OUTCOME_BYTES_DEFAULT } from '../values/limits.js';
import { merge } from '../values/merge.js';
import { checkStored, decodeOutcome, fromValue, notStored, Outcome, UNSTORABLE } from '../values/outcome.js';
import type { StoredRecord, WireFingerprint } from '../values/wire.js';
import { type Database, postgresSettings, type Timeouts } from './database.js';
import { CommitUnknown, endedByHandler, HookFailed, isConflict } from './errors.js';
import { Scope } from './scope.js';
import { type NoteId, type Provisional, type Receipt, Table, type TransactionInfo } from './table.js';

const ATTEMPTS_MAX = 3;
const SETTLE_RETRY_MS = 1000;
const SETTLE_PAUSE_MS = 250;
const INVESTIGATION_MS = 2000;
const CLEANUP_BATCH_ROWS = 1000;
const WARNED_OPERATIONS_MAX = 1000;
/** Why a step may be held although it needs no verdict. */
const OFF_PATH = ['diverged', 'passed', 'stopped', 'overdue'];
const RETRY_SOON = { mayRunAgain: true, retryAfterMs: SETTLE_RETRY_MS };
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
  /** @deprecated Has no effect: the open keys of every tenant are kept. */
  tenants?: readonly string[];
}

export type Handler<Tx, T> = (tx: Tx, claim: Claim) => T | PromiseLike<T>;
interface Params extends Omit<RunParams, 'onLapse' | 'onFailure' | 'resendForSeconds' | 'steps'> {
  /** @internal See `ScopeOptions`. */
  strict?: boolean;
}
export type Prepared = ClaimParams & { fingerprints: WireFingerprint[]; strict?: boolean };
export type Settlement = { committed: boolean; reported?: Promise<unknown> };
/** A locked row. It is `new` if the attempt has just inserted it, with its provisional receipt. */
type Row = Receipt | 'new';
type Applied = { outcome: Outcome; replayed: boolean; fence: string };

type Attempt = Pick<Question, 'downstreamKey' | 'version' | 'fingerprints' | 'onFailure'> & {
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

function hasEmptyFields(fingerprints: WireFingerprint[]): boolean {
  return fingerprints.some((one) => one.scheme === SCHEME_WITHOUT_DEFAULTS && one.digest !== fingerprints[0]?.digest);
}

export function toResult<T>({ outcome, replayed }: Applied): RunResult<T> {
  return runResult(checkStored(outcome), replayed);
}

/** The receipt protocol. `Tx` is a transaction of the database library. */
export class BaseReceipts<Tx> {
  readonly #semel: Semel;
  readonly #database: Database<Tx>;
  readonly #table: Table;
  readonly #maxResultBytes: number;
  readonly #adopt: boolean;
  readonly #warned = new Set<string>();
  /** The fingerprints of a claim's record, where they may differ from its own. */
  readonly #recorded = new WeakMap<Claim, WireFingerprint[]>();

  protected constructor(semel: Semel, database: Database<Tx>, options: ReceiptsOptions) {
    const { table = 'semel_receipts', maxResultBytes = OUTCOME_BYTES_DEFAULT, adopt = false } = options;
    if (typeof adopt !== 'boolean') throw new ConfigurationError('adopt must be true or false.');
    checkRange({ maxResultBytes });
    this.#semel = semel;
    this.#database = database;
    this.#table = new Table(table, database.dialect, postgresSettings(options));
    this.#maxResultBytes = maxResultBytes;
    this.#adopt = adopt;
    RequestCommits.enable();
  }

  /** Creates the table if it is missing. Several processes may call it at once. */
  async createTable(): Promise<void> {
    await this.#table.create(this.#database.query());
  }

  /**
   * Like `Semel.run`, inside a transaction. An error rolls it back, and a retry after an error or a crash replays the
   * receipt or runs. The handler must act only through `tx` and must not end the transaction. It is called again after a
   * deadlock, a serialization failure or a lost COMMIT that did not commit, up to three times, even if it caught the error.
   * Once MySQL or MariaDB has rolled back by itself, every later statement fails instead of committing alone.
   *
   * After the commit it tries for at most 2 s to record the result, and leaves the rest to the background. So does a route
   * with `onFailure` whose handler has committed a receipt. A step always waits.
   */
  run<T>(params: Params, handler: Handler<Tx, T>): Promise<RunResult<T>> {
    return this.prepare(params, handler, async (prepared, observed) => {
      const result = await this.#run(prepared, observed);
      RequestCommits.committed();
      return result;
    });
  }

  /** @internal */
  isEntity(value: object): boolean {
    return this.#database.isEntity?.(value) === true;
  }

  /** @internal Checks the arguments of a run, and emits its event. */
  protected async prepare<T>(
    params: Params,
    handler: Handler<Tx, T>,
    run: (params: Prepared, handler: Handler<Tx, T>) => Promise<RunResult<T>>,
  ): Promise<RunResult<T>> {
    checkHandler(handler);
    const { onFailure = 'receipt', steps }: ClaimParams = params;
    if (onFailure !== 'receipt') throw new ConfigurationError('Receipts sets onFailure itself. Remove onFailure.');
    if (steps) throw new ConfigurationError('Set steps on the client, and pass Receipts to steps.transaction().');
    const fingerprints = fingerprintsOf(params);
    const request = params.keepRequest ? params.request : undefined;
    const claimParams = merge(params, { fingerprints, onFailure, request, ignore: undefined, onLapse: undefined });
    return this.#semel.transport.telemetry.run(params.operation, (entered) =>
      run(claimParams, (tx, claim) => {
        entered();
        return handler(tx, claim);
      }),
    );
  }

  /** @internal */
  protected async acquire(params: Prepared): Promise<Claim | Outcome> {
    for (let attempt = 1; ; attempt++) {
      const found = await this.#semel.claim(params).catch(async (error) => {
        if (!(error instanceof IndeterminateError) || isHeld(error, ...OFF_PATH)) throw error;
        if (attempt > ATTEMPTS_MAX)
          throw new IndeterminateError(error.reason, { retryAfterMs: SETTLE_RETRY_MS, record: error.record });
        await this.#settle(params, error);
      });
      // A request cannot finish before the store has its steps.
      if (!params.stepOf) found?.claim?.relyOnReceipt();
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

  #isOwn(receipt: Receipt, claim: Claim, fingerprints: WireFingerprint[]): boolean {
    return [...fingerprints, ...(this.#recorded.get(claim) ?? [])].some(({ digest }) => digest === receipt.fingerprint);
  }

  async #run<T>(params: Prepared, handler: Handler<Tx, T>): Promise<RunResult<T>> {
    for (let attempt = 1; ; attempt++) {
      const claim = await this.acquire(params);
      if (claim instanceof Outcome) return runResult(claim, true);

      const isDurableStep = claim.stepOf !== undefined;
      let result!: Applied;
      let hookFailed: HookFailed | undefined;
      let receipt: Row | undefined;
      const commit = (work: Handler<Tx, unknown>) =>
        this.#repeatOnConflict(async (tx, noteId) => {
          receipt = await this.insertOrLock(tx, claim, params, { isJoined: false, isDurableStep, noteId });
          result = await this.apply(tx, claim, receipt, params, work);
        }).catch((error) => {
          if (!(error instanceof HookFailed)) throw error;
          hookFailed = error;
        });
      try {
        // A step's refusal undoes its writes, but commits as its receipt. Otherwise a paused attempt could still commit.
        await commit(handler).catch((error) =>
          params.stepOf && error instanceof DeclinedError ? commit(() => fromValue(error)) : Promise.reject(error),
        );
      } catch (error) {
        if (error instanceof CommitUnknown) {
          await claim.suspend('the result of COMMIT is unknown', { ended: true });
          if (attempt < ATTEMPTS_MAX) continue;
          throw new IndeterminateError(error.message, { ...RETRY_SOON, cause: error.cause });
        }
        // An open step would keep its request from recording a refusal.
        const fenced = receipt && params.stepOf && claim.recovering && (await this.#fenceOff(claim));
        const evidence = 'the transaction was rolled back';
        // If the release fails, it is repeated in the background.
        await (fenced ? claim.releaseFenced(evidence) : claim.release(evidence)).catch(() => {});
        if (receipt || !claim.recovering) throw error;
        throw new IndeterminateError(`could not read the receipt: ${messageOf(error)}`, {
          ...RETRY_SOON,
          cause: error,
        });
      }
      claim.noteReceiptFence(result.fence);
      await claim.complete(result.outcome);
      // A caller could take one of Semel's own errors for a refusal, or for proof that nothing has happened.
      if (hookFailed)
        throw hookFailed.cause instanceof SemelError ? new Error(hookFailed.message, hookFailed) : hookFailed.cause;
      return params.stepOf ? runResult(result.outcome, result.replayed) : toResult(result);
    }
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
    for (let after: string | undefined = ''; after !== undefined; ) {
      const ids = await this.#table.listOld(query, olderThanSeconds, after, CLEANUP_BATCH_ROWS);
      if (ids.length === 0) break;
      const open = new Set(await this.#semel.records.openKeys(ids));
      const closed = ids.filter((id) => !open.has(id));
      deleted += await this.#table.deleteOld(query, olderThanSeconds, closed);
      after = ids[CLEANUP_BATCH_ROWS - 1];
    }
    return deleted;
  }

  /** @internal */
  protected async insertOrLock(tx: Tx, claim: Claim, params: Prepared, info: TransactionInfo): Promise<Row> {
    const isNew = await this.#table.insert(this.#database.query(tx), this.#provisional(claim, params), info);
    return isNew ? 'new' : this.#lock(tx, claim);
  }

  #provisional(claim: Claim, { fingerprints }: Prepared): Provisional {
    const fingerprint = Buffer.from(receiptDigest(this.#recorded.get(claim) ?? fingerprints), 'hex');
    return { id: claim.downstreamKey, fence: claim.fence, fingerprint, outcome: PROVISIONAL };
  }

  #lock(tx: Tx, { downstreamKey }: { downstreamKey: string }): Promise<Receipt> {
    return this.#table.lock(this.#database.query(tx), downstreamKey);
  }

  /**
   * @internal Ends a claim by what is committed, and says whether its receipt is. Neither promise rejects: the client
   * queues or logs a report that fails.
   */
  protected async reportFromTable(claim: Claim, fingerprints: WireFingerprint[]): Promise<Settlement> {
    try {
      const receipt = await this.#transaction((tx) => this.#lock(tx, claim));
      const { outcome } = receipt;
      const committed = outcome !== null && this.#isOwn(receipt, claim, fingerprints);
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

  /** @internal Replays a locked row's receipt, or runs the handler and writes one. */
  protected async apply<T>(
    tx: Tx,
    claim: Claim,
    receipt: Row,
    params: Prepared,
    handler: Handler<Tx, T>,
  ): Promise<Applied> {
    const { fingerprints } = params;
    if (receipt !== 'new' && receipt.outcome !== null) {
      // The store has matched this request with the first attempt's, which may have been spelled differently.
      if (claim.recovering && !this.#isOwn(receipt, claim, fingerprints)) await this.#readRecord(claim, params);
      if (!this.#isOwn(receipt, claim, fingerprints)) throw new ConflictError();
      return { outcome: decodeOutcome(JSON.parse(receipt.outcome)), replayed: true, fence: receipt.fence };
    }
    if (receipt !== 'new' && BigInt(receipt.fence) > BigInt(claim.fence)) throw new LeaseLostError();
    // During a long pause another attempt may have committed, and `cleanUp` may have deleted its receipt.
    await claim.confirm();
    const query = this.#database.query(tx);
    if (receipt !== 'new') await this.#table.write(query, this.#provisional(claim, params));
    const scope = new Scope({
      strict: params.strict === true,
      hasReceipt: () => this.#table.hasReceipt(query, claim.downstreamKey, claim.fence),
      warn: (message) => this.#warnOnce(params.operation, message),
    });
    try {
      const outcome = fromValue(await this.#database.confine(tx, scope, (confined) => handler(confined, claim)));
      if (outcome.body.length > this.#maxResultBytes) {
        throw new InvalidInputError(
          `The result exceeds maxResultBytes (${this.#maxResultBytes}), so the transaction was rolled back.`,
        );
      }
      const stored = Buffer.from(JSON.stringify(outcome));
      if (!(await this.#table.replaceOutcome(query, claim.downstreamKey, claim.fence, stored))) throw endedByHandler();
      return { outcome, replayed: false, fence: claim.fence };
    } catch (error) {
      throw scope.explain(error);
    }
  }

  /** Keeps the earlier attempts from committing. False if one has, or if that is unknown. */
  #fenceOff(claim: Claim): Promise<boolean> {
    return this.#transaction(async (tx) => {
      if ((await this.#lock(tx, claim)).outcome !== null) return false;
      await this.#table.raiseFence(this.#database.query(tx), claim.downstreamKey, claim.fence);
      return true;
    }).catch(() => false);
  }

  #warnOnce(operation: string, message: string): void {
    if (this.#warned.has(operation) || this.#warned.size >= WARNED_OPERATIONS_MAX) return;
    this.#warned.add(operation);
    this.#semel.transport.logger.warn(`semel: the handler of ${operation} ${message}`);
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

  /** For a record that the store holds: completes it if it has a receipt, frees it under `adopt`, or throws. */
  async #settle(params: ClaimParams, held: IndeterminateError): Promise<void> {
    const { records, defaultService } = this.#semel;
    const { signal, timeoutMs, service = defaultService } = params;
    const call = { signal, timeoutMs, services: service ? ['', service] : [''] };
    try {
      // Read first, so that retries of a held key do not get in its resolver's way.
      const current = await records.get(held.record ?? params, call);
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

  #transaction<T>(work: (tx: Tx) => Promise<T>): Promise<T> {
    return this.#repeatOnConflict(async (tx) => {
      await this.#table.applySettings(this.#database.query(tx));
      return work(tx);
    });
  }

  async #repeatOnConflict<T>(work: (tx: Tx, noteId?: NoteId) => Promise<T>): Promise<T> {
    for (let attempt = 1; ; attempt++) {
      try {
        return await this.#database.transaction(work);
      } catch (error) {
        if (attempt === ATTEMPTS_MAX || !isConflict(error)) throw error;
      }
    }
  }
}

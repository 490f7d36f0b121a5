import { NOT_STARTED } from '../attempt/claiming.js';
import { Clock } from '../attempt/driver.js';
import { PlainAttempt } from '../attempt/plain.js';
import { failureReason, failureReport, type Held, releaseReport } from '../attempt/requests.js';
import { claimRows, type Extended, extendRows, reportRows, sendOrQueue, shortestMs } from '../attempt/rows.js';
import { claimCommand, type RunParams, type Windows } from '../attempt/run.js';
import type { Semel } from '../client.js';
import { checkRename, type RenameOptions } from '../stored/former-operations.js';
import { claimError } from '../transport/answers.js';
import { lostToCancel } from '../transport/key-status.js';
import type { Report } from '../transport/reports.js';
import { backoffMs, sleep } from '../transport/retry.js';
import type { Call } from '../transport/transport.js';
import { ExpiredError, hasCode, provesNoEffect, SemelError, UnrecordedError } from '../values/errors.js';
import { checkHandler } from '../values/functions.js';
import { BATCH_ITEMS_MAX, checkRange } from '../values/limits.js';
import { type MessageId, messageKey } from '../values/message-key.js';
import { fromValue } from '../values/outcome.js';
import { checkRecovery, downstreamUuid, type RecoveryOptions } from '../values/recovery.js';
import type { ClaimCommand, RecordId } from '../values/wire.js';

const CONCURRENCY_MAX = 64;
const FAILURES_KEPT_MAX = 1000;
/** A batch ends early at this size of kept requests, so that its claims fit into one call. */
const BATCH_KEPT_BYTES_MAX = 1 << 20;
const LEASE_MS_DEFAULT = 30_000;

export interface ImportParams<Row>
  extends Windows,
    RenameOptions,
    Omit<RecoveryOptions, 'onFailure'>,
    Pick<RunParams, 'operation' | 'principal' | 'tenant' | 'ignore' | 'signal' | 'createdAt'> {
  rows: Iterable<Row> | AsyncIterable<Row>;
  /** A row's own identifier. Its position is a poor key: it changes when the file is edited. */
  key: (row: Row) => MessageId;
  /**
   * Rows in each call of the handler: at most 256, which is the default. A crash leaves all rows of a call in doubt, so
   * use 1 if each row has a separate effect, such as a mail.
   */
  batchSize?: number;
  /** Batches handled at once. Defaults to 1. */
  concurrency?: number;
  /**
   * How long a batch waits for rows that another run owns, such as a killed one. Defaults to two leases.
   * With `onFailure: 'retry'`, set it above the lease plus `effect_ms_max`, 90 s by default.
   */
  waitMs?: number;
  /** Called after each batch. */
  onProgress?: (report: Readonly<ImportReport<Row>>) => void;
  /** Called for each row that cannot be imported. */
  onRowFailure?: (failure: ImportFailure<Row>) => void;
  /** The recovery method, as in `RunParams`. A function is taken as `onRowFailure`. */
  onFailure?: RecoveryOptions['onFailure'] | ((failure: ImportFailure<Row>) => void);
}

/** A row with the members of its `Claim`. `importRows` sets them all, including the optional ones. */
export interface ImportItem<Row> {
  row: Row;
  fence: string;
  downstreamKey: string;
  attempt?: number;
  recovering?: boolean;
  downstreamUuid?(step?: string): string;
}

export interface ImportFailure<Row> {
  row: Row;
  /** The row's position in the input, from 0. */
  index: number;
  error: SemelError;
}

export interface ImportReport<Row> {
  imported: number;
  /** Rows that were imported before. */
  skipped: number;
  /** Rows that are invalid, changed, cancelled, indeterminate or still owned by another run. */
  failed: number;
  /** The first 1,000 of those. */
  failures: ImportFailure<Row>[];
}

type Handler<Row> = (items: Required<ImportItem<Row>>[], context: { signal: AbortSignal }) => unknown;
type Entry<Row> = { row: Row; index: number; record: RecordId; claim: ClaimCommand };
type Owned<Row> = Entry<Row> & Held;

/**
 * Passes each row to `handler` once, in batches. Run it again to resume.
 *
 * An error from the handler stops the import and leaves that batch indeterminate, unless it is a `NoEffectError`.
 * `onFailure` decides whether a resumed run writes that batch again.
 */
export async function importRows<Row>(
  semel: Semel,
  params: ImportParams<Row>,
  handler: Handler<Row>,
): Promise<ImportReport<Row>> {
  checkHandler(handler);
  checkRange({ batchSize: params.batchSize }, 1, BATCH_ITEMS_MAX);
  checkRange({ concurrency: params.concurrency }, 1, CONCURRENCY_MAX);
  checkRecovery({ ...params, onFailure: recoveryMethod(params) });
  checkRename(params);
  return new Import(semel, params, handler).run();
}

function recoveryMethod<Row>({ onFailure }: ImportParams<Row>): RecoveryOptions['onFailure'] {
  return typeof onFailure === 'function' ? undefined : (onFailure ?? undefined);
}

class Import<Row> {
  readonly #report: ImportReport<Row> = { imported: 0, skipped: 0, failed: 0, failures: [] };

  constructor(
    private readonly semel: Semel,
    private readonly params: ImportParams<Row>,
    private readonly handler: Handler<Row>,
  ) {}

  async run(): Promise<ImportReport<Row>> {
    // A worker that fails closes the shared generator. The others finish their batches and then stop.
    const batches = this.#batches();
    const workers = Array.from({ length: this.params.concurrency ?? 1 }, async () => {
      for await (const batch of batches) {
        await this.#importBatch(batch);
        this.params.onProgress?.({ ...this.#report });
      }
    });
    await Promise.allSettled(workers);
    await Promise.all(workers);
    return this.#report;
  }

  async *#batches(): AsyncGenerator<Entry<Row>[]> {
    const { rows, key, batchSize = BATCH_ITEMS_MAX, ...shared } = this.params;
    let batch: Entry<Row>[] = [];
    let keptBytes = 0;
    let index = 0;
    for await (const row of rows) {
      try {
        const params = { ...shared, onFailure: recoveryMethod(this.params), key: messageKey(key(row)), request: row };
        const record = this.semel.records.identify(params);
        const claim = claimCommand(record, params, this.semel.defaultService);
        batch.push({ row, index, record, claim });
        keptBytes += Buffer.byteLength(claim.kept_request ?? '');
      } catch (error) {
        if (!(error instanceof SemelError && hasCode(error, 'invalid_input', 'request_too_large'))) throw error;
        this.#fail({ row, index }, error);
      }
      index++;
      if (batch.length === batchSize || keptBytes >= BATCH_KEPT_BYTES_MAX) {
        yield batch;
        batch = [];
        keptBytes = 0;
      }
    }
    if (batch.length > 0) yield batch;
  }

  async #importBatch(batch: Entry<Row>[]): Promise<void> {
    const { signal, leaseMs = LEASE_MS_DEFAULT, waitMs = 2 * leaseMs } = this.params;
    const waitUntil = performance.now() + waitMs;
    let pending = batch;
    for (let round = 0; pending.length > 0; round++) {
      if (round > 0) await sleep(backoffMs(round), signal);
      signal?.throwIfAborted();
      // The first round always gets a second: a key that occurs twice in a batch waits for its own first row.
      const mayWait = round === 0 || performance.now() < waitUntil;
      const claims = pending.map((entry) => entry.claim);
      const answers = await claimRows(this.semel.transport, claims, signal);
      const owned: Owned<Row>[] = [];
      const busy: Entry<Row>[] = [];
      let fatal: SemelError | undefined;
      for (const [position, answer] of answers.entries()) {
        const entry = pending[position] as Entry<Row>;
        if (answer instanceof SemelError) {
          if (answer.code === 'invalid_argument') this.#fail(entry, answer);
          else fatal = answer;
        } else if (answer.answer === 'new')
          owned.push({ ...entry, record: answer.record ?? entry.record, grant: answer });
        else if (answer.answer === 'completed' || (answer.answer === 'expired' && answer.reason !== 'cancelled'))
          this.#report.skipped++;
        else if (answer.answer === 'in_progress' && mayWait) busy.push(entry);
        else this.#fail(entry, claimError(answer));
      }
      const tracked = owned.map(({ record, grant }) =>
        this.semel.transport.reports.track({ record, fence: grant.fence }),
      );
      try {
        if (owned.length > 0) await this.#apply(owned);
      } finally {
        for (const untrack of tracked) untrack();
      }
      if (fatal) throw fatal;
      pending = busy;
    }
  }

  /** Begins the rows that have not been cancelled since their claim. They share one attempt, with the shortest of their leases. */
  async #begin(claimed: Owned<Row>[]): Promise<{ owned: Owned<Row>[]; attempt?: PlainAttempt }> {
    const { transport } = this.semel;
    let owned = claimed;
    let attempt: PlainAttempt | undefined;
    try {
      const clock = new Clock();
      const begun: Extended[] = [];
      for (const [position, answer] of (await extendRows(transport, 'begin', claimed, {})).entries()) {
        const entry = claimed[position] as Owned<Row>;
        if (await lostToCancel(transport, entry.record, answer)) {
          owned = owned.filter((other) => other !== entry);
          this.#fail(entry, new ExpiredError('cancelled'));
        } else if (answer instanceof SemelError) throw answer;
        else begun.push(answer);
      }
      if (owned.length === 0) return { owned };
      const renew = (call: Call) => extendRows(transport, 'renew', owned, call).then(shortestMs);
      attempt = new PlainAttempt(transport, clock, shortestMs(begun), { renew });
      await attempt.enter(this.params.signal);
      return { owned, attempt };
    } catch (error) {
      attempt?.stop();
      await this.#release(owned, NOT_STARTED);
      throw error;
    }
  }

  async #apply(claimed: Owned<Row>[]): Promise<void> {
    const { owned, attempt } = await this.#begin(claimed);
    if (!attempt) return;
    try {
      const items = owned.map(({ row, grant }) => ({
        row,
        fence: grant.fence,
        downstreamKey: grant.downstream_key,
        attempt: grant.attempt,
        recovering: grant.recovering === true,
        downstreamUuid: (step?: string) => downstreamUuid(grant.downstream_key, step),
      }));
      // Cancellation takes effect between batches, so that it leaves no row in doubt.
      await this.handler(items, { signal: attempt.signal });
    } catch (error) {
      const ended = !attempt.signal.aborted;
      attempt.stop();
      attempt.revoke(error);
      if (provesNoEffect(error)) await this.#release(owned, error.evidence);
      else {
        const reason = failureReason(this.semel.transport, error);
        await this.#end('suspend', owned, failureReport(reason, ended));
      }
      throw error;
    }
    const outcome = fromValue(null);
    const error = await this.#end('complete', owned, { outcome: outcome.toJSON() });
    attempt.stop();
    if (error) throw new UnrecordedError(outcome, error);
    this.#report.imported += owned.length;
  }

  async #release(owned: Owned<Row>[], evidence: string): Promise<void> {
    const { transport } = this.semel;
    const reports = owned.map(({ record, grant }) => releaseReport(transport, record, grant.fence, evidence));
    // This is on the way out of an error, which a second error must not hide.
    await Promise.all(reports.map((report) => sendOrQueue(transport, report, transport.timeoutMs)));
  }

  /** Returns the first error of a completion. */
  async #end(method: Report['method'], owned: Owned<Row>[], params: object): Promise<unknown> {
    const reports = owned.map((row) => ({ row, method, params }));
    return (await reportRows(this.semel.transport, reports)).error;
  }

  #fail({ row, index }: { row: Row; index: number }, error: SemelError): void {
    if (this.#report.failed++ < FAILURES_KEPT_MAX) this.#report.failures.push({ row, index, error });
    this.params.onRowFailure?.({ row, index, error });
    if (typeof this.params.onFailure === 'function') this.params.onFailure({ row, index, error });
  }
}

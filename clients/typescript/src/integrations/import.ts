import { randomUUID } from 'node:crypto';
import { setImmediate } from 'node:timers/promises';
import { NOT_STARTED, recordsOf } from '../attempt/claiming.js';
import { Clock } from '../attempt/driver.js';
import { PlainAttempt } from '../attempt/plain.js';
import { failureReason, failureReport, type Held, releaseReport } from '../attempt/requests.js';
import { type Extended, extendRows, extension, reportRows, sendOrQueue } from '../attempt/rows.js';
import { claimCommand, fingerprintsOf, type RunParams, type Windows } from '../attempt/run.js';
import type { Semel } from '../client.js';
import { checkRename, type RenameOptions } from '../stored/former-operations.js';
import { claimError } from '../transport/answers.js';
import { isDisowned, lostToCancel } from '../transport/key-status.js';
import type { Report } from '../transport/reports.js';
import { backoffMs, sleep } from '../transport/retry.js';
import type { Call } from '../transport/transport.js';
import {
  ConfigurationError,
  ExpiredError,
  hasCode,
  provesNoEffect,
  SemelError,
  UnrecordedError,
} from '../values/errors.js';
import { checkHandler } from '../values/functions.js';
import { BATCH_ITEMS_MAX, checkRange } from '../values/limits.js';
import { type MessageId, messageKey } from '../values/message-key.js';
import { fromValue } from '../values/outcome.js';
import { checkRecovery, downstreamUuid, type RecoveryOptions } from '../values/recovery.js';
import { digestOf, isLazy, Probe } from '../values/rows.js';
import type { ClaimAnswer, ClaimCommand, RecordId } from '../values/wire.js';

const CONCURRENCY_MAX = 64;
const FAILURES_KEPT_MAX = 1000;
/** A batch ends early at this size of kept requests, so that its claims fit into one call. */
const BATCH_KEPT_BYTES_MAX = 1 << 20;
const LEASE_MS_DEFAULT = 30_000;
/** Batches of one row are claimed together, but only a few: no other worker can take a row that waits its turn. */
const AHEAD_ROWS_MAX = 32;
const AHEAD_MS_MAX = 100;
const NO_ROW_YET = Symbol();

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
   *
   * Rows that a later read changes, such as a reused object, need 1, and then run one at a time. If the first rows show
   * that the source doesn't do this, up to 32 are read and claimed ahead.
   */
  batchSize?: number;
  /** Batches handled at once. Defaults to 1. */
  concurrency?: number;
  /**
   * How long a batch waits for rows that another run owns, such as a killed one. Defaults to two leases.
   * With `onFailure: 'retry'`, set it above the lease plus `effect_ms_max`, 90 s by default.
   */
  waitMs?: number;
  /** Called after each batch. Rows that are claimed together and don't run may share a call. */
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
type Entry<Row> = { row: Row; index: number; key: string; record: RecordId; claim: ClaimCommand };
type Owned<Row> = Entry<Row> & Held & { untrack(): void };
/** The answer to a `begin` that was sent with the previous row's report, and a clock from before that. */
type Begun = { answer: Extended; clock: Clock };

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

/** Yields the rows, and `NO_ROW_YET` before it waits for one or throws the source's error. */
async function* withPauses<Row>(rows: ImportParams<Row>['rows']): AsyncGenerator<Row | typeof NO_ROW_YET> {
  const source = (async function* () {
    yield* rows;
  })();
  let isReady = true;
  try {
    while (true) {
      const next = source.next();
      isReady = await Promise.race([next.then(Boolean, () => false), setImmediate(false)]);
      if (!isReady) yield NO_ROW_YET;
      const { done, value } = await next;
      isReady = true;
      if (done) return;
      yield value;
    }
  } finally {
    // A source closes only after the read that it is in, which may never end.
    const closed = source.return().catch(() => {});
    if (isReady) await closed;
  }
}

function shortestMs(answers: Extended[]): number {
  const leases = answers.map((answer) => {
    if (answer instanceof SemelError) throw answer;
    return answer.lease_ms;
  });
  return Math.min(...leases);
}

class Import<Row> {
  readonly #report: ImportReport<Row> = { imported: 0, skipped: 0, failed: 0, failures: [] };
  /** The time that the handler has taken for the imported rows. */
  #handlerMs = 0;
  #hasFailed = false;

  constructor(
    private readonly semel: Semel,
    private readonly params: ImportParams<Row>,
    private readonly handler: Handler<Row>,
  ) {}

  async run(): Promise<ImportReport<Row>> {
    // A worker that fails closes the shared generator. The others finish their batches and then stop.
    const batches = this.#batches();
    const workers = Array.from({ length: this.params.concurrency ?? 1 }, async () => {
      for await (const batch of batches) await this.#handle(batch);
    });
    await Promise.allSettled(workers);
    await Promise.all(workers);
    return this.#report;
  }

  async #handle(batch: Entry<Row>[]): Promise<void> {
    try {
      await this.#importBatch(batch);
      this.params.onProgress?.({ ...this.#report });
    } catch (error) {
      this.#hasFailed = true;
      throw error;
    }
  }

  /** Whether reading a row runs code, which may change earlier rows. */
  get #isStreamed(): boolean {
    return !Array.isArray(this.params.rows);
  }

  get #isByRow(): boolean {
    return this.params.batchSize === 1;
  }

  /** How many batches of one row to claim together. It is at most as many as have shown the handler's pace. */
  #rowsAhead(): number {
    const { imported } = this.#report;
    return Math.min(AHEAD_ROWS_MAX, imported, (imported * AHEAD_MS_MAX) / Math.max(this.#handlerMs, 1));
  }

  /** Yields the rows that are claimed together. It handles a row itself if that must end before the next is read. */
  async *#batches(): AsyncGenerator<Entry<Row>[]> {
    const { rows, key, batchSize = BATCH_ITEMS_MAX, ...shared } = this.params;
    const probe =
      this.#isByRow && this.#isStreamed
        ? new Probe((row: Row) => `${digestOf(row)} ${this.#fingerprintOf(row)}`)
        : undefined;
    let batch: Entry<Row>[] = [];
    let keptBytes = 0;
    let index = 0;
    for await (const row of this.#isByRow ? withPauses(rows) : rows) {
      if (row !== NO_ROW_YET) {
        probe?.noteRead(row);
        try {
          const params = { ...shared, onFailure: recoveryMethod(this.params), key: messageKey(key(row)), request: row };
          const record = this.semel.records.identify(params);
          const claim = claimCommand(record, params, this.semel.defaultService);
          batch.push({ row, index, key: params.key, record, claim });
          keptBytes += Buffer.byteLength(claim.kept_request ?? '');
        } catch (error) {
          if (!(error instanceof SemelError && hasCode(error, 'invalid_input', 'request_too_large'))) throw error;
          this.#fail({ row, index }, error);
        }
        index++;
      }
      const isFull = batch.length >= (this.#isByRow ? this.#rowsAhead() : batchSize);
      const mustEnd = probe !== undefined && (!probe.isIntact || isLazy(row));
      if (batch.length > 0 && (mustEnd || isFull || row === NO_ROW_YET || keptBytes >= BATCH_KEPT_BYTES_MAX)) {
        if (!mustEnd || batch.length > 1) this.#checkIntact(batch);
        if (mustEnd) await this.#handle(batch);
        else yield batch;
        probe?.noteEnded();
        batch = [];
        keptBytes = 0;
      }
    }
    this.#checkIntact(batch);
    if (batch.length > 0) yield batch;
  }

  /** Refuses rows that a later read has changed, because each would run with the values of the last. */
  #checkIntact(batch: Entry<Row>[]): void {
    this.#refuseChanged(
      batch,
      ({ row, claim }) => (!this.#isByRow && isLazy(row)) || this.#fingerprintOf(row) !== claim.fingerprints[0]?.digest,
    );
  }

  /** Undefined for an invalid row. */
  #fingerprintOf(row: Row): string | undefined {
    try {
      return fingerprintsOf({ ...this.params, key: '', onFailure: undefined, request: row })[0]?.digest;
    } catch {
      return undefined;
    }
  }

  /** Refuses a row whose key has changed, or for which `hasChanged` is true. */
  #refuseChanged(entries: Entry<Row>[], hasChanged?: (entry: Entry<Row>) => boolean): void {
    if (!this.#isStreamed) return;
    const changed = entries.find((entry) => {
      try {
        return messageKey(this.params.key.call(undefined, entry.row)) !== entry.key || hasChanged?.(entry);
      } catch {
        return true; // It was valid when it was read.
      }
    });
    if (!changed) return;
    const advice = this.#isByRow ? '' : ', or pass batchSize: 1';
    throw new ConfigurationError(
      `Reading a later row changes row ${changed.index}, as with a reused object or a lazy group. Yield a copy of each row${advice}.`,
    );
  }

  async #importBatch(batch: Entry<Row>[]): Promise<void> {
    const { signal, leaseMs = LEASE_MS_DEFAULT, waitMs = 2 * leaseMs } = this.params;
    const { transport } = this.semel;
    const waitUntil = performance.now() + waitMs;
    let pending = batch;
    for (let round = 0; pending.length > 0; round++) {
      if (round > 0) await sleep(backoffMs(round), signal);
      signal?.throwIfAborted();
      if (this.#isByRow && this.#hasFailed) return;
      // The first round always gets a second: a key that occurs twice in a batch waits for its own first row.
      const mayWait = round === 0 || performance.now() < waitUntil;
      const claims = pending.map((entry) => entry.claim);
      await transport.reports.beforeClaim(claims.flatMap(recordsOf), { signal });
      const answers = await transport.batch<ClaimAnswer>('claim', claims);
      const granted: (Entry<Row> & Held)[] = [];
      const busy: Entry<Row>[] = [];
      let fatal: SemelError | undefined;
      for (const [position, answer] of answers.entries()) {
        const entry = pending[position] as Entry<Row>;
        if (answer instanceof SemelError) {
          if (answer.code === 'invalid_argument') this.#fail(entry, answer);
          else {
            fatal = answer;
            busy.push(entry);
          }
        } else if (answer.answer === 'new')
          granted.push({ ...entry, record: answer.record ?? entry.record, grant: answer });
        else if (answer.answer === 'completed' || (answer.answer === 'expired' && answer.reason !== 'cancelled'))
          this.#report.skipped++;
        else if (answer.answer === 'in_progress' && mayWait) busy.push(entry);
        else this.#fail(entry, claimError(answer));
      }
      const owned = granted.map((row) => ({
        ...row,
        untrack: transport.reports.track({ record: row.record, fence: row.grant.fence }),
      }));
      try {
        if (this.#isByRow && owned.length > 1) await this.#applyEach([...owned]);
        else if (owned.length > 0) await this.#apply(owned);
      } finally {
        for (const { untrack } of owned) untrack();
      }
      // A limit may refuse rows that are claimed ahead, and admit them in their turn.
      if (fatal && !(this.#isByRow && owned.length > 0)) throw fatal;
      pending = busy;
    }
  }

  /**
   * Handles rows one at a time. One request completes a row and begins the next. The claims that wait are not renewed:
   * they are staged, so one that lapses leaves nothing in doubt.
   */
  async #applyEach(rest: Owned<Row>[]): Promise<void> {
    const { transport } = this.semel;
    // A kill or a lapse uses up an attempt of every recovering row that is claimed, even if it never started.
    const isSingly = rest.some(({ grant }) => grant.recovering);
    if (isSingly) {
      await this.#release(rest, NOT_STARTED);
      for (const { untrack } of rest) untrack();
    }
    let begun: Begun | undefined;
    try {
      for (let row = rest[0]; row && !this.#hasFailed; row = rest[0]) {
        this.params.signal?.throwIfAborted();
        if (!isSingly)
          begun ??= { clock: new Clock(), answer: (await extendRows(transport, 'begin', [row], {}))[0] as Extended };
        rest.shift();
        if (begun && !isDisowned(begun.answer)) begun = await this.#apply([row], begun, rest[0]);
        else {
          // A new claim also tells whether the row has been cancelled, or imported by another run.
          begun = undefined;
          row.untrack();
          const claim = { ...row.claim, attempt_id: randomUUID() };
          await this.#importBatch([{ ...row, claim, record: claim.record }]);
        }
        row.untrack();
        if (rest.length > 0) this.params.onProgress?.({ ...this.#report });
      }
    } finally {
      if (!isSingly) await this.#release(rest, NOT_STARTED);
    }
  }

  /** Begins the rows that have not been cancelled since their claim. They share one attempt, with the shortest of their leases. */
  async #begin(claimed: Owned<Row>[], sent?: Begun): Promise<{ owned: Owned<Row>[]; attempt?: PlainAttempt }> {
    const { transport } = this.semel;
    let owned = claimed;
    let attempt: PlainAttempt | undefined;
    try {
      const clock = sent?.clock ?? new Clock();
      const answers = sent ? [sent.answer] : await extendRows(transport, 'begin', claimed, {});
      const begun: Extended[] = [];
      for (const [position, answer] of answers.entries()) {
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
      this.#refuseChanged(owned); // Another worker may have read on meanwhile.
      return { owned, attempt };
    } catch (error) {
      attempt?.stop();
      await this.#release(owned, NOT_STARTED);
      throw error;
    }
  }

  /** Begins `next` with the completion, unless the import is stopping. */
  async #apply(claimed: Owned<Row>[], sent?: Begun, next?: Held): Promise<Begun | undefined> {
    const { owned, attempt } = await this.#begin(claimed, sent);
    if (!attempt) return undefined;
    const startedAt = performance.now();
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
      // The other workers must not start rows while this failure is reported.
      this.#hasFailed = true;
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
    const clock = new Clock();
    const goesOn = !this.#hasFailed && !this.params.signal?.aborted;
    const { error, answers } = await this.#end(
      'complete',
      owned,
      { outcome: outcome.toJSON() },
      goesOn ? next : undefined,
    );
    attempt.stop();
    if (error) throw new UnrecordedError(outcome, error);
    this.#report.imported += owned.length;
    this.#handlerMs += clock.startedAt - startedAt;
    return answers[0] ? { answer: answers[0] as Extended, clock } : undefined;
  }

  async #release(owned: Owned<Row>[], evidence: string): Promise<void> {
    const { transport } = this.semel;
    const reports = owned.map(({ record, grant }) => releaseReport(transport, record, grant.fence, evidence));
    // This is on the way out of an error, which a second error must not hide.
    await Promise.all(reports.map((report) => sendOrQueue(transport, report, transport.timeoutMs)));
  }

  #end(method: Report['method'], owned: Owned<Row>[], params: object, next?: Held) {
    const reports = owned.map((row) => ({ row, method, params }));
    const { transport } = this.semel;
    const timeoutMs = method === 'complete' ? transport.reportTimeoutMs : transport.timeoutMs;
    return reportRows(transport, reports, { method: 'begin', commands: next ? [extension(next)] : [] }, { timeoutMs });
  }

  #fail({ row, index }: { row: Row; index: number }, error: SemelError): void {
    if (this.#report.failed++ < FAILURES_KEPT_MAX) this.#report.failures.push({ row, index, error });
    this.params.onRowFailure?.({ row, index, error });
    if (typeof this.params.onFailure === 'function') this.params.onFailure({ row, index, error });
  }
}

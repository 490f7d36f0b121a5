// Delivers known outcomes. One that the store does not take in time is queued, and sent until it is accepted or refused.
import { AsyncResource } from 'node:async_hooks';
import { createHash } from 'node:crypto';
import { hasCode, messageOf, SemelError, UnavailableError } from '../values/errors.js';
import { checkRange } from '../values/limits.js';
import type { RecordId } from '../values/wire.js';
import type { Logger, SemelOptions } from './options.js';
import { backoffMs, sleep } from './retry.js';
import { type Emit, errorCode, type Telemetry } from './telemetry.js';
import type { Call } from './transport.js';

const SENDS_MAX = 32;
const PROBE_MS = 5000;
/** An aborted fetch goes on connecting for 10 s. Some probes outlast that, or the event loop would never be empty. */
const LONG_PROBE_MS = 12_000;
const PROBES_PER_LONG_PROBE = 8;
const DRAIN_POLL_MS = 10;
/** How long a node that answers again gets to apply the claims that were waiting in its sockets. */
const SECOND_LOOK_MS = 1000;

/** An attempt that `close` waits for. */
export interface Owner {
  record: RecordId;
  fence?: string;
  /** What it has to report, once that is known. */
  status?: string;
  /** No caller awaits it, so `flush` waits for it too. */
  unattended?: boolean;
}

export interface Report extends Owner {
  method: 'complete' | 'release' | 'suspend';
  fence: string;
  /** Tells apart the reports of one key whose fences are unknown. */
  attemptId?: string;
  bytes?: number;
  send(call: Call): Promise<unknown>;
}

type Queued = Report & { emit: Emit };

/** Whether a report is worth sending again. A token may be renewed, and a wrong endpoint repaired. */
export function isTemporary(error: unknown): boolean {
  return (
    error instanceof SemelError && (error.retryable || hasCode(error, 'unauthenticated', 'protocol', 'cluster_changed'))
  );
}

function idOf({ record, fence, attemptId }: Report): string {
  return JSON.stringify([record.tenant, record.operation, record.principal, record.key, fence, attemptId]);
}

function isSameRecord(a: RecordId, b: RecordId): boolean {
  if (a.key !== b.key || a.operation !== b.operation || (a.principal || '') !== (b.principal || '')) return false;
  return !a.tenant || !b.tenant || a.tenant === b.tenant;
}

export class Reports {
  /** The clients that have something to report when the process ends. */
  static readonly #busy = new Set<Reports>();
  static #watchingExit = false;

  readonly #queue = new Map<string, Queued>();
  readonly #owners = new Set<Owner>();
  readonly #logger: Logger;
  readonly #telemetry: Telemetry;
  readonly #countMax: number;
  readonly #bytesMax: number;
  readonly drainMs: number;
  #bytes = 0;
  #sending = false;
  /** A shutdown has already waited in vain for the queue, and the store has not answered since. */
  #hasWaited = false;
  /** When the latest wait for a second look began. */
  #noRecordAt = Number.NEGATIVE_INFINITY;
  #stop = new AbortController();
  /** The error of the reports that the last shutdown has logged and dropped. */
  #closed: Error | undefined;
  #wake: (() => void) | undefined;

  constructor(options: SemelOptions, logger: Logger, telemetry: Telemetry) {
    const { maxReports = 10_000, maxReportBytes = 64 << 20, drainTimeoutMs = 30_000 } = options;
    checkRange({ maxReports, maxReportBytes });
    checkRange({ drainTimeoutMs }, 0);
    this.#countMax = maxReports;
    this.#bytesMax = maxReportBytes;
    this.drainMs = drainTimeoutMs;
    this.#logger = logger;
    this.#telemetry = telemetry;
  }

  /** Makes `close` wait for an attempt, until the returned function is called. */
  track(owner: Owner): () => void {
    this.#owners.add(owner);
    this.#watchExit();
    return () => {
      this.#owners.delete(owner);
      this.#watchExit();
    };
  }

  /** Sends a report. If that fails, pass it to `failed`. */
  async send(report: Report, limit: Pick<Call, 'timeoutMs' | 'onceMs'>): Promise<void> {
    const earlier = this.#queue.size > 0 ? this.#queue.get(idOf(report)) : undefined;
    if (earlier?.method === 'complete' && report.method !== 'complete') {
      throw new SemelError('wrong_state', 'This attempt has completed, and its result is still being recorded.');
    }
    await report.send({ owner: true, timeoutMs: limit.timeoutMs, onceMs: limit.onceMs, signal: this.#stop.signal });
    if (earlier && this.#remove(earlier)) earlier.emit('recorded');
  }

  /** Takes over a report that could not be sent. The limits don't apply, since its effect has happened. */
  failed(report: Report, error: unknown): void {
    if (error === this.#closed) return;
    if (!isTemporary(error)) {
      this.#log(report, `the store refused it (${errorCode(error)})`);
      return;
    }
    if (!this.#sending) this.#logger.warn(`semel: reporting outcomes in the background: ${messageOf(error)}`);
    this.add(report);
  }

  /** Queues a report. */
  add(report: Report): void {
    const earlier = this.#queue.get(idOf(report));
    if (earlier?.method === 'complete') return;
    if (earlier) this.#remove(earlier);
    const emit = this.#telemetry.start('report', report.method, report.record.operation);
    // Each report stays in the trace of its own request.
    this.#queue.set(idOf(report), { ...report, send: AsyncResource.bind(report.send), emit });
    this.#bytes += report.bytes ?? 0;
    this.#watchExit();
    emit('queued');
    if (!this.#sending) void this.#sendAll();
  }

  get isEmpty(): boolean {
    return this.#queue.size === 0;
  }

  /** Sends the queued reports of these records, which a claim must not overtake. Throws if no claim may be made. */
  async beforeClaim(records: readonly RecordId[], call: Call): Promise<void> {
    const own = [...this.#queue.values()].filter((report) => records.some((one) => isSameRecord(one, report.record)));
    for (const report of own) {
      if (await this.#send(report, call)) continue;
      call.signal?.throwIfAborted();
      throw new UnavailableError('the last attempt with this key is not recorded yet', { effect: 'none' });
    }
    if (this.#queue.size >= this.#countMax || this.#bytes >= this.#bytesMax) {
      throw new UnavailableError(`${this.#queue.size} outcomes are waiting to be recorded`, { effect: 'none' });
    }
  }

  /** When a withdrawal that found no record looks again. All that are queued when a wait starts share it. */
  secondLookAt(queuedAt: number): number {
    if (this.#noRecordAt < queuedAt) this.#noRecordAt = performance.now();
    return this.#noRecordAt + SECOND_LOOK_MS;
  }

  /** The store has answered a call. */
  wake(): void {
    this.#hasWaited = false;
    this.#wake?.();
  }

  async flush(): Promise<void> {
    // A server's 'close' event comes before its last response learns that the caller has left.
    if (this.#owners.size > 0) await sleep(DRAIN_POLL_MS);
    await this.#drain(() => this.#queue.size > 0 || [...this.#owners].some((owner) => owner.unattended));
  }

  /** `flush` as a framework's first step of a shutdown. The later steps do not wait for the same outage again. */
  async flushForShutdown(): Promise<void> {
    await this.flush();
    this.#hasWaited = this.#queue.size > 0;
  }

  async close(): Promise<void> {
    await this.#drain(() => this.#owners.size > 0);
    this.#drop();
  }

  async #drain(isBusy: () => boolean): Promise<void> {
    const deadline = performance.now() + this.drainMs;
    this.#wake?.();
    while (((this.#queue.size > 0 && !this.#hasWaited) || isBusy()) && performance.now() < deadline) {
      await sleep(DRAIN_POLL_MS);
    }
  }

  #drop(): void {
    for (const owner of [...this.#owners, ...this.#queue.values()]) {
      if (owner.fence) this.#log(owner, 'the client has shut down');
    }
    for (const report of this.#queue.values()) if (this.#remove(report)) report.emit('dropped');
    this.#owners.clear();
    this.#hasWaited = false;
    this.#watchExit();
    this.#closed = new UnavailableError('the client was closed', {});
    this.#stop.abort(this.#closed);
    this.#stop = new AbortController();
  }

  async #sendAll(): Promise<void> {
    this.#sending = true;
    for (let failures = 1; this.#queue.size > 0;) {
      if (failures > 0) await this.#pause(backoffMs(failures));
      const batch: Queued[] = [];
      for (const report of this.#queue.values()) if (batch.push(report) === (failures > 0 ? 1 : SENDS_MAX)) break;
      const onceMs = (failures + 1) % PROBES_PER_LONG_PROBE ? PROBE_MS : LONG_PROBE_MS;
      const settled = await Promise.all(
        batch.map((report) => this.#send(report, { onceMs, signal: this.#stop.signal })),
      );
      failures = settled.includes(true) ? 0 : failures + 1;
    }
    this.#sending = false;
  }

  #pause(ms: number): Promise<void> {
    return new Promise((resolve) => {
      this.#wake = resolve;
      setTimeout(resolve, ms).unref();
    });
  }

  /** True if the store accepted or refused the report. */
  async #send(report: Queued, call: Call): Promise<boolean> {
    try {
      await report.send(call);
      if (this.#remove(report)) report.emit('recorded');
    } catch (error) {
      if (isTemporary(error) || call.signal?.aborted) {
        // Move it to the back, so that one tenant's quota does not hold up the others.
        const id = idOf(report);
        if (this.#queue.get(id) === report && this.#queue.delete(id)) this.#queue.set(id, report);
        return false;
      }
      if (this.#remove(report)) {
        this.failed(report, error);
        report.emit('refused');
      }
    }
    return true;
  }

  #remove(report: Queued): boolean {
    if (this.#queue.get(idOf(report)) !== report) return false;
    this.#queue.delete(idOf(report));
    this.#bytes -= report.bytes ?? 0;
    this.#watchExit();
    return true;
  }

  #log({ record, fence, status = 'running' }: Owner, why: string): void {
    const digest = createHash('sha256').update(record.key).digest('hex').slice(0, 16);
    this.#logger.warn(
      `semel: ${record.operation} (key_hash ${digest}, fence ${fence}, status ${status}) was not recorded: ${why}.`,
    );
  }

  #watchExit(): void {
    if (this.#queue.size + this.#owners.size > 0) Reports.#busy.add(this);
    else Reports.#busy.delete(this);
    if (Reports.#watchingExit) return;
    Reports.#watchingExit = true;
    process.on('beforeExit', () => {
      // With an empty event loop no handler can finish, so only the queue is worth waiting for.
      for (const one of Reports.#busy) if (one.#queue.size > 0) void one.#drain(() => false).then(() => one.#drop());
    });
    process.on('exit', () => {
      for (const one of Reports.#busy) one.#drop();
    });
  }
}

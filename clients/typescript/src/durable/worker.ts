// Knows a client's durable functions, and finishes the calls that the store says are due.
import { AsyncResource } from 'node:async_hooks';
import { ConfigurationError, hasCode, messageOf, SemelError } from '../values/errors.js';
import type { StoredRecord } from '../values/wire.js';
import type { Definition } from './function.js';
import type { Host } from './host.js';
import { ASIDE_AFTER_MS, SLOTS, Slots } from './slots.js';
import { type ReceiptTable, tablesOf } from './tables.js';

const FUNCTIONS_MAX = 256;
/** How long a request waits at the store. Some proxies end a request after 15 s. */
const WAIT_MS = 12_000;
/** The same if the client knows several nodes. Only a missing answer shows that a node has frozen or is cut off. */
const CLUSTER_WAIT_MS = 1500;
/** If that answer is this late, the client leaves the node. */
const CLUSTER_MARGIN_MS = 1000;
/** After a request that has started no call, the next one comes no sooner than this, unless a slot is freed. */
const REST_MS = 500;
/** A function at its share of slots gets this long to free one, before a request waits without it. */
const SHARE_PAUSE_MS = 50;
/** Callers' attempts go on for this part of a drain. The rest is for their last step. */
const CALLERS_PART = 2 / 3;
/** A pass ends after this many answers in a row of which it could claim nothing. */
const FRUITLESS_MAX = 3;
const CLEAN_UP_FIRST_MS = 60_000;
const CLEAN_UP_EVERY_MS = 3_600_000;

/** A worker's attempts run in this context, so they inherit nothing from whoever started the worker or the pass. */
const neutralContext = new AsyncResource('semel.worker');

interface Due {
  records: StoredRecord[];
  time?: string;
}

export class Worker {
  readonly #functions = new Map<string, Definition>();
  readonly #slots = new Slots();
  readonly #jobs = new Set<Promise<unknown>>();
  /** Counts the events after which another call may be able to start. */
  #changes = 0;
  readonly #listeners = new Set<() => void>();
  #stop = new AbortController();
  #isStarted = false;

  constructor(private readonly host: Host) {}

  /** Open calls keep their former name, so the function is known by those too. */
  register(durable: Definition): void {
    const { names } = durable;
    const taken = names.find((name) => this.#functions.has(name));
    if (taken)
      throw new ConfigurationError(
        `The client already has a durable function "${taken}". Define it once, or choose another name.`,
      );
    if (this.#functions.size + names.length > FUNCTIONS_MAX) {
      throw new ConfigurationError(`A client has at most ${FUNCTIONS_MAX} function names. Use a second client.`);
    }
    for (const name of names) this.#functions.set(name, durable);
    this.#noteChange();
  }

  /**
   * Adds the other names of the function that `params` names. A call may be recorded under any of them. A function
   * with one name lists that, which tells the store that it is not misspelled.
   */
  withOtherNames<Params extends { operation: string; formerly?: readonly string[] }>(params: Params): Params {
    const { operation, formerly = [] } = params;
    const names = this.#functions.get(operation)?.names;
    if (!names || !Array.isArray(formerly)) return params;
    const others = [...new Set([...formerly, ...names])].filter((name) => name !== operation);
    return { ...params, formerly: others.length > 0 ? others : [operation] };
  }

  start(): void {
    // `next build` loads the application in processes that it kills, perhaps during a step.
    if (this.#isStarted || process.env.NEXT_PHASE === 'phase-production-build') return;
    this.#isStarted = true;
    void this.#work(this.#stop.signal);
  }

  /** Ends the worker and every pass. Their attempts start no further step. */
  stop(): void {
    this.#stop.abort();
    this.#stop = new AbortController();
    this.#isStarted = false;
    this.#noteChange();
  }

  /** Stops, and waits for `drain`. Near the end of that wait, callers' attempts hand over too. */
  async shutDown(drain: () => Promise<void>): Promise<void> {
    const { host } = this;
    this.stop();
    const handOver = (): void => {
      host.isHandingOver = true;
      for (const attempt of host.attempts) attempt.handOver();
    };
    const timer = setTimeout(handOver, host.transport.reports.drainMs * CALLERS_PART);
    await drain();
    clearTimeout(timer);
    handOver(); // After a pause of the process, the drain may end before the timer has fired.
    host.isHandingOver = false;
  }

  async finishDue(signal: AbortSignal | undefined): Promise<number> {
    if (this.#functions.size === 0) {
      throw new ConfigurationError('The client has no durable function. Import the modules that define them first.');
    }
    const stop = AbortSignal.any(signal ? [this.#stop.signal, signal] : [this.#stop.signal]);
    let finished = 0;
    try {
      for (let fruitless = 0, before: string | undefined; fruitless < FRUITLESS_MAX && !stop.aborted;) {
        const [changes, wasBusy] = [this.#changes, this.#slots.running.size > 0];
        const due = await this.#due(this.#namesWithRoom(), stop, before);
        before ??= due?.time;
        if (due && (await this.#take(due, stop, () => finished++)).hasStarted) fruitless = 0;
        // Calls may be waiting for those slots.
        else if (wasBusy) await this.#rest(changes, REST_MS);
        else fruitless += due?.records.length ? 1 : FRUITLESS_MAX;
      }
    } catch (error) {
      if (!stop.aborted) throw error;
    } finally {
      await Promise.all(this.#jobs);
    }
    return finished;
  }

  async #work(stop: AbortSignal): Promise<void> {
    let cleanUpAt = Date.now() + CLEAN_UP_FIRST_MS;
    for (let waits = false, isFailing = false; !stop.aborted;) {
      if (Date.now() >= cleanUpAt && this.#tables().size > 0) {
        cleanUpAt = Number.POSITIVE_INFINITY;
        void detached(() => this.#cleanUp()).then(() => {
          cleanUpAt = Date.now() + CLEAN_UP_EVERY_MS;
        });
      }
      const [changes, restUntil, operations] = [this.#changes, performance.now() + REST_MS, this.#namesWithRoom()];
      if (operations.length === 0) {
        await this.#rest(changes, REST_MS);
        continue;
      }
      let taken = { hasStarted: false, hasLeft: true };
      try {
        const due = await (waits ? this.#waitForDue(operations, stop) : this.#due(operations, stop));
        if (!due) continue;
        taken = await this.#take(due, stop);
        isFailing = false;
      } catch (error) {
        // A proxy may cut a wait, so only a request without one shows a failure.
        if (!(waits || isFailing || stop.aborted))
          this.#warn('the worker cannot get due calls, and keeps trying', error);
        isFailing = !waits;
      }
      if (!taken.hasStarted && (waits || taken.hasLeft)) await this.#rest(changes, restUntil - performance.now());
      waits = !taken.hasLeft;
    }
  }

  /** Ends early if something has changed since `changes` was read. */
  #rest(changes: number, ms: number): Promise<void> {
    return new Promise((resolve) => {
      const wake = (): void => {
        clearTimeout(timer);
        this.#listeners.delete(wake);
        resolve();
      };
      const timer = setTimeout(wake, changes === this.#changes ? Math.max(0, ms) : 0);
      this.#listeners.add(wake);
    });
  }

  #noteChange(): void {
    this.#changes++;
    for (const listener of this.#listeners) listener();
  }

  #functionCount(): number {
    return new Set(this.#functions.values()).size;
  }

  #namesWithRoom(): string[] {
    const [count, now] = [this.#functionCount(), performance.now()];
    return [...this.#functions]
      .filter(([, durable]) => this.#slots.isOpenTo(durable, count, now))
      .map(([name]) => name);
  }

  #query(operations: string[], limit: number, before?: string): object {
    const { records, service, supports } = this.host;
    return { tenant: records.tenant, service, operations, limit, before, supports };
  }

  /** Undefined if no function has room. */
  async #due(operations: string[], signal: AbortSignal, before?: string): Promise<Due | undefined> {
    if (operations.length === 0) return undefined;
    return this.host.transport.call<Due>('due', this.#query(operations, SLOTS, before), { signal });
  }

  /** Undefined if the worker stops, or has room for other functions than these. */
  async #waitForDue(operations: string[], stop: AbortSignal): Promise<Due | undefined> {
    const abandoned = new AbortController();
    const check = (): void => {
      if (stop.aborted || this.#namesWithRoom().join('\n') !== operations.join('\n')) abandoned.abort();
    };
    this.#listeners.add(check);
    try {
      if (operations.length < this.#functions.size) await this.#rest(this.#changes, SHARE_PAUSE_MS);
      const query = this.#query(operations, this.#slots.free);
      const { transport } = this.host;
      const wait = transport.knowsSeveralNodes ? { ms: CLUSTER_WAIT_MS, marginMs: CLUSTER_MARGIN_MS } : { ms: WAIT_MS };
      return await transport.longPoll<Due>('due', query, wait, abandoned.signal);
    } catch (error) {
      if (abandoned.signal.aborted) return undefined;
      throw error;
    } finally {
      this.#listeners.delete(check);
    }
  }

  /** Starts the calls that get a slot and a grant. `hasLeft` says whether one got no slot. */
  async #take({ records }: Due, stop: AbortSignal, onFinished?: () => void) {
    const due = records.map((stored) => {
      const durable = this.#functions.get(stored.record.operation) as Definition;
      return { id: JSON.stringify(stored.record), function: durable, lapses: stored.lapses ?? 0, stored };
    });
    const unused = new Set(this.#slots.take(due, this.#functionCount(), performance.now()));
    const chosen = unused.size;
    try {
      for (const call of unused) {
        const warn = (error: unknown) =>
          this.#warn(`could not finish a call of ${call.stored.record.operation}`, error);
        if (stop.aborted) break;
        let asideTimer: NodeJS.Timeout | undefined;
        const stepAside = (): void => {
          asideTimer ??= setTimeout(() => {
            this.#slots.stepAside(call);
            this.#noteChange();
          }, ASIDE_AFTER_MS).unref();
        };
        const run = await call.function.resume(call.stored, { stop, stepAside }).catch((error) => {
          if (error instanceof SemelError && error.retryable) throw error;
          warn(error);
        });
        if (!run) continue;
        unused.delete(call);
        const job = detached(run)
          // A pending attempt has logged its cause.
          .then(onFinished, (error) => hasCode(error, 'pending') || warn(error))
          .finally(() => {
            clearTimeout(asideTimer);
            this.#slots.release(call);
            this.#jobs.delete(job);
            this.#noteChange();
          });
        this.#jobs.add(job);
      }
    } finally {
      for (const call of unused) this.#slots.release(call);
    }
    return { hasStarted: unused.size < chosen, hasLeft: chosen < records.length };
  }

  #tables(): Set<ReceiptTable> {
    return tablesOf(this.host.records, this.#functions.keys());
  }

  async #cleanUp(): Promise<void> {
    for (const table of this.#tables()) {
      await table.deleteExpired().catch((error) => this.#warn('could not delete old receipts', error));
    }
  }

  #warn(what: string, error: unknown): void {
    this.host.transport.logger.warn(`semel: ${what}: ${JSON.stringify(messageOf(error))}`);
  }
}

/** Each job gets a resource of its own, because `AsyncLocalStorage.enterWith` changes the current one. */
function detached<T>(job: () => Promise<T>): Promise<T> {
  return neutralContext.runInAsyncScope(() => new AsyncResource('semel.attempt')).runInAsyncScope(job);
}

// Knows a client's durable functions, and finishes the calls that the store says are due.
import { AsyncResource } from 'node:async_hooks';
import { ConfigurationError, hasCode, messageOf, SemelError } from '../values/errors.js';
import type { StoredRecord } from '../values/wire.js';
import type { Definition } from './function.js';
import type { Host } from './host.js';
import { SLOTS, Slots } from './slots.js';
import { type ReceiptTable, tablesOf } from './tables.js';

const FUNCTIONS_MAX = 256;
/** The pause between two questions for due calls, so that one from another process runs within a second. */
const REST_MS = 750;
/** Callers' attempts go on for this part of a drain. The rest is for their last step. */
const CALLERS_PART = 2 / 3;
/** A pass ends after this many answers in a row of which it could claim nothing. */
const FRUITLESS_MAX = 3;
const CLEAN_UP_FIRST_MS = 60_000;
const CLEAN_UP_EVERY_MS = 3_600_000;

/** A worker's attempts run in this context, so they inherit nothing from whoever started the worker or the pass. */
const neutralContext = new AsyncResource('semel.worker');

export class Worker {
  readonly #functions = new Map<string, Definition>();
  readonly #slots = new Slots();
  readonly #jobs = new Set<Promise<unknown>>();
  /** Counts the events after which another call may be able to start. */
  #changes = 0;
  readonly #resting = new Set<() => void>();
  #stop = new AbortController();
  #isStarted = false;

  constructor(private readonly host: Host) {
    host.onDue = () => this.#noteChange();
  }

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
        const { due, taken, time } = await this.#takeDue(stop, before, () => finished++);
        before ??= time;
        if (taken > 0) fruitless = 0;
        // Calls may be waiting for those slots.
        else if (wasBusy) await this.#rest(changes);
        else fruitless += due > 0 ? 1 : FRUITLESS_MAX;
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
    for (let isFailing = false; !stop.aborted;) {
      if (Date.now() >= cleanUpAt && this.#tables().size > 0) {
        cleanUpAt = Number.POSITIVE_INFINITY;
        void detached(() => this.#cleanUp()).then(() => {
          cleanUpAt = Date.now() + CLEAN_UP_EVERY_MS;
        });
      }
      const changes = this.#changes;
      try {
        const { taken } = await this.#takeDue(stop);
        isFailing = false;
        if (taken > 0) continue;
      } catch (error) {
        if (!isFailing && !stop.aborted) this.#warn('the worker cannot get due calls, and keeps trying', error);
        isFailing = true;
      }
      await this.#rest(changes);
    }
  }

  /** Waits for the next poll, unless something has changed since `changes` was read. */
  #rest(changes: number): Promise<void> {
    return new Promise((resolve) => {
      const wake = (): void => {
        clearTimeout(timer);
        this.#resting.delete(wake);
        resolve();
      };
      const timer = setTimeout(wake, changes === this.#changes ? REST_MS : 0);
      this.#resting.add(wake);
    });
  }

  #noteChange(): void {
    this.#changes++;
    for (const wake of this.#resting) wake();
  }

  /** Starts the due calls that get a slot and a grant. */
  async #takeDue(stop: AbortSignal, before?: string, onFinished?: () => void) {
    const { host } = this;
    const count = new Set(this.#functions.values()).size;
    const open = [...this.#functions].filter(([, durable]) => this.#slots.isOpenTo(durable, count, performance.now()));
    if (open.length === 0) return { due: 0, taken: 0, time: undefined };
    const [operations, { supports, transport }] = [open.map(([name]) => name), host];
    const query = { tenant: host.records.tenant, service: host.service, operations, limit: SLOTS, before, supports };
    const { records, time } = await transport.call<{ records: StoredRecord[]; time: string }>('due', query, {
      signal: stop,
    });
    const due = records.map((stored) => {
      const durable = this.#functions.get(stored.record.operation) as Definition;
      return { id: JSON.stringify(stored.record), function: durable, lapses: stored.lapses ?? 0, stored };
    });
    const unused = new Set(this.#slots.take(due, count, performance.now()));
    const chosen = unused.size;
    try {
      for (const call of unused) {
        const warn = (error: unknown) =>
          this.#warn(`could not finish a call of ${call.stored.record.operation}`, error);
        if (stop.aborted) break;
        const run = await call.function.resume(call.stored, stop).catch((error) => {
          if (error instanceof SemelError && error.retryable) throw error;
          warn(error);
        });
        if (!run) continue;
        unused.delete(call);
        const job = detached(run)
          // A pending attempt has logged its cause.
          .then(onFinished, (error) => hasCode(error, 'pending') || warn(error))
          .finally(() => {
            this.#slots.running.delete(call);
            this.#jobs.delete(job);
            this.#noteChange();
          });
        this.#jobs.add(job);
      }
    } finally {
      for (const call of unused) this.#slots.running.delete(call);
    }
    return { due: records.length, taken: chosen - unused.size, time };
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

// Knows a client's durable functions, and finishes the calls that the store says are due.
import { sleep } from '../transport/retry.js';
import { ConfigurationError, hasCode, messageOf, SemelError, unsupported } from '../values/errors.js';
import type { StoredRecord } from '../values/wire.js';
import { Claim } from './claim.js';
import type { Semel } from './client.js';
import type { DurableFunction } from './durable-function.js';

const FUNCTIONS_MAX = 256;
const TABLES_MAX = 64;
const SLOTS = 8;
const IDLE_MS = 1000;
/** A pass ends after this many answers in a row of which it could claim nothing. */
const FRUITLESS_MAX = 3;
const CLEAN_UP_FIRST_MS = 60_000;
const CLEAN_UP_EVERY_MS = 3_600_000;
/** Operations with a longer evidence window than their tenant's may share the table. */
const RECEIPT_AGE_SECONDS_MIN = 30 * 86_400;

export interface ReceiptTable {
  cleanUp?(params: { olderThanSeconds: number }): Promise<number>;
}

export class Worker {
  readonly #functions = new Map<string, DurableFunction>();
  readonly #tables = new Set<ReceiptTable>();
  readonly #running = new Map<string, Promise<unknown>>();
  #slotFreed: (() => void)[] = [];
  #stop = new AbortController();
  #isStarted = false;

  constructor(private readonly semel: Semel) {}

  /** Open calls keep their former name, so the function is known by those too. */
  register(durable: DurableFunction): void {
    const names = [durable.name, ...durable.formerly];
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

  noteTable(table: ReceiptTable): void {
    if (this.#tables.size < TABLES_MAX) this.#tables.add(table);
  }

  start(): void {
    if (!this.#isStarted) void this.#work(this.#stop.signal);
    this.#isStarted = true;
  }

  stop(): void {
    this.#stop.abort();
    this.#stop = new AbortController();
    this.#isStarted = false;
  }

  async finishDue(): Promise<number> {
    if (this.#functions.size === 0) {
      throw new ConfigurationError('The client has no durable function. Import the modules that define them first.');
    }
    const { signal } = this.#stop;
    let finished = 0;
    try {
      for (let fruitless = 0, before: string | undefined; fruitless < FRUITLESS_MAX; ) {
        const { due, taken, time } = await this.#takeDue(signal, before, () => finished++);
        if (due === 0) break;
        before ??= time;
        fruitless = taken > 0 ? 0 : fruitless + 1;
      }
    } finally {
      await Promise.all(this.#running.values());
    }
    return finished;
  }

  async #work(signal: AbortSignal): Promise<void> {
    let cleanUpAt = Date.now() + CLEAN_UP_FIRST_MS;
    for (let isFailing = false; !signal.aborted; ) {
      if (this.#tables.size > 0 && Date.now() >= cleanUpAt && !this.#running.has('receipts')) {
        cleanUpAt = Date.now() + CLEAN_UP_EVERY_MS;
        this.#occupy('receipts', this.#cleanUp());
      }
      try {
        const isBusy = this.#functions.size > 0 && (await this.#takeDue(signal)).taken > 0;
        isFailing = false;
        if (isBusy) continue;
      } catch (error) {
        if (!isFailing && !signal.aborted) this.#warn('the worker cannot get due calls, and keeps trying', error);
        isFailing = true;
      }
      await sleep(IDLE_MS, signal).catch(() => {});
    }
  }

  async #takeDue(signal: AbortSignal, before?: string, onFinished?: () => void) {
    while (this.#running.size >= SLOTS) await new Promise<void>((resolve) => this.#slotFreed.push(resolve));
    const { transport, defaultService: service } = this.semel;
    const [operations, limit] = [[...this.#functions.keys()], SLOTS - this.#running.size];
    const query = { tenant: this.semel.records.tenant, service, operations, limit, before };
    const { records, time } = await transport
      .call<{ records: StoredRecord[]; time: string }>('due', query, { signal })
      .catch((error) => Promise.reject(hasCode(error, 'not_found') ? unsupported('durable functions', error) : error));
    let taken = 0;
    for (const one of records) if (!signal.aborted && (await this.#take(one, onFinished))) taken++;
    return { due: records.length, taken, time };
  }

  async #take({ record, fingerprints, kept_request }: StoredRecord, onFinished?: () => void): Promise<boolean> {
    const [id, durable] = [JSON.stringify(record), this.#functions.get(record.operation)];
    if (!durable || !kept_request || this.#running.has(id)) return false;
    const warn = (error: unknown): void => this.#warn(`could not finish a call of ${record.operation}`, error);
    const found = await durable.claim({ record, fingerprints, resumes: true }).catch((error) => {
      if (error instanceof SemelError && error.retryable) throw error;
      warn(error);
    });
    if (!(found instanceof Claim)) return false;
    // A pending attempt has logged its cause.
    this.#occupy(
      id,
      durable.attempt(found, kept_request).then(onFinished, (error) => hasCode(error, 'pending') || warn(error)),
    );
    return true;
  }

  #occupy(id: string, job: Promise<unknown>): void {
    const free = (): void => {
      this.#running.delete(id);
      for (const wake of this.#slotFreed.splice(0)) wake();
    };
    this.#running.set(id, job.finally(free));
  }

  async #cleanUp(): Promise<void> {
    const { transport, records } = this.semel;
    for (const table of this.#tables) {
      await transport
        .call<{ policy: { evidence_s: number } }>('policy/get', { tenant: records.tenant })
        .then(({ policy }) =>
          table.cleanUp?.({ olderThanSeconds: Math.max(policy.evidence_s, RECEIPT_AGE_SECONDS_MIN) }),
        )
        .catch((error) => this.#warn('could not delete old receipts', error));
    }
  }

  #warn(what: string, error: unknown): void {
    this.semel.transport.logger.warn(`semel: ${what}: ${JSON.stringify(messageOf(error))}`);
  }
}

// Connects the protocol to the clocks, a timer and the queue of reports, for an attempt with or without steps.
import { isDisowned } from '../transport/key-status.js';
import { isTemporary, type Report } from '../transport/reports.js';
import type { Call, Transport } from '../transport/transport.js';
import { isInvalid, LeaseLostError } from '../values/errors.js';
import { type Action, type Answer, NEVER, type Protocol } from './protocol.js';

const RENEWAL_TIMEOUT_MS_MIN = 2000;
/** The two clocks are read one after the other, so a smaller change between them means nothing. */
const SLEEP_MS_MIN = 100;

export type Event = (protocol: Protocol) => void;
/** The protocol's answer to a write, and a lease's length or a wait. */
export type Answered = [answer: Answer, ms?: number];

/** Notices a sleep of the machine, in which the monotonic clock may stand still. Create it before a claim is sent. */
export class Clock {
  readonly startedAt = performance.now();
  #leadMs = Date.now() - this.startedAt;

  /** What the wall clock has gained since the last call. */
  sleptMs(): number {
    const changeMs = Date.now() - performance.now() - this.#leadMs;
    if (Math.abs(changeMs) <= SLEEP_MS_MIN) return 0;
    this.#leadMs += changeMs;
    return Math.max(changeMs, 0);
  }
}

export abstract class Driver {
  /** The last error of a write, and the last error that says that this attempt no longer owns a record. */
  protected storeError: unknown;
  protected disowned: unknown;
  #timer: NodeJS.Timeout | undefined;
  #timerAt = NEVER;
  #renewals: AbortController | undefined;
  #isStopped = false;

  constructor(
    protected readonly transport: Transport,
    readonly protocol: Protocol,
    protected readonly clock: Clock,
  ) {}

  /** Sends any write but a renewal. */
  protected abstract write(action: Action): Promise<Answered>;
  /** Returns the new lease's length. */
  protected abstract sendRenewal(id: string, call: Call): Promise<number>;
  protected abstract reportOf(action: Action): Report;

  isLive(id: string): boolean {
    this.#noteSleep();
    return this.protocol.isLive(performance.now(), id);
  }

  /** Renews a lease that may have run out, and throws `LeaseLostError` if that fails. */
  async confirm(id: string): Promise<void> {
    if (!this.isLive(id)) await this.#renew(id).catch((cause) => Promise.reject(new LeaseLostError({ cause })));
  }

  /** Ends the timer and the renewals. */
  stop(): void {
    this.#isStopped = true;
    clearTimeout(this.#timer);
    this.#renewals?.abort();
  }

  protected tell(event: Event): Action[] {
    this.#noteSleep();
    const actions = this.handle(event);
    this.#setTimer();
    for (const action of actions) this.perform(action);
    return actions;
  }

  protected handle(event: Event): Action[] {
    return this.protocol.handle(performance.now(), event);
  }

  /** `tell` for an event that comes from a timer. */
  protected resume(event: Event): void {
    this.tell(event);
  }

  /** Carries out `send`, `queue` and `renew`. A subclass adds the actions that concern its owner. */
  protected perform(action: Action): void {
    if (action.do === 'queue') this.transport.reports.failed(this.reportOf(action), this.storeError);
    else if (action.do === 'send') void this.#send(action);
    else this.#renew(action.step).catch(() => {}); // The protocol has been told.
  }

  /** Called before the protocol hears that a write has failed. */
  protected writeFailed(_write: Action, _answer: Answer, _error: unknown): void {}

  async #send(write: Action): Promise<void> {
    let answered: Answered;
    try {
      answered = write.what === 'renew' ? ['ok', await this.#requestRenewal(write.step)] : await this.write(write);
    } catch (error) {
      const answer = isTemporary(error) ? 'lost' : 'refused';
      answered = [isInvalid(error) ? 'invalid' : answer];
      this.storeError = error;
      if (isDisowned(error)) this.disowned = error;
      // The queue logs a refusal. A write with two results is repeated in parts instead.
      const isReport = !['claim', 'begin', 'renew'].includes(write.what as string);
      if (isReport && answer === 'refused' && !write.after) this.perform({ ...write, do: 'queue' });
      this.writeFailed(write, answer, error);
    }
    this.tell((protocol) => protocol.answered(write.step, ...answered));
  }

  async #renew(id: string): Promise<void> {
    const sentAt = performance.now();
    const renewed = (answer: Answer, leaseMs = 0): void => {
      if (!this.#isStopped) this.resume((protocol) => protocol.renewed(id, answer, sentAt, leaseMs));
    };
    await this.#requestRenewal(id).then(
      (leaseMs) => renewed('ok', leaseMs),
      (error) => {
        if (isDisowned(error)) this.disowned = error;
        renewed(isDisowned(error) ? 'refused' : 'lost');
        throw error;
      },
    );
  }

  #requestRenewal(id: string): Promise<number> {
    this.#renewals ??= new AbortController();
    const timeoutMs = Math.max((this.protocol.leaseOf(id)?.leaseMs ?? 0) / 2, RENEWAL_TIMEOUT_MS_MIN);
    return this.sendRenewal(id, { owner: true, timeoutMs, signal: this.#renewals.signal });
  }

  #noteSleep(): void {
    const ms = this.clock.sleptMs();
    if (ms) this.tell((protocol) => protocol.slept(ms));
  }

  /** A timer that is set too early stays, because most are replaced before they fire. */
  #setTimer(): void {
    const { wakeAt, needsTick } = this.protocol;
    if (wakeAt < this.#timerAt && !this.#isStopped) {
      clearTimeout(this.#timer);
      this.#timerAt = wakeAt;
      this.#timer = setTimeout(() => this.#tick(), Math.max(1, Math.ceil(wakeAt - performance.now())));
    }
    // Renewals alone don't keep the process alive.
    if (needsTick) this.#timer?.ref();
    else this.#timer?.unref();
  }

  #tick(): void {
    this.#timerAt = NEVER;
    if (performance.now() < this.protocol.wakeAt) this.#setTimer();
    else this.resume((protocol) => protocol.tick());
  }
}

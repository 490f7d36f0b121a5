// An attempt without steps: that of `run`, `claim`, middleware, a consumer, `receipts.run` or an import's batch.
import type { Report } from '../transport/reports.js';
import type { Call, Transport } from '../transport/transport.js';
import { LeaseLostError } from '../values/errors.js';
import { type Answered, type Clock, Driver, type Event } from './driver.js';
import { type Action, CALL, type PlainEnding, Protocol } from './protocol.js';

/** The requests of its owner. Each returns the new lease's length. */
interface Requests {
  /** Only for a staged claim. */
  begin?: () => Promise<number>;
  renew(call: Call): Promise<number>;
}

/** How a report is sent. Without a `limit`, it goes straight to the queue. */
export interface Delivery {
  report(method: Report['method']): Report;
  limit: Pick<Call, 'timeoutMs' | 'onceMs'> | undefined;
}

export class PlainAttempt extends Driver {
  /** Whether its owner has begun to report. */
  isOver = false;
  readonly #requests: Requests;
  readonly #lost = new AbortController();
  #expiry: NodeJS.Timeout | undefined;
  #expiresAt: number | undefined;
  #queue: Promise<unknown> | undefined;
  /** The owner's call that the protocol is working on. */
  #asking!: { resolve(): void; reject(error: unknown): void; delivery?: Delivery; signal?: AbortSignal };

  /** `isNested`: a proxy in front owns the key. */
  constructor(transport: Transport, clock: Clock, leaseMs: number, requests: Requests, isNested = false) {
    super(transport, new Protocol({ isPlain: true, isStaged: Boolean(requests.begin), hasResult: isNested }), clock);
    this.#requests = requests;
    this.tell((protocol) => protocol.start(clock.startedAt, leaseMs));
  }

  /** Aborts when the lease is lost. */
  get signal(): AbortSignal {
    return this.#lost.signal;
  }

  /** Throws unless the handler may start. */
  async enter(signal: AbortSignal | undefined): Promise<void> {
    signal?.throwIfAborted();
    await this.#ask((protocol) => protocol.enter(false), undefined, signal);
  }

  /** Throws unless the store has taken the report. It is then queued, unless the store has refused it. */
  report(ending: PlainEnding, delivery: Delivery): Promise<void> {
    this.isOver = true;
    return this.#ask((protocol) => protocol.report(ending), delivery);
  }

  /** Sends commands one at a time, so that a retry never overtakes a later command. */
  inOrder<T>(send: () => Promise<T>): Promise<T> {
    const sent = this.#queue?.then(send, send) ?? send();
    this.#queue = sent;
    return sent;
  }

  /** Tells the handler to stop. */
  revoke(cause?: unknown): void {
    this.#lost.abort(new LeaseLostError({ cause }));
  }

  override stop(): void {
    super.stop();
    clearTimeout(this.#expiry);
  }

  #ask(event: Event, delivery?: Delivery, signal?: AbortSignal): Promise<void> {
    const ask = (resolve: () => void, reject: (error: unknown) => void): void => {
      this.#asking = { resolve, reject, delivery, signal };
      if (this.tell(event).length === 0) resolve();
    };
    return this.inOrder(() => new Promise<void>(ask));
  }

  /** Once the handler has started, a second timer follows the end of the lease. */
  protected override handle(event: Event): Action[] {
    const actions = super.handle(event);
    const { leaseMs, lastStartAt } = this.protocol.call;
    if (leaseMs && this.protocol.hasActed && !this.isOver && lastStartAt !== this.#expiresAt) {
      clearTimeout(this.#expiry);
      this.#expiresAt = lastStartAt;
      this.#expiry = setTimeout(() => this.revoke(this.disowned), Math.max(1, lastStartAt - performance.now())).unref();
    }
    return actions;
  }

  protected override perform(action: Action): void {
    if (action.do === 'give') this.stop();
    if (action.what === 'store' || action.what === 'unknown') this.#asking.reject(this.storeError);
    else if (action.do === 'reject') this.#asking.reject(new LeaseLostError());
    else if (action.do === 'run' || action.do === 'give') this.#asking.resolve();
    else super.perform(action);
  }

  protected async write(action: Action): Promise<Answered> {
    const { delivery, signal } = this.#asking;
    if (action.what === 'begin') {
      const sentAt = performance.now();
      // `begin` restarts the lease, so a claim that has waited needs no renewal.
      const leaseMs = await this.#requests.begin?.();
      signal?.throwIfAborted();
      this.tell((protocol) => protocol.renewed(CALL, 'ok', sentAt, leaseMs as number));
    } else if (delivery?.limit) await this.transport.reports.send(this.reportOf(action), delivery.limit);
    else this.transport.reports.add(this.reportOf(action));
    return ['ok'];
  }

  protected async sendRenewal(_id: string, call: Call): Promise<number> {
    const leaseMs = await this.#requests.renew(call);
    // A caller that has left during the renewal of a late grant gets no handler.
    if (!this.protocol.hasActed) this.#asking.signal?.throwIfAborted();
    return leaseMs;
  }

  protected reportOf({ what }: Action): Report {
    return (this.#asking.delivery as Delivery).report(what as Report['method']);
  }
}

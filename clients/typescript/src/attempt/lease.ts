import type { Call } from '../transport/transport.js';
import { hasCode, LeaseLostError } from '../values/errors.js';

/** No effect starts after this share of a lease. */
const USABLE_SHARE = 0.95;
const RENEWALS_PER_LEASE = 3;
const RENEWAL_PAUSE_MS_MIN = 30;
const RENEWAL_TIMEOUT_MS_MIN = 2000;

/** A time on both clocks. The monotonic one may stand still while the machine is suspended. */
export interface Instant {
  monotonic: number;
  wall: number;
}

export function now(): Instant {
  return { monotonic: performance.now(), wall: Date.now() };
}

/**
 * A lease that renews itself. It is counted on the monotonic clock from before the request was sent, so it always ends
 * here before it ends on the server.
 */
export class Lease {
  readonly #lost = new AbortController();
  readonly #send: (call: Call) => Promise<number>;
  #durationMs: number;
  #startedAt: Instant;
  #stopped = false;
  #renewal: NodeJS.Timeout | undefined;
  #expiry: NodeJS.Timeout | undefined;
  #sending: AbortController | undefined;

  /** `send` renews the lease on the server and returns its new length. */
  constructor(sentAt: Instant, durationMs: number, send: (call: Call) => Promise<number>) {
    this.#startedAt = sentAt;
    this.#durationMs = durationMs;
    this.#send = send;
  }

  get signal(): AbortSignal {
    return this.#lost.signal;
  }

  /** Starts renewing in the background. Throws unless enough of the lease is left to start an effect. */
  async start(): Promise<void> {
    if (this.#msUntil(1 / 2) <= 0) await this.#renew();
    this.check();
    this.#schedule(RENEWAL_PAUSE_MS_MIN);
  }

  get isLive(): boolean {
    return !this.#stopped && this.#msUntil(USABLE_SHARE) > 0;
  }

  check(): void {
    if (!this.isLive) throw new LeaseLostError();
  }

  /** Renews the lease if it may have run out by either clock, and throws `LeaseLostError` if that fails. */
  async confirm(): Promise<void> {
    if (this.#stopped) throw new LeaseLostError();
    const wallMs = Date.now() - this.#startedAt.wall;
    if (this.#msUntil(USABLE_SHARE) > 0 && wallMs < this.#durationMs * USABLE_SHARE) return;
    await this.#renew().catch((cause) => {
      throw new LeaseLostError({ cause });
    });
  }

  stop(): void {
    this.#stopped = true;
    clearTimeout(this.#renewal);
    clearTimeout(this.#expiry);
    this.#sending?.abort();
  }

  /** Stops, and tells the handler to stop. */
  revoke(cause?: unknown): void {
    this.stop();
    this.#lost.abort(new LeaseLostError({ cause }));
  }

  #msUntil(share: number): number {
    return Math.ceil(this.#startedAt.monotonic + this.#durationMs * share - performance.now());
  }

  async #renew(): Promise<void> {
    const sentAt = now();
    const timeoutMs = Math.max(this.#durationMs / 2, RENEWAL_TIMEOUT_MS_MIN);
    this.#sending = new AbortController();
    this.#durationMs = await this.#send({ owner: true, timeoutMs, signal: this.#sending.signal });
    this.#startedAt = sentAt;
  }

  #schedule(pauseMs: number): void {
    if (this.#stopped) return;
    const delayMs = Math.max(this.#msUntil(1 / RENEWALS_PER_LEASE), pauseMs);
    this.#renewal = setTimeout(() => this.#keepAlive(), delayMs).unref();
  }

  async #keepAlive(): Promise<void> {
    this.#expiry ??= setTimeout(
      () => this.#lost.abort(new LeaseLostError()),
      Math.max(1, this.#msUntil(USABLE_SHARE)),
    ).unref();
    try {
      await this.#renew();
      clearTimeout(this.#expiry);
      this.#expiry = undefined;
      this.#schedule(RENEWAL_PAUSE_MS_MIN);
    } catch (error) {
      if (this.#stopped) return;
      if (hasCode(error, 'stale_fence', 'lease_lapsed', 'wrong_state', 'outcome_immutable')) this.revoke(error);
      else this.#schedule(Math.max(this.#durationMs / 10, RENEWAL_PAUSE_MS_MIN));
    }
  }
}

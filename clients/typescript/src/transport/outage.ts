// A circuit breaker for claims. See "A store that is down" in conformance/clients/README.md.
import { UnavailableError } from '../values/errors.js';
import { sleep } from './retry.js';

/** Longer than an election with a split vote. */
const DOWN_AFTER_MS = 4000;
/** A caller with a longer time limit has asked to wait that long. */
export const USUAL_TIMEOUT_MS = 15_000;
/** A failure this long ago says nothing about the store. */
const FORGET_AFTER_MS = 10_000;
/** For how long after its start other claims wait for a probe. */
const PROBE_WAIT_MS = 50;

/** The failures since the store last answered. */
export class Outage {
  #failures: { first: number; latest: number; error: Error } | undefined;
  #probe: { startedAt: number; ended: Promise<void> } | undefined;

  answered(): void {
    this.#failures = undefined;
  }

  failed(startedAt: number, error: Error): void {
    const [now, earlier] = [performance.now(), this.#failures];
    const first = earlier && startedAt - earlier.latest < FORGET_AFTER_MS ? earlier.first : now;
    this.#failures = { first, latest: now, error };
  }

  isDown(timeoutMs: number): boolean {
    if (!this.#failures) return false;
    const { first, latest } = this.#failures;
    const isCurrent = this.#probe !== undefined || performance.now() - latest < FORGET_AFTER_MS;
    return isCurrent && latest - first >= (timeoutMs > USUAL_TIMEOUT_MS ? timeoutMs : DOWN_AFTER_MS);
  }

  /** While the store is down: sends a claim as the probe, or after a probe that succeeds, or throws. */
  async admit<T>(
    timeoutMs: number,
    signal: AbortSignal | undefined,
    send: (isProbe: boolean) => Promise<T>,
  ): Promise<T> {
    if (!this.#probe) {
      const answer = send(true);
      const end = (): void => {
        this.#probe = undefined;
      };
      this.#probe = { startedAt: performance.now(), ended: answer.then(end, end) };
      return answer;
    }
    const waitMs = this.#probe.startedAt + PROBE_WAIT_MS - performance.now();
    if (waitMs > 0) await Promise.race([this.#probe.ended, sleep(waitMs)]);
    signal?.throwIfAborted();
    if (!this.isDown(timeoutMs)) return send(false);
    const cause = this.#failures?.error;
    throw new UnavailableError('no node has answered for several seconds', { cause, effect: 'none' });
  }
}

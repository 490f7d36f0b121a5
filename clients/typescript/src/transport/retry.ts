import { setTimeout } from 'node:timers/promises';

const BACKOFF_MS = 20;
const BACKOFF_MS_MAX = 1000;
const RETRIES_MAX = 1000;
const CALLS_PER_RETRY = 5;
const RETRIES_PER_MS = 0.01;

/** Exponential backoff with full jitter. */
export function backoffMs(attempt: number): number {
  return 1 + Math.random() * Math.min(BACKOFF_MS * 2 ** attempt, BACKOFF_MS_MAX);
}

export async function sleep(ms: number, signal?: AbortSignal): Promise<void> {
  await setTimeout(ms, undefined, { signal }).catch(() => signal?.throwIfAborted());
}

/** A token bucket that keeps retries from multiplying the load on a failing cluster. Successes and time refill it. */
export class RetryBudget {
  #tokens = RETRIES_MAX;
  #refilledAt = performance.now();

  deposit(tokens = 1 / CALLS_PER_RETRY): void {
    this.#tokens = Math.min(this.#tokens + tokens, RETRIES_MAX);
  }

  withdraw(): boolean {
    const now = performance.now();
    this.deposit((now - this.#refilledAt) * RETRIES_PER_MS);
    this.#refilledAt = now;
    if (this.#tokens < 1) return false;
    this.#tokens--;
    return true;
  }
}

import type { Limit } from '../values/body.js';
import * as rules from '../values/rules.js';
import { Problem } from './contract/problems.js';
import type { Settings } from './contract/settings.js';

/** Smaller bodies are not counted, so that a few large uploads cannot lock out ordinary requests. */
const UNCOUNTED_BYTES_MAX = 256 << 10;

let bufferedBytes = 0;

/** One request's share of the process's memory for bodies. */
export class BodyBudget {
  #held = 0;
  #closed = false;

  constructor(private readonly settings: Settings) {}

  /** `reader` returns undefined for a body that exceeds the limit. */
  async read(reader: (limit: Limit) => Promise<Buffer | undefined>): Promise<Buffer | Problem> {
    const { maxBodyBytes } = this.settings;
    let isTooLarge = false;
    const body = await reader((size) => {
      isTooLarge = size > maxBodyBytes;
      return !isTooLarge && this.#reserve(size);
    });
    if (body) return body;
    this.close();
    return isTooLarge
      ? new Problem(rules.PROBLEM_BODY_TOO_LARGE, maxBodyBytes)
      : new Problem(rules.PROBLEM_BUFFER_FULL);
  }

  close(): void {
    bufferedBytes -= this.#held;
    this.#held = 0;
    this.#closed = true;
  }

  #reserve(size: number): boolean {
    if (size <= UNCOUNTED_BYTES_MAX) return true;
    const total = bufferedBytes - this.#held + size;
    if (this.#closed || total > this.settings.maxBufferedBytes) return false;
    bufferedBytes = total;
    this.#held = size;
    return true;
  }
}

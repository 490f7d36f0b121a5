// Results of `retry` steps that ran without a claim. See "No write for a `retry` step" in conformance/durable.md.
import type { Outcome } from '../values/outcome.js';
import type { RecordId, WireFingerprint } from '../values/wire.js';

const WAITING_MAX = 16;
/** Of a step's result that travels with another write. */
export const CARRIED_BODY_BYTES_MAX = 16 << 10;

export interface Read {
  record: RecordId;
  fingerprints: WireFingerprint[];
  outcome: Outcome;
}

/** Sending a read twice is harmless, so steps that run side by side may all send it. */
export class Reads {
  #waiting: readonly Read[] = [];

  get hasRoom(): boolean {
    return this.#waiting.length < WAITING_MAX;
  }

  /** The member `reads` of a write. Later reads do not change the list. */
  get waiting(): readonly Read[] | undefined {
    return this.#waiting.length > 0 ? this.#waiting : undefined;
  }

  get bytes(): number {
    return this.#waiting.reduce((sum, { outcome }) => sum + outcome.body.length, 0);
  }

  /** False if the step must be claimed after all. Steps beside it may have taken the last place. */
  add(read: Read): boolean {
    if (!this.hasRoom || read.outcome.body.length > CARRIED_BODY_BYTES_MAX) return false;
    this.#waiting = [...this.#waiting, read];
    return true;
  }

  noteRecorded(sent: readonly Read[] | undefined): void {
    if (sent) this.#waiting = this.#waiting.filter((read) => !sent.includes(read));
  }
}

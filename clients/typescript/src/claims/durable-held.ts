// Lets a step's completion travel with the next write. See "One write between two steps" in conformance/durable.md.
import { isTemporary } from '../transport/reports.js';

const HOLD_MS = 20;

/** Sending a completion twice is harmless, so the timer and several steps may all send it. */
export class HeldCompletion {
  readonly #timer = setTimeout(() => this.flush(), HOLD_MS);
  #isRecorded = false;
  #sending: Promise<void> | undefined;

  /** `report` sends the completion alone, and queues it if the store is down. */
  constructor(
    private readonly after: object,
    private readonly report: () => Promise<void>,
  ) {}

  async sendWith<T>(write: (after?: object) => Promise<T>): Promise<T> {
    if (this.#isRecorded) return write();
    clearTimeout(this.#timer);
    try {
      const answer = await write(this.after);
      this.#isRecorded = true;
      return answer;
    } catch (error) {
      void this.flush();
      if (isTemporary(error)) throw error;
      await this.#sending;
      return write();
    }
  }

  /** Sends the completion alone. If that fails, the next write carries it again. */
  async flush(): Promise<void> {
    clearTimeout(this.#timer);
    if (this.#isRecorded) return;
    this.#sending ??= this.report().then(() => {
      this.#isRecorded = true;
    });
    await this.#sending.catch(() => {});
  }
}

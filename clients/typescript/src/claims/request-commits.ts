// Ties a response to the transactions in which its handler wrote receipts.
import { AsyncLocalStorage } from 'node:async_hooks';

/** Off until it is needed, because it slows every promise in the process. */
let storage: AsyncLocalStorage<RequestCommits> | undefined;

export class RequestCommits {
  /** By record, so that a repeated transaction replaces the one that failed. */
  readonly #checks = new Map<string, () => Promise<boolean>>();
  #closed = false;
  #hasReceipt = false;

  static enable(): void {
    storage ??= new AsyncLocalStorage();
  }

  /** Makes the success of the current request, if there is one, depend on `committed`, which must not throw. */
  static expect(record: string, committed: () => Promise<boolean>): void {
    const current = storage?.getStore();
    if (current && !current.#closed) current.#checks.set(record, committed);
  }

  /** Tells the current request, if there is one, that a receipt has committed. */
  static committed(): void {
    const current = storage?.getStore();
    if (current) current.#hasReceipt = true;
  }

  /** Whether the request has a receipt, provided that `allCommitted`. */
  get hasReceipt(): boolean {
    return this.#hasReceipt || !this.isEmpty;
  }

  collect<T>(handler: () => T): T {
    return storage ? storage.run(this, handler) : handler();
  }

  get isEmpty(): boolean {
    return this.#checks.size === 0;
  }

  async allCommitted(): Promise<boolean> {
    return (await Promise.all([...this.#checks.values()].map((committed) => committed()))).every(Boolean);
  }

  /** Work that a request has started, such as a timer, keeps its context after the response. */
  close(): void {
    this.#closed = true;
  }
}

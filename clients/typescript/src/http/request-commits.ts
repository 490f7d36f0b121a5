// Ties a response to the transactions in which its handler wrote receipts.
import { AsyncLocalStorage } from 'node:async_hooks';
import { shared } from '../values/copies.js';

const { storage } = shared('requestCommits', () => ({ storage: new AsyncLocalStorage<RequestCommits>() }));

/** It has no `#` members, because receipts of another copy of this package use it too. */
export class RequestCommits {
  /** By record, so that a repeated transaction replaces the one that failed. */
  private readonly checks = new Map<string, () => Promise<boolean>>();
  private closed = false;
  private hasCommitted = false;

  /** Makes the success of the current request, if there is one, depend on `committed`, which must not throw. */
  static expect(record: string, committed: () => Promise<boolean>): void {
    const current = storage.getStore();
    if (current && !current.closed) current.checks.set(record, committed);
  }

  /** Tells the current request, if there is one, that a receipt has committed. */
  static committed(): void {
    const current = storage.getStore();
    if (current) current.hasCommitted = true;
  }

  /** Whether the request has a receipt, provided that `allCommitted`. */
  get hasReceipt(): boolean {
    return this.hasCommitted || !this.isEmpty;
  }

  collect<T>(handler: () => T): T {
    return storage.run(this, handler);
  }

  get isEmpty(): boolean {
    return this.checks.size === 0;
  }

  async allCommitted(): Promise<boolean> {
    return (await Promise.all([...this.checks.values()].map((committed) => committed()))).every(Boolean);
  }

  /** Work that a request has started, such as a timer, keeps its context after the response. */
  close(): void {
    this.closed = true;
  }
}

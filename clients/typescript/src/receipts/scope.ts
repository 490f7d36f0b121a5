// Tracks one call of a receipt's handler, so that statements anywhere below it can be tied to its transaction.
import { ambient, runWith } from '../durable/ambient.js';
import { ConfigurationError } from '../values/errors.js';
import { isAborted, isConflict } from './errors.js';

function current(): Scope | undefined {
  return ambient().transaction as Scope | undefined;
}

export class Scope {
  /**
   * Work that a handler started keeps its scope. After `returned` that is background work. After `failed` it is the rest
   * of a failed attempt, such as the slower half of a `Promise.all`, and a retry would repeat its writes.
   */
  state: 'running' | 'returned' | 'failed' = 'running';
  /** Why the transaction must not commit, even if the handler swallows the error. */
  failure: unknown;
  /** It is no `#` member, because another copy of this package may read it. */
  private readonly parent = current();
  #lastError: unknown;

  /** `hasReceipt` says whether the transaction still has its provisional receipt, and so has not been rolled back. */
  constructor(readonly hasReceipt: () => Promise<boolean>) {}

  /** What `entries` has for the innermost of the caller's scopes that is in it and has not returned. */
  static find<T>(entries: WeakMap<Scope, T>): T | undefined {
    for (let scope = current(); scope; scope = scope.parent) {
      if (scope.state !== 'returned' && entries.has(scope)) return entries.get(scope);
    }
    return undefined;
  }

  /** Keeps the caller's scope for a callback that a pool or a socket will call from another one. */
  static bind(callback: (...args: unknown[]) => unknown): (...args: unknown[]) => unknown {
    const scope = current();
    return function (this: unknown, ...args) {
      return runWith('transaction', scope, () => callback.apply(this, args));
    };
  }

  static outside<T>(work: () => T): T {
    return runWith('transaction', undefined, work);
  }

  async run<T>(handler: () => T | PromiseLike<T>): Promise<T> {
    try {
      // A query builder that the handler returns runs only when it is awaited.
      const result = await runWith('transaction', this, async () => await handler());
      if (this.failure) throw this.failure;
      this.state = 'returned';
      return result;
    } catch (error) {
      this.state = 'failed';
      throw error;
    }
  }

  /** Keeps the transaction from committing, and returns the first reason for that. */
  fail(error: unknown): unknown {
    this.failure ??= error;
    return this.failure;
  }

  /** The error for a write on another connection. */
  refuseWrite(): unknown {
    if (this.state !== 'running') return handlerHasEnded();
    return this.fail(
      new ConfigurationError(
        'This write would not commit with the receipt. Use the transaction that the handler was given.',
      ),
    );
  }

  /** A statement of the transaction has failed. */
  noteError(error: unknown): void {
    if (!isAborted(error)) this.#lastError = error;
  }

  /** After a conflict that the handler swallowed, PostgreSQL says only that the transaction is aborted. */
  explain(error: unknown): unknown {
    return isAborted(error) && isConflict(this.#lastError) ? this.#lastError : error;
  }
}

export function handlerHasEnded(): ConfigurationError {
  return new ConfigurationError(
    "This query outlived the receipt's handler, so it cannot commit with the receipt. Await every query in the handler.",
  );
}

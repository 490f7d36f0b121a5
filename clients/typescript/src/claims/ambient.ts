import { AsyncLocalStorage } from 'node:async_hooks';
import { ConfigurationError } from '../values/errors.js';

/** The receipt's transaction in which the current code was started. */
export const ambientTransaction = new AsyncLocalStorage<{ state: string } | undefined>();

/** Database layers that can tell whether the current code runs in a transaction of the application's. */
export const ambientSources = new Set<WeakRef<{ isInTransaction(): boolean }>>();

export function refuseInTransaction(what: string): void {
  for (const source of ambientSources) if (!source.deref()) ambientSources.delete(source);
  const isInOwn = [...ambientSources].some((source) => source.deref()?.isInTransaction());
  if (isInOwn || ambientTransaction.getStore()?.state === 'running') {
    throw new ConfigurationError(`A rollback would not undo ${what}. Call it outside the transaction.`);
  }
}

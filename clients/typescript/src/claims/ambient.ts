import { AsyncLocalStorage } from 'node:async_hooks';

/** The receipt's transaction in which the current code was started. */
export const ambientTransaction = new AsyncLocalStorage<{ state: string } | undefined>();

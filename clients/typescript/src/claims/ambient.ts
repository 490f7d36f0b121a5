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

export interface RunningStep {
  /** The step is about to write in a transaction that began outside it. This may throw. */
  onOuterWrite(): void;
}

const ambientStep = new AsyncLocalStorage<{ step?: RunningStep }>();

/** The `once`, `resend` or `retry` step that started the current code, until its function ends. */
export function runningStep(): RunningStep | undefined {
  return ambientStep.getStore()?.step;
}

export function runAsStep(step: RunningStep, work: () => unknown): unknown {
  // Tracking slows every promise of the process, and only these database layers ask.
  if (ambientSources.size === 0) return work();
  const store: { step?: RunningStep } = { step };
  return ambientStep.run(store, async () => {
    try {
      return await work();
    } finally {
      store.step = undefined;
    }
  });
}

import { AsyncLocalStorage } from 'node:async_hooks';
import { ConfigurationError } from '../values/errors.js';

/** What the current code was started in. Work such as a timer keeps this after the step or transaction has ended. */
interface Ambient {
  /** A receipt's transaction. */
  transaction?: { state: string };
  /** A step of any kind, and the `Progress` of its request. */
  step?: { progress: object; name: string; isRunning: boolean };
  /** The function of a step outside the database. */
  effect?: { step?: RunningStep };
}

/** There is only one, because Node.js 20 copies each storage to every promise of the process. */
const storage = new AsyncLocalStorage<Ambient>();

export function ambient(): Ambient {
  return storage.getStore() ?? {};
}

export function runWith<Name extends keyof Ambient, T>(name: Name, value: Ambient[Name], work: () => T): T {
  const { transaction, step, effect } = ambient();
  const inner: Ambient = { transaction, step, effect };
  if (inner[name] === value) return work();
  inner[name] = value;
  return storage.run(inner, work);
}

/** Database layers that can tell whether the current code runs in a transaction of the application's. */
export const ambientSources = new Set<WeakRef<{ isInTransaction(): boolean }>>();

export function refuseInTransaction(what: string): void {
  for (const source of ambientSources) if (!source.deref()) ambientSources.delete(source);
  const isInOwn = [...ambientSources].some((source) => source.deref()?.isInTransaction());
  if (isInOwn || ambient().transaction?.state === 'running') {
    throw new ConfigurationError(`A rollback would not undo ${what}. Call it outside the transaction.`);
  }
}

export interface RunningStep {
  /** The step is about to write in a transaction that began outside it. This may throw. */
  onOuterWrite(): void;
}

/** The `once`, `resend` or `retry` step that started the current code, until its function ends. */
export function runningStep(): RunningStep | undefined {
  return ambient().effect?.step;
}

export function runAsStep(step: RunningStep, work: () => unknown): unknown {
  // Only these database layers ask.
  if (ambientSources.size === 0) return work();
  const store: { step?: RunningStep } = { step };
  return runWith('effect', store, async () => {
    try {
      return await work();
    } finally {
      store.step = undefined;
    }
  });
}

// What the running code was started in, and the guards against transactions around steps.
import { AsyncLocalStorage } from 'node:async_hooks';
import { shared } from '../values/copies.js';
import { ConfigurationError } from '../values/errors.js';

/** Work such as a timer keeps this after the step or transaction has ended. */
interface Ambient {
  /** A receipt's transaction. */
  transaction?: { state: string };
  /** An attempt of a durable function, and the step whose function is running. */
  call?: { attempt: object; lane?: object };
  /** The innermost `steps.map`. */
  batch?: object;
  /** The function of a step outside the database. */
  effect?: { step?: RunningStep };
}

/** The copies of this release share it, so that they see each other's calls. A release with other members needs another name. */
const storage = shared('ambient.0.7', () => new AsyncLocalStorage<Ambient>());

export function ambient(): Ambient {
  return storage.getStore() ?? {};
}

export function runWith<Name extends keyof Ambient, T>(name: Name, value: Ambient[Name], work: () => T): T {
  const { transaction, call, batch, effect } = ambient();
  const inner: Ambient = { transaction, call, batch, effect };
  if (inner[name] === value) return work();
  inner[name] = value;
  return storage.run(inner, work);
}

/** A database layer that watches the application's own transactions. */
interface Source {
  /** Whether the current code runs in one, as far as the layer can tell. */
  isInTransaction(): boolean;
}

export const ambientSources = shared('ambientSources.0.7', () => new Set<WeakRef<Source>>());

export function refuseInTransaction(what: string): void {
  let isInside = ambient().transaction?.state === 'running';
  for (const reference of ambientSources) {
    const source = reference.deref();
    if (!source) ambientSources.delete(reference);
    else isInside ||= source.isInTransaction();
  }
  if (isInside) throw new ConfigurationError(`A rollback would not undo ${what}. Call it outside the transaction.`);
}

export interface RunningStep {
  name: string;
}

/** The `once`, `resend` or `retry` step that started the current code, until its function ends. */
export function runningStep(): RunningStep | undefined {
  return ambient().effect?.step;
}

/** Call it before a write in a transaction that began in the step `startedIn`, or outside any step. */
export function refuseOuterWrite(startedIn: RunningStep | undefined): void {
  const step = runningStep();
  if (!step || step === startedIn) return;
  throw new ConfigurationError(
    `The step "${step.name}" writes in a transaction around it, so a rollback would lose the write for good. Use steps.transaction.`,
  );
}

const watching = shared('watchesSteps', () => ({ isOn: false }));

/** Turns `runningStep` on. Only some database layers ask. */
export function watchSteps(): void {
  watching.isOn = true;
}

export function runAsStep(name: string, work: () => unknown): unknown {
  if (!watching.isOn) return work();
  const store: { step?: RunningStep } = { step: { name } };
  return runWith('effect', store, async () => {
    try {
      return await work();
    } finally {
      store.step = undefined;
    }
  });
}

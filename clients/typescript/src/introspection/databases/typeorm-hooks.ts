// typeorm-transactional calls a function's hooks when it returns. In a receipt, that has only released a savepoint.
import type { EventEmitter } from 'node:events';
import { CommitUnknown, HookFailed } from '../../receipts/errors.js';
import { Scope } from '../../receipts/scope.js';
import { ConfigurationError } from '../../values/errors.js';

/** Where `addTransactionalDataSource` keeps a data source's name. */
const NAME = '@transactional/data-source';
const EVENTS = ['commit', 'rollback', 'end'];

type Listener = (error?: unknown) => unknown;

/** Returns a function that gives the hooks of the innermost `@Transactional()` around its caller. */
async function findHooks(dataSource: object): Promise<(() => EventEmitter | undefined) | undefined> {
  if (!(NAME in dataSource)) return () => undefined;
  try {
    // The cast hides the optional package from the compiler, but not from bundlers.
    const library = await import('typeorm-transactional/dist/common/index.js' as string);
    if (library.getDataSourceByName(dataSource[NAME]) !== dataSource) return undefined;
    return () => library.getHookInContext(library.getTransactionalContext());
  } catch {
    return undefined;
  }
}

/** Returns a function to call at the start of each savepoint, which postpones its hooks until `transaction` has ended. */
export async function postponeHooks(dataSource: object, scope: Scope, transaction: unknown): Promise<() => void> {
  const current = await findHooks(dataSource);
  const seen = new Set([current?.()]);
  return () => {
    if (!current) {
      const advice = 'Install version 0.6 where semel can import it, and bundle both or neither.';
      throw scope.fail(new ConfigurationError(`Receipts cannot reach the hooks of typeorm-transactional. ${advice}`));
    }
    const hooks = current();
    if (!hooks || seen.has(hooks)) return;
    seen.add(hooks);
    postpone(hooks, transaction);
  };
}

/** Takes the listeners as they are added, because the library calls them without `emit`. */
function postpone(hooks: EventEmitter, transaction: unknown): void {
  const taken = new Map<unknown, Listener[]>(EVENTS.map((event) => [event, hooks.listeners(event) as Listener[]]));
  const call = (event: string, error?: unknown): void => {
    for (const listener of [event, 'end'].flatMap((one) => taken.get(one) ?? []))
      Scope.outside(() => setImmediate(() => listener(error)));
  };
  hooks.removeAllListeners();
  hooks.once('rollback', (error) => call('rollback', error));
  hooks.once('commit', () =>
    Promise.resolve(transaction).then(
      () => call('commit'),
      (error) =>
        error instanceof HookFailed
          ? call('commit')
          : call('rollback', error instanceof CommitUnknown ? error.cause : error),
    ),
  );
  const take = (event: unknown, listener: Listener): EventEmitter => {
    taken.get(event)?.push(listener);
    return hooks;
  };
  Object.assign(hooks, { on: take, once: take });
}

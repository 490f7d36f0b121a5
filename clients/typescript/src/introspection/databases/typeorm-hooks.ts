// typeorm-transactional calls a function's hooks when it returns. In a receipt, that has only released a savepoint.
import type { EventEmitter } from 'node:events';
import { CommitUnknown, HookFailed } from '../../receipts/errors.js';
import { Scope } from '../../receipts/scope.js';
import { ConfigurationError } from '../../values/errors.js';

/** Where `addTransactionalDataSource` keeps a data source's name. */
const NAME = '@transactional/data-source';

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
      const advice = 'Install version 0.5 where semel can import it, and bundle both or neither.';
      throw scope.fail(new ConfigurationError(`Receipts cannot reach the hooks of typeorm-transactional. ${advice}`));
    }
    const hooks = current();
    if (!hooks || seen.has(hooks)) return;
    seen.add(hooks);
    const emit = hooks.emit.bind(hooks);
    hooks.emit = (event, ...args) => {
      if (event !== 'commit') return Scope.outside(() => emit(event, ...args));
      const [commit = [], rollback = [], end = []] = ['commit', 'rollback', 'end'].map((one) => hooks.listeners(one));
      hooks.removeAllListeners();
      const call = (listeners: typeof end, error?: unknown): void => {
        for (const listener of [...listeners, ...end]) Scope.outside(() => setImmediate(() => listener(error)));
      };
      Promise.resolve(transaction).then(
        () => call(commit),
        (error) =>
          error instanceof HookFailed
            ? call(commit)
            : call(rollback, error instanceof CommitUnknown ? error.cause : error),
      );
      return true;
    };
  };
}

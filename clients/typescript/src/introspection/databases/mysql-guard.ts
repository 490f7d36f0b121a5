// After some errors MySQL rolls the whole transaction back, and then commits each further statement by itself.
import { ER_LOCK_WAIT_TIMEOUT, errorNumber, isConflict, isStatementError, rolledBack } from '../../receipts/errors.js';

/** Sends a transaction's statements one at a time, and none after the server has rolled it back. */
export class RollbackGuard {
  /** The error with which the transaction ended. */
  failure: unknown;
  #queue: Promise<unknown> = Promise.resolve();

  constructor(private readonly isOpen: () => Promise<boolean>) {}

  send<T>(statement: () => Promise<T>): Promise<T> {
    return this.inTurn(async () => {
      if (this.failure) throw this.failure;
      try {
        return await statement();
      } catch (error) {
        await this.examine(error);
        throw error;
      }
    });
  }

  inTurn<T>(work: () => Promise<T>): Promise<T> {
    const result = this.#queue.then(work);
    this.#queue = result.catch(() => {});
    return result;
  }

  /** Asks the server, because what an error undoes depends on settings such as `innodb_rollback_on_timeout`. */
  async examine(error: unknown): Promise<void> {
    if (!isConflict(error) && (isStatementError(error) || (await this.isOpen().catch(() => false)))) return;
    // A time-out that cost the whole transaction is repeated like a deadlock. MySQL's JDBC driver gives it this state too.
    if (errorNumber(error) === ER_LOCK_WAIT_TIMEOUT) Object(error).sqlState = '40001';
    this.failure ??= error;
  }
}

/** The callback API of mysql2. Without a callback, `query` returns an emitter. */
export interface MysqlConnection {
  query(...args: unknown[]): { once(event: 'error', listener: (error: unknown) => void): unknown } | undefined;
}

const guarded = new WeakMap<MysqlConnection, RollbackGuard>();

/** Guards the open transaction of a connection, until its COMMIT or ROLLBACK. */
export function guardConnection(connection: MysqlConnection): { checkOpen(): Promise<void> } {
  const guard = guarded.get(connection) ?? install(connection);
  return { checkOpen: () => guard.inTurn(() => guard.examine(rolledBack())).then(() => guard.send(async () => {})) };
}

function install(connection: MysqlConnection): RollbackGuard {
  const { query } = connection;
  const call = (...args: unknown[]): Promise<unknown[]> =>
    new Promise((resolve, reject) => {
      query.call(connection, ...args, (error: unknown, ...answer: unknown[]) =>
        error ? reject(error) : resolve(answer),
      );
    });
  // Outside a transaction, a savepoint does not outlast its statement.
  const guard = new RollbackGuard(async () => {
    await call('SAVEPOINT semel_probe');
    await call('RELEASE SAVEPOINT semel_probe');
    return true;
  });

  async function end(args: unknown[], commits: boolean): Promise<unknown[]> {
    const { failure } = guard;
    guard.failure = undefined;
    guarded.delete(connection);
    connection.query = query;
    if (!commits || !failure) return call(...args);
    await call('ROLLBACK').catch(() => {});
    throw failure;
  }

  connection.query = (...args) => {
    const callback = args.at(-1);
    if (typeof callback !== 'function') {
      if (guard.failure) throw guard.failure;
      const stream = query.apply(connection, args);
      stream?.once('error', (error) => guard.inTurn(() => guard.examine(error)));
      return stream;
    }
    const statement = args.slice(0, -1);
    const ending = /^(COMMIT|ROLLBACK);?$/.exec(Object(args[0]).sql ?? args[0])?.[1];
    const sent = ending
      ? guard.inTurn(() => end(statement, ending === 'COMMIT'))
      : guard.send(() => call(...statement));
    sent.then(
      (answer) => callback(null, ...answer),
      (error) => callback(error),
    );
    return undefined;
  };
  guarded.set(connection, guard);
  return guard;
}

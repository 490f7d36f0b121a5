// Transactional receipts for any database library.
import type { Semel } from './client.js';
import type { Database as Driver } from './receipts/database.js';
import { commitError, isConflict, rolledBack } from './receipts/errors.js';
import type { ReceiptsOptions } from './receipts/receipts.js';
import { BaseReceipts } from './receipts/run.js';
import { handlerHasEnded, type Scope } from './receipts/scope.js';
import type { Dialect, NoteId, Query } from './receipts/table.js';
import { ConfigurationError } from './values/errors.js';

export type { CleanUpParams, ReceiptsOptions } from './receipts/receipts.js';

/** What `Receipts` needs from a database library. `Tx` is that library's transaction. */
export interface Database<Tx> {
  /** `mysql` is also for MariaDB. */
  dialect: 'postgres' | 'mysql';
  /** Calls `work` in a new transaction. It commits if `work` returns, and otherwise rolls back and rethrows. */
  transaction(work: (tx: Tx) => Promise<void>): PromiseLike<unknown>;
  /**
   * Runs one statement, given as for a tagged template. `rowCount` is the number of rows that it changed, which in MySQL
   * is `affectedRows`.
   */
  execute(
    tx: Tx,
    strings: TemplateStringsArray,
    values: (string | number | Buffer)[],
  ): PromiseLike<{ rows: readonly unknown[]; rowCount: number | null }>;
}

class AnyDatabase<Tx> implements Driver<Tx> {
  readonly dialect: Dialect;
  #isChecked = false;

  constructor(private readonly library: Database<Tx>) {
    if (!['postgres', 'mysql'].includes(library?.dialect) || !library.transaction || !library.execute) {
      throw new ConfigurationError("Pass an object with a dialect ('postgres' or 'mysql'), transaction and execute.");
    }
    this.dialect = library.dialect;
  }

  query(tx?: Tx): Query {
    return async (script, values) => {
      if (!tx) return this.#transaction((own) => this.query(own)(script, values));
      let answer: Awaited<ReturnType<Database<Tx>['execute']>> | undefined;
      for (const raw of script.split(';').map((statement) => statement.trim().split('?'))) {
        answer = await this.library.execute(tx, Object.assign([...raw], { raw }), values);
      }
      if (answer?.rowCount === undefined) throw new ConfigurationError('execute must return { rows, rowCount }.');
      return { rows: answer.rows as Record<string, unknown>[], count: Number(answer.rowCount) };
    };
  }

  async transaction<T>(work: (tx: Tx, noteId?: NoteId) => Promise<T>): Promise<T> {
    if (this.dialect === 'mysql') return this.#transaction(work);
    const { id, result } = await this.#transaction(async (tx) => {
      let id: string | undefined;
      const result = await work(tx, (known) => {
        id = known;
      });
      id ??= String((await this.query(tx)('SELECT txid_current()::text AS id', [])).rows[0]?.id);
      return { id, result };
    });
    // PostgreSQL answers the COMMIT of a failed transaction with ROLLBACK, which libraries take for a success.
    const status = await this.query()('SELECT txid_status(?::bigint) AS status', [id]).then(
      ({ rows }) => rows[0]?.status,
      () => 'unknown',
    );
    if (status === 'committed') return result;
    throw status === 'aborted' ? rolledBack() : commitError(`the transaction's status is ${status}`);
  }

  async confine<T>(tx: Tx, scope: Scope, handler: (tx: Tx) => T | PromiseLike<T>): Promise<T> {
    const savepoints: unknown[] = [];
    try {
      return await scope.run(() => handler(guarded(tx, scope, savepoints)));
    } catch (error) {
      // Their callbacks have transactions without a guard, so they must end before the rollback.
      await Promise.allSettled(savepoints);
      throw error;
    }
  }

  async #transaction<T>(work: (tx: Tx) => Promise<T>): Promise<T> {
    let done: { result: T } | undefined;
    try {
      await this.library.transaction(async (tx) => {
        // This fails unless `execute` works in a transaction.
        if (!this.#isChecked) await this.query(tx)('SAVEPOINT semel_probe; RELEASE SAVEPOINT semel_probe', []);
        this.#isChecked = true;
        done = { result: await work(tx) };
      });
    } catch (error) {
      // A library may wrap its driver's error.
      const cause: unknown = Object(error).cause ?? error;
      throw done ? commitError(cause) : isConflict(cause) ? cause : error;
    }
    if (!done) throw commitError('transaction must await its function, and rethrow its error');
    return done.result;
  }
}

/**
 * Makes `tx` unusable once its handler has failed. Drizzle, Kysely and postgres.js would still send the statements of
 * the slower half of a `Promise.all`, which then commit by themselves. Collects the promises of calls with a callback.
 */
function guarded<Tx>(tx: Tx, scope: Scope, savepoints: unknown[]): Tx {
  if (Object(tx) !== tx) return tx;
  function check(): void {
    if (scope.state === 'failed') throw handlerHasEnded();
  }
  function apply(method: (...args: unknown[]) => unknown, self: unknown, args: unknown[]): unknown {
    check();
    // A proxy has no private fields.
    const result = Reflect.apply(method, self === proxy ? tx : self, args);
    // A subclass of Promise may be a query that runs only when it is awaited.
    if (result?.constructor === Promise && args.some((arg) => typeof arg === 'function')) savepoints.push(result);
    return result;
  }
  function get(target: object, name: string | symbol): unknown {
    check();
    const value = Reflect.get(target, name);
    const isMethod = typeof value === 'function' && name !== 'constructor';
    // A proxy may not replace a frozen member.
    const isFrozen = Object.getOwnPropertyDescriptor(target, name)?.writable === false;
    return isMethod && !isFrozen ? new Proxy(value, { apply }) : value;
  }
  const proxy: object = new Proxy<object>(tx as object, { get, apply });
  return proxy as Tx;
}

/**
 * Exactly one effect for a transaction in PostgreSQL, MySQL or MariaDB, through any library. It cannot see the library's
 * statements, so write only through `tx`. That is a proxy, which throws once the handler has failed; a query that was
 * built before then is not stopped. After a `ROLLBACK` sent as SQL, or a deadlock that the handler catches in MySQL or
 * MariaDB, later writes commit alone. The key then has no result and never runs again, and a durable call is held.
 */
export class Receipts<Tx> extends BaseReceipts<Tx> {
  constructor(semel: Semel, database: Database<Tx>, options: ReceiptsOptions = {}) {
    super(semel, new AnyDatabase(database), options);
  }
}

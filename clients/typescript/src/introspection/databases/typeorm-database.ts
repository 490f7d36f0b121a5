import { ambientSources, type RunningStep, refuseOuterWrite, runningStep, watchSteps } from '../../durable/ambient.js';
import { type Database, numbered } from '../../receipts/database.js';
import { commitError, HookFailed } from '../../receipts/errors.js';
import { Scope } from '../../receipts/scope.js';
import { writes } from '../../receipts/statements.js';
import type { Dialect, Query } from '../../receipts/table.js';
import { binaryGuard } from '../../receipts/typeorm-binary.js';
import { ConfigurationError, messageOf } from '../../values/errors.js';
import { guardConnection, type MysqlConnection } from './mysql-guard.js';
import { type PgClient, watchOtherConnections } from './pg-watch.js';
import { postponeHooks } from './typeorm-hooks.js';
import { type QueryRunner, SharedTransaction } from './typeorm-transaction.js';

const DIALECTS: Record<string, Dialect> = { postgres: 'postgres', mysql: 'mysql', mariadb: 'mysql' };

/** The part of TypeORM's `DataSource` that is used. */
interface DataSource {
  options: { type: string; isolationLevel?: string };
  /** `master` is the pool of node-postgres. */
  driver: { master: object };
  /** Under typeorm-transactional, this is the manager of the caller's transaction. */
  manager: { queryRunner?: QueryRunner };
  subscribers: object[];
  hasMetadata(target: unknown): boolean;
  createQueryRunner(mode?: string): QueryRunner;
}

interface Hook {
  /** Creates a runner with a connection of its own. */
  createRunner(mode?: string): QueryRunner;
  transactions: WeakMap<Scope, SharedTransaction>;
  isInTransaction(): boolean;
}

const hooks = new WeakMap<DataSource, Hook>();

/** Every repository, manager and query builder gets its connection from `createQueryRunner`. */
function install(dataSource: DataSource, dialect: Dialect): Hook {
  const create = dataSource.createQueryRunner.bind(dataSource);
  const transactions = new WeakMap<Scope, SharedTransaction>();
  const guard = binaryGuard(() => Boolean(runningStep() || Scope.find(transactions)));
  function createRunner(mode?: string): QueryRunner {
    // `initialize` replaces the list.
    if (!dataSource.subscribers.includes(guard)) dataSource.subscribers.push(guard);
    const runner = create(mode);
    const query = runner.query.bind(runner);
    const start = runner.startTransaction.bind(runner);
    let startedIn: RunningStep | undefined;
    runner.startTransaction = (isolationLevel) => {
      if (!runner.isTransactionActive) startedIn = runningStep();
      return start(isolationLevel);
    };
    runner.query = async (sql, ...rest) => {
      const current = Scope.find(transactions);
      if (current && writes(sql, dialect)) throw current.scope.refuseWrite();
      if (runner.isTransactionActive && runningStep() && writes(sql, dialect)) refuseOuterWrite(startedIn);
      return query(sql, ...rest);
    };
    return runner;
  }
  dataSource.createQueryRunner = (mode) => {
    const current = Scope.find(transactions);
    return current?.scope.state === 'running' ? current.join(create('master')) : createRunner(mode);
  };
  const isInTransaction = (): boolean => dataSource.manager.queryRunner?.isTransactionActive === true;
  const hook = { createRunner, transactions, isInTransaction };
  ambientSources.add(new WeakRef(hook));
  watchSteps();
  hooks.set(dataSource, hook);
  return hook;
}

/** A transaction is an `EntityManager`. */
export class TypeOrmDatabase<Manager> implements Database<Manager> {
  readonly dialect: Dialect;
  readonly #dataSource: DataSource;
  readonly #hook: Hook;
  readonly #transactions = new WeakMap<QueryRunner, Promise<unknown>>();

  constructor(source: unknown) {
    const dataSource = source as DataSource;
    const dialect = DIALECTS[dataSource?.options?.type];
    if (!dialect || typeof dataSource.createQueryRunner !== 'function') {
      throw new ConfigurationError('Pass a TypeORM DataSource whose type is postgres, mysql or mariadb.');
    }
    this.dialect = dialect;
    this.#dataSource = dataSource;
    this.#hook = hooks.get(dataSource) ?? install(dataSource, dialect);
  }

  isEntity(value: object): boolean {
    return typeof value.constructor === 'function' && this.#dataSource.hasMetadata(value.constructor);
  }

  query(manager?: Manager): Query {
    return async (sql, values) => {
      const runner = manager ? runnerOf(manager) : this.#hook.createRunner('master');
      try {
        const answer = await runner.query(this.dialect === 'postgres' ? numbered(sql) : sql, values, true);
        return { rows: Object(answer).records, count: Object(answer).affected ?? 0 };
      } finally {
        if (!manager) await runner.release();
      }
    };
  }

  async transaction<T>(work: (manager: Manager) => Promise<T>): Promise<T> {
    const runner = this.#hook.createRunner('master');
    const transaction = this.#transact(runner, work);
    this.#transactions.set(runner, transaction);
    return transaction;
  }

  async #transact<T>(runner: QueryRunner, work: (manager: Manager) => Promise<T>): Promise<T> {
    try {
      // TypeORM 0.3 does not read this option itself.
      await runner.startTransaction(this.#dataSource.options.isolationLevel);
      if (this.dialect === 'mysql') guardConnection((await runner.connect()) as MysqlConnection);
      const result = await work(runner.manager as Manager);
      await commit(runner);
      return result;
    } catch (error) {
      // If a subscriber throws, TypeORM sends no ROLLBACK, and the pool would get an open transaction.
      await runner
        .rollbackTransaction()
        .catch(() => runner.query('ROLLBACK'))
        .catch(() => {});
      throw error;
    } finally {
      await runner.release();
    }
  }

  async confine<T>(manager: Manager, scope: Scope, handler: (manager: Manager) => T | PromiseLike<T>): Promise<T> {
    const { driver, options } = this.#dataSource;
    const root = runnerOf(manager);
    const onSavepoint = await postponeHooks(this.#dataSource, scope, this.#transactions.get(root));
    const transaction = new SharedTransaction(scope, root, this.dialect, options.isolationLevel, onSavepoint);
    this.#hook.transactions.set(scope, transaction);
    const connection = (await root.connect()) as PgClient;
    if (this.dialect === 'postgres') watchOtherConnections(scope, connection, driver.master);
    return keeping(connection, () =>
      scope.run(async () => {
        const runner = this.#dataSource.createQueryRunner();
        const result = await handler(runner.manager as Manager);
        await runner.release();
        transaction.checkIdle();
        return result;
      }),
    );
  }
}

/** `runner.connect()` gives a handler the driver's connection. Its `release` would lend the open transaction to another request. */
async function keeping<T>(connection: object, work: () => Promise<T>): Promise<T> {
  const { release } = connection as { release?: unknown };
  Object.assign(connection, { release() {} });
  try {
    return await work();
  } finally {
    Object.assign(connection, { release });
  }
}

function runnerOf(manager: unknown): QueryRunner {
  return Object(manager).queryRunner;
}

/** `commitTransaction` also calls the application's subscribers, before and after the COMMIT. */
async function commit(runner: QueryRunner): Promise<void> {
  const query = runner.query.bind(runner);
  let committed = false;
  let hasQueried = false;
  runner.query = async (sql, ...rest) => {
    hasQueried ||= sql !== 'COMMIT';
    if (sql !== 'COMMIT' || committed) return query(sql, ...rest);
    // If a subscriber has swallowed an error, PostgreSQL would answer the COMMIT with a silent ROLLBACK.
    if (hasQueried) await query('SELECT 1');
    await query(sql).catch((cause) => Promise.reject(commitError(cause)));
    committed = true;
    return undefined;
  };
  await runner.commitTransaction().catch((cause) => {
    throw committed ? new HookFailed(`A subscriber failed after the commit: ${messageOf(cause)}`, { cause }) : cause;
  });
  if (!committed) throw commitError('TypeORM has not sent it as expected');
}

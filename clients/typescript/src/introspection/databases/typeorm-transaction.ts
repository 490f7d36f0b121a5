// Lets every TypeORM query runner that a handler creates work in the receipt's transaction.

import { endedByHandler } from '../../receipts/errors.js';
import { handlerHasEnded, type Scope } from '../../receipts/scope.js';
import { beginsOrEnds, writes } from '../../receipts/statements.js';
import type { Dialect } from '../../receipts/table.js';
import { ConfigurationError } from '../../values/errors.js';

/** The part of TypeORM's `QueryRunner` that is used. */
export interface QueryRunner {
  manager: unknown;
  data: object;
  isTransactionActive: boolean;
  connect(): Promise<unknown>;
  release(): Promise<void>;
  query(sql: string, values?: unknown[], structured?: boolean): Promise<unknown>;
  startTransaction(isolationLevel?: string): Promise<void>;
  commitTransaction(): Promise<void>;
  rollbackTransaction(): Promise<void>;
}

/** A transaction that the handler has started. */
interface Savepoint {
  name: string;
  runner: QueryRunner;
  /** Whether a rollback would also undo another runner's work. */
  shared: boolean;
}

export class SharedTransaction {
  readonly #unreleased = new Set<QueryRunner>();
  readonly #savepoints: Savepoint[] = [];
  #savepointCount = 0;
  #queriesRunning = 0;

  constructor(
    readonly scope: Scope,
    private readonly root: QueryRunner,
    private readonly dialect: Dialect,
    private readonly isolationLevel: string | undefined,
    private readonly onSavepoint: () => void,
  ) {}

  /** Makes a new runner use the transaction's connection, and savepoints for transactions of its own. */
  join(runner: QueryRunner): QueryRunner {
    const query = runner.query.bind(runner);
    const release = runner.release.bind(runner);
    this.#unreleased.add(runner);
    return Object.assign(runner, {
      // Subscribers leave data here for the commit, which is the root's.
      data: this.root.data,
      isTransactionActive: true,
      connect: async () => {
        if (this.scope.state !== 'running') throw handlerHasEnded();
        return this.root.connect();
      },
      release: () => {
        this.#unreleased.delete(runner);
        return release();
      },
      query: (sql, ...rest) => this.#send(runner, sql, () => query(sql, ...rest)),
      startTransaction: (isolationLevel) => this.#start(runner, isolationLevel),
      commitTransaction: () => this.#end(runner, 'commit'),
      rollbackTransaction: () => this.#end(runner, 'rollback'),
    } satisfies Partial<QueryRunner>);
  }

  /** Throws if a commit now could keep half of an operation. */
  checkIdle(): void {
    if (this.#unreleased.size + this.#savepoints.length + this.#queriesRunning === 0) return;
    throw this.scope.fail(
      new ConfigurationError(
        'The handler returned while TypeORM was still working. Await every query and transaction, and release every query runner.',
      ),
    );
  }

  async #send(runner: QueryRunner, sql: string, send: () => Promise<unknown>): Promise<unknown> {
    if (this.scope.state !== 'running') throw handlerHasEnded();
    if (beginsOrEnds(sql, this.dialect)) this.scope.fail(endedByHandler());
    if (this.scope.failure) throw this.scope.failure;
    if (this.#savepoints.length > 0 && writes(sql, this.dialect)) this.#share(runner);
    this.#queriesRunning++;
    try {
      return await send();
    } catch (error) {
      this.scope.noteError(error);
      throw error;
    } finally {
      this.#queriesRunning--;
    }
  }

  #share(user: QueryRunner): void {
    for (const savepoint of this.#savepoints) savepoint.shared ||= savepoint.runner !== user;
  }

  async #start(runner: QueryRunner, isolationLevel: string | undefined): Promise<void> {
    if (isolationLevel && isolationLevel !== this.isolationLevel) {
      throw this.scope.fail(
        new ConfigurationError(
          `A transaction inside a receipt cannot change to ${isolationLevel}. Set isolationLevel on the DataSource, or lock the rows.`,
        ),
      );
    }
    this.onSavepoint();
    this.#share(runner);
    const name = `semel_${++this.#savepointCount}`;
    this.#savepoints.push({ name, runner, shared: false });
    await runner.query(`SAVEPOINT ${name}`);
  }

  async #end(runner: QueryRunner, how: 'commit' | 'rollback'): Promise<void> {
    const at = this.#savepoints.findLastIndex((savepoint) => savepoint.runner === runner);
    const savepoint = this.#savepoints[at];
    if (!savepoint) throw this.scope.fail(endedByHandler());
    if (how === 'commit') {
      // A release would also destroy the later savepoints of other runners.
      if (at === this.#savepoints.length - 1) await runner.query(`RELEASE SAVEPOINT ${savepoint.name}`);
      this.#savepoints.splice(this.#savepoints.indexOf(savepoint), 1);
      return;
    }
    this.#savepoints.splice(at, 1);
    if (savepoint.shared) {
      throw this.scope.fail(
        new ConfigurationError(
          'Rolling back this nested transaction would also undo other writes. Run nested transactions one at a time, and write only through their manager.',
        ),
      );
    }
    // TypeORM ignores a rollback that fails.
    await runner.query(`ROLLBACK TO SAVEPOINT ${savepoint.name}`).catch((error) => {
      throw this.scope.fail(error);
    });
  }
}

// Transactional receipts for node-postgres.
import type { Pool, PoolClient } from 'pg';
import type { Semel } from './client.js';
import { type PgClient, rejectQuery, statementOf, watchOtherConnections } from './introspection/databases/pg-watch.js';
import { type Database, numbered } from './receipts/database.js';
import { CommitUnknown, commitError, endedByHandler, rolledBack } from './receipts/errors.js';
import type { ReceiptsOptions } from './receipts/receipts.js';
import { BaseReceipts } from './receipts/run.js';
import { handlerHasEnded, type Scope } from './receipts/scope.js';
import { beginsOrEnds } from './receipts/statements.js';
import type { Query } from './receipts/table.js';

export type { CleanUpParams, ReceiptsOptions } from './receipts/receipts.js';

class PgDatabase implements Database<PoolClient> {
  readonly dialect = 'postgres';

  constructor(private readonly pool: Pool) {}

  query(tx: PoolClient | Pool = this.pool): Query {
    return async (sql, values) => {
      const { rows, rowCount } = await tx.query(numbered(sql), values);
      return { rows, count: rowCount ?? 0 };
    };
  }

  async transaction<T>(work: (tx: PoolClient) => Promise<T>): Promise<T> {
    const tx = await this.pool.connect();
    let broken = false;
    const onError = (): void => {
      broken = true;
    };
    // Without a listener, a connection that drops between two queries would crash the process.
    tx.on('error', onError);
    try {
      await tx.query('BEGIN');
      const result = await work(tx);
      const { command } = await tx.query('COMMIT').catch((cause) => Promise.reject(commitError(cause)));
      if (command !== 'COMMIT') throw rolledBack();
      return result;
    } catch (error) {
      if (error instanceof CommitUnknown) broken = true;
      else await tx.query('ROLLBACK').catch(onError);
      throw error;
    } finally {
      tx.release(broken);
      tx.off('error', onError);
    }
  }

  confine<T>(tx: PoolClient, scope: Scope, handler: (tx: PoolClient) => T | PromiseLike<T>): Promise<T> {
    watchOtherConnections(scope, tx as PgClient, this.pool);
    const { query } = tx;
    function checked(...args: unknown[]): unknown {
      // The connection is back in the pool, where this statement would commit by itself or with somebody else's.
      if (scope.state !== 'running') return rejectQuery(args, handlerHasEnded());
      if (beginsOrEnds(statementOf(args), 'postgres')) {
        return rejectQuery(args, scope.fail(endedByHandler()));
      }
      const answer: unknown = Reflect.apply(query, tx, args);
      if (!(answer instanceof Promise)) return answer;
      return answer.catch((error) => {
        scope.noteError(error);
        throw error;
      });
    }
    // A query builder releases the client that it was given. The pool would lend this open transaction to another request.
    const get = (_: PoolClient, name: string | symbol) =>
      name === 'query' ? checked : name === 'release' ? () => {} : Reflect.get(tx, name);
    return scope.run(() => handler(new Proxy(tx, { get })));
  }
}

/**
 * Exactly one effect for operations whose whole effect is one PostgreSQL transaction.
 *
 * `BEGIN`, `COMMIT` and `ROLLBACK` on `tx` are rejected, as is any query after the handler has ended. `tx.release()`
 * does nothing. To replay a business refusal, return it, after rolling back to a savepoint of your own. A write on
 * another connection is refused, if it goes to the same database through the same copy of `pg`. To see it, the SDK wraps
 * `Client.query` and `Pool.connect`.
 */
export class Receipts extends BaseReceipts<PoolClient> {
  constructor(semel: Semel, pool: Pool, options: ReceiptsOptions = {}) {
    super(semel, new PgDatabase(pool), options);
  }
}

// Transactional receipts for node-postgres.
import type { Pool, PoolClient } from 'pg';
import type { Semel } from './claims/client.js';
import {
  CommitUnknown,
  commitError,
  type Database,
  endedByHandler,
  postgresSettings,
  rolledBack,
} from './receipts/database.js';
import { BaseReceipts, type ReceiptsOptions } from './receipts/receipts.js';
import { beginsOrEnds } from './receipts/statements.js';
import type { Query } from './receipts/table.js';

export type { CleanUpParams, ReceiptsOptions } from './receipts/receipts.js';

class PgDatabase implements Database<PoolClient> {
  readonly dialect = 'postgres';

  constructor(
    private readonly pool: Pool,
    private readonly settings: string,
  ) {}

  query(tx: PoolClient | Pool = this.pool): Query {
    return async (sql, values) => {
      let position = 0;
      const { rows, rowCount } = await tx.query(
        sql.replaceAll('?', () => `$${++position}`),
        values,
      );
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
      await tx.query(`BEGIN; ${this.settings}`);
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

  async confine<T>(tx: PoolClient, handler: (tx: PoolClient) => T | PromiseLike<T>): Promise<T> {
    const { query } = tx;
    let running = true;
    let refusal: Error | undefined;
    function checked(...args: unknown[]): unknown {
      if (!running || !beginsOrEnds(String(Object(args[0]).text ?? args[0]), 'postgres'))
        return Reflect.apply(query, tx, args);
      refusal = endedByHandler();
      const callback = args.at(-1);
      return typeof callback === 'function' ? process.nextTick(callback, refusal) : Promise.reject(refusal);
    }
    try {
      const result = await handler(
        new Proxy(tx, { get: (_, name) => (name === 'query' ? checked : Reflect.get(tx, name)) }),
      );
      // A handler that swallowed the error may believe that it has rolled something back.
      if (refusal) throw refusal;
      return result;
    } finally {
      running = false;
    }
  }
}

/** Exactly one effect for operations whose whole effect is one PostgreSQL transaction. */
export class Receipts extends BaseReceipts<PoolClient> {
  constructor(semel: Semel, pool: Pool, options: ReceiptsOptions = {}) {
    super(semel, new PgDatabase(pool, postgresSettings(options)), options);
  }
}

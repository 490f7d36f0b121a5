import type { Knex } from 'knex';
import { type RunningStep, refuseOuterWrite, runningStep, watchSteps } from '../../durable/ambient.js';
import type { Database } from '../../receipts/database.js';
import { commitError, endedByHandler, rolledBack, unknownInternals } from '../../receipts/errors.js';
import { Scope } from '../../receipts/scope.js';
import { beginsOrEnds, writes } from '../../receipts/statements.js';
import type { Dialect, Query } from '../../receipts/table.js';
import { ConfigurationError } from '../../values/errors.js';
import { guardConnection } from './mysql-guard.js';
import { watchOtherConnections } from './pg-watch.js';

const DIALECTS: Record<string, Dialect> = { postgresql: 'postgres', mysql: 'mysql' };

/** The part of Knex's `query` event that is used. Its own BEGIN, COMMIT and savepoints have no `method`. */
interface Statement {
  __knexUid: string;
  sql: string;
  method?: string;
}

const transactions = new WeakMap<Scope, { scope: Scope; connection: string; dialect: Dialect }>();

/** Knex emits `query` before it sends the statement, so throwing refuses it. */
function checkStatement({ __knexUid, sql, method }: Statement): void {
  const current = Scope.find(transactions);
  if (!current) return;
  const { scope, connection, dialect } = current;
  if (scope.state === 'failed') {
    if (writes(sql, dialect)) throw scope.refuseWrite();
    return;
  }
  if (__knexUid !== connection) {
    if (!writes(sql, dialect)) return;
    scope.refuseWrite();
  } else if (beginsOrEnds(sql, dialect)) {
    // Knex would return the connection to the pool with its transaction open.
    if (!method && /^(COMMIT;|ROLLBACK)$/.test(sql)) return;
    scope.fail(endedByHandler());
  }
  if (scope.failure) throw scope.failure;
}

/** A listener that refuses a step's write in a transaction that began outside the step. */
function watchOuterWrites(dialect: Dialect): (statement: Statement) => void {
  /** For each connection with an open transaction, the step that began it. */
  const open = new Map<string, RunningStep | undefined>();
  return ({ __knexUid, sql, method }) => {
    if (!method && /^(BEGIN|START TRANSACTION)\b/.test(sql)) open.set(__knexUid, runningStep());
    else if (!method && /^(COMMIT|ROLLBACK);?$/.test(sql)) open.delete(__knexUid);
    else if (open.has(__knexUid) && runningStep() && writes(sql, dialect)) refuseOuterWrite(open.get(__knexUid));
  };
}

function noteError(error: unknown, { __knexUid }: Statement): void {
  const current = Scope.find(transactions);
  if (current?.connection === __knexUid) current.scope.noteError(error);
}

const watched = new WeakSet<Knex.Transaction>();

/**
 * Fails the COMMIT of a transaction that the database has rolled back, which Knex would take for a success. That happens
 * after any swallowed error in PostgreSQL, and after some in MySQL, where the statements up to the COMMIT fail too.
 */
export async function rejectSilentRollback(root: Knex.Transaction): Promise<void> {
  if (watched.has(root)) return;
  watched.add(root);
  const { client } = root;
  if (client.dialect === 'mysql') {
    const connection = await client.acquireConnection();
    // Once the transaction has ended, the connection may be somebody else's.
    if (!root.isCompleted()) await guardConnection(connection).checkOpen();
    return;
  }
  const { query } = client;
  client.query = async (connection: unknown, statement: unknown): Promise<unknown> => {
    const answer = await query.call(client, connection, statement);
    if (statement === 'COMMIT;') checkCommitted(answer);
    return answer;
  };
}

function checkCommitted(answer: unknown): void {
  const command = Object(answer).response?.command;
  if (command !== 'COMMIT') throw command === 'ROLLBACK' ? rolledBack() : commitError(unknownInternals('Knex'));
}

export class KnexDatabase implements Database<Knex.Transaction> {
  readonly dialect: Dialect;
  readonly #knex: Knex;

  constructor(knex: Knex) {
    const dialect = DIALECTS[knex?.client?.dialect];
    if (!dialect) throw new ConfigurationError('Pass a Knex instance whose client is pg or mysql2.');
    if (knex.isTransaction)
      throw new ConfigurationError('Pass the Knex instance. Join a transaction with receipts.transacting(trx).');
    this.dialect = dialect;
    this.#knex = knex;
    if (knex.client.listeners('query').includes(checkStatement)) return;
    knex.client.on('query', checkStatement).on('query', watchOuterWrites(dialect)).on('query-error', noteError);
    watchSteps();
  }

  query(trx: Knex = this.#knex): Query {
    return async (sql, values) => {
      // The runner would pass the result through the application's postProcessResponse.
      const connection = await trx.client.acquireConnection();
      try {
        const { response } = await trx.client.query(connection, { sql, bindings: values, method: 'raw' });
        return this.dialect === 'mysql'
          ? { rows: response[0], count: response[0].affectedRows }
          : { rows: response.rows, count: response.rowCount };
      } finally {
        await trx.client.releaseConnection(connection);
      }
    };
  }

  async transaction<T>(work: (trx: Knex.Transaction) => Promise<T>): Promise<T> {
    const trx = await this.#knex.transaction();
    let result: T;
    try {
      if (this.dialect === 'mysql') guardConnection(await trx.client.acquireConnection());
      result = await work(trx);
    } catch (error) {
      await trx.rollback(error);
      throw error;
    }
    const answer: unknown = await trx.commit();
    await trx.executionPromise.catch((cause) => Promise.reject(commitError(cause)));
    if (this.dialect === 'postgres') checkCommitted(answer);
    return result;
  }

  async confine<T>(
    trx: Knex.Transaction,
    scope: Scope,
    handler: (trx: Knex.Transaction) => T | PromiseLike<T>,
  ): Promise<T> {
    const connection = await trx.client.acquireConnection();
    if (!connection.__knexUid) throw unknownInternals('Knex');
    transactions.set(scope, { scope, connection: connection.__knexUid, dialect: this.dialect });
    if (this.dialect === 'postgres') {
      watchOtherConnections(scope, connection, trx.client.driver.Pool?.prototype ?? {});
    }
    const { commit, rollback } = trx;
    trx.commit = trx.rollback = () => {
      throw scope.fail(endedByHandler());
    };
    try {
      return await scope.run(() => handler(trx));
    } finally {
      Object.assign(trx, { commit, rollback });
    }
  }
}

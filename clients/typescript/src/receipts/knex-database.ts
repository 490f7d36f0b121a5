import { AsyncLocalStorage } from 'node:async_hooks';
import type { Knex } from 'knex';
import { ConfigurationError } from '../values/errors.js';
import {
  commitError,
  type Database,
  endedByHandler,
  isConflict,
  postgresSettings,
  rolledBack,
  type Timeouts,
} from './database.js';
import { beginsOrEnds, writes } from './statements.js';
import type { Dialect, Query } from './table.js';

const DIALECTS: Record<string, Dialect> = { postgresql: 'postgres', mysql: 'mysql' };

/** The part of Knex's `query` event that is used. Its own BEGIN, COMMIT and savepoints have no `method`. */
interface Statement {
  __knexUid: string;
  sql: string;
  method?: string;
}

/** One run of a handler. */
interface Scope {
  connection: string;
  dialect: Dialect;
  running: boolean;
  /** Why the transaction must not commit, even if the handler swallows the error. */
  failure?: unknown;
}

const scopes = new AsyncLocalStorage<Scope>();

/** Knex emits `query` before it sends the statement, so throwing refuses it. */
function checkStatement({ __knexUid, sql, method }: Statement): void {
  const scope = scopes.getStore();
  if (!scope?.running) return;
  if (__knexUid !== scope.connection) {
    if (!writes(sql, scope.dialect)) return;
    scope.failure ??= new ConfigurationError(
      'This write would not commit with the receipt. Use the transaction that the handler was given.',
    );
  } else if (beginsOrEnds(sql, scope.dialect)) {
    // Knex would return the connection to the pool with its transaction open.
    if (!method && /^(COMMIT;|ROLLBACK)$/.test(sql)) return;
    scope.failure ??= endedByHandler();
  }
  if (scope.failure) throw scope.failure;
}

/** After a deadlock MySQL has no open transaction, and would commit each further statement by itself. */
function noteError(error: unknown, { __knexUid }: Statement): void {
  const scope = scopes.getStore();
  if (scope?.dialect === 'mysql' && __knexUid === scope.connection && isConflict(error)) scope.failure ??= error;
}

const watched = new WeakSet<Knex.Transaction>();

/**
 * Fails the COMMIT of a transaction that the database has rolled back, which Knex would take for a success. That happens
 * after any swallowed error in PostgreSQL, and after a swallowed deadlock in MySQL.
 */
export function rejectSilentRollback(root: Knex.Transaction): void {
  if (watched.has(root)) return;
  watched.add(root);
  const { client } = root;
  const { query } = client;
  let conflict: unknown;
  client.on('query-error', (error: unknown) => {
    if (client.dialect === 'mysql' && isConflict(error)) conflict ??= error;
  });
  client.query = async (connection: unknown, statement: unknown): Promise<unknown> => {
    const answer = await query.call(client, connection, statement);
    if (statement === 'COMMIT;' && (conflict || wasRolledBack(answer))) throw conflict ?? rolledBack();
    return answer;
  };
}

function wasRolledBack(commitAnswer: unknown): boolean {
  return Object(commitAnswer).response?.command === 'ROLLBACK';
}

export class KnexDatabase implements Database<Knex.Transaction> {
  readonly dialect: Dialect;
  readonly #knex: Knex;
  readonly #settings: string;

  constructor(knex: Knex, timeouts: Timeouts) {
    const dialect = DIALECTS[knex?.client?.dialect];
    if (!dialect) throw new ConfigurationError('Pass a Knex instance whose client is pg or mysql2.');
    if (knex.isTransaction)
      throw new ConfigurationError('Pass the Knex instance. Join a transaction with receipts.transacting(trx).');
    this.dialect = dialect;
    this.#knex = knex;
    this.#settings = postgresSettings(timeouts);
    if (!knex.client.listeners('query').includes(checkStatement))
      knex.client.on('query', checkStatement).on('query-error', noteError);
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
      if (this.dialect === 'postgres') await this.query(trx)(this.#settings, []);
      result = await work(trx);
    } catch (error) {
      await trx.rollback(error);
      throw error;
    }
    const answer: unknown = await trx.commit();
    await trx.executionPromise.catch((cause) => Promise.reject(commitError(cause)));
    if (wasRolledBack(answer)) throw rolledBack();
    return result;
  }

  async confine<T>(trx: Knex.Transaction, handler: (trx: Knex.Transaction) => T | PromiseLike<T>): Promise<T> {
    const scope: Scope = {
      connection: (await trx.client.acquireConnection()).__knexUid,
      dialect: this.dialect,
      running: true,
    };
    const { commit, rollback } = trx;
    trx.commit = trx.rollback = () => {
      scope.failure ??= endedByHandler();
      throw scope.failure;
    };
    try {
      // A query builder that the handler returns runs only when it is awaited.
      const result = await scopes.run(scope, async () => await handler(trx));
      if (scope.failure) throw scope.failure;
      return result;
    } finally {
      scope.running = false;
      Object.assign(trx, { commit, rollback });
    }
  }
}

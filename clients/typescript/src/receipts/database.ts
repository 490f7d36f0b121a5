// What receipts need from a database library.
import { ConfigurationError, hasCode, messageOf, SemelError } from '../values/errors.js';
import { checkRange } from '../values/limits.js';
import type { Dialect, Query } from './table.js';

/** SQLSTATEs with which a COMMIT has certainly failed: a conflict, or a deferred constraint or trigger. */
const ROLLED_BACK = /^(40001|40P01|23...|P0001)$/;
/** MariaDB's serialization failure has no SQLSTATE of its own. */
const ER_CHECKREAD = 1020;

export interface Timeouts {
  /** PostgreSQL's `lock_timeout` in each transaction that `Receipts` opens. Defaults to 5 seconds. */
  lockTimeoutMs?: number;
  /** Its `idle_in_transaction_session_timeout`, which frees the row of a paused owner. Defaults to 30 seconds. */
  idleTimeoutMs?: number;
}

export interface Database<Tx> {
  readonly dialect: Dialect;
  /** Queries in a transaction, or without one. */
  query(tx?: Tx): Query;
  /** Any error other than `CommitUnknown` means that the transaction did not commit and never will. */
  transaction<T>(work: (tx: Tx) => Promise<T>): Promise<T>;
  /** Runs a handler, and refuses its statements that would not commit together with the receipt. */
  confine<T>(tx: Tx, handler: (tx: Tx) => T | PromiseLike<T>): Promise<T>;
}

export class CommitUnknown extends Error {}

function sqlState(error: unknown): string {
  return String(Object(error).sqlState ?? Object(error).code);
}

/** A serialization failure or a deadlock. MySQL has then rolled the whole transaction back. */
export function isConflict(error: unknown): boolean {
  return /^40(001|P01)$/.test(sqlState(error)) || Object(error).errno === ER_CHECKREAD;
}

export function commitError(cause: unknown): unknown {
  if (ROLLED_BACK.test(sqlState(cause)) || hasCode(cause, 'rolled_back')) return cause;
  return new CommitUnknown(`the result of COMMIT is unknown: ${messageOf(cause)}`, { cause });
}

/** PostgreSQL answers the COMMIT of a failed transaction with ROLLBACK, and no error. */
export function rolledBack(): SemelError {
  return new SemelError(
    'rolled_back',
    'A query failed, so the transaction was rolled back. Await every query, and use a savepoint for one that may fail.',
    { effect: 'none' },
  );
}

export function endedByHandler(): ConfigurationError {
  return new ConfigurationError(
    'The handler must not begin or end a transaction. Return to commit, throw to roll back, or use a savepoint.',
  );
}

export function postgresSettings({ lockTimeoutMs = 5000, idleTimeoutMs = 30_000 }: Timeouts): string {
  checkRange({ lockTimeoutMs, idleTimeoutMs });
  return `SET LOCAL lock_timeout = ${lockTimeoutMs};
    SET LOCAL idle_in_transaction_session_timeout = ${idleTimeoutMs};
    SELECT set_config('synchronous_commit', 'on', true) WHERE current_setting('synchronous_commit') = 'off'`;
}

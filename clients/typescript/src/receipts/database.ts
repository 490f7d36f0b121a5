// What receipts need from a database library.
import { checkRange } from '../values/limits.js';
import type { Scope } from './scope.js';
import type { Dialect, Query } from './table.js';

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
  /** Runs a handler in `scope`. Its statements join the transaction, or are refused if they would not commit with it. */
  confine<T>(tx: Tx, scope: Scope, handler: (tx: Tx) => T | PromiseLike<T>): Promise<T>;
  isEntity?(value: object): boolean;
}

/** Replaces `?` with PostgreSQL's placeholders. */
export function numbered(sql: string): string {
  let position = 0;
  return sql.replaceAll('?', () => `$${++position}`);
}

export function postgresSettings({ lockTimeoutMs = 5000, idleTimeoutMs = 30_000 }: Timeouts): string {
  checkRange({ lockTimeoutMs, idleTimeoutMs });
  return `SET LOCAL lock_timeout = ${lockTimeoutMs};
    SET LOCAL idle_in_transaction_session_timeout = ${idleTimeoutMs};
    SELECT set_config('synchronous_commit', 'on', true) WHERE current_setting('synchronous_commit') = 'off'`;
}

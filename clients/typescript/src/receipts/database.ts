// What receipts need from a database library.
import { checkRange } from '../values/limits.js';
import type { Scope } from './scope.js';
import type { Dialect, NoteId, Query } from './table.js';

export interface Timeouts {
  /** PostgreSQL's `lock_timeout` in each transaction that `Receipts` opens. Defaults to your setting, or else 5 seconds. */
  lockTimeoutMs?: number;
  /** Its `idle_in_transaction_session_timeout`, which frees the row of a paused owner. Defaults to your setting, or else 30 seconds. */
  idleTimeoutMs?: number;
}

export interface Database<Tx> {
  readonly dialect: Dialect;
  /** Queries in a transaction, or without one. */
  query(tx?: Tx): Query;
  /**
   * Any error other than `CommitUnknown` means that the transaction did not commit and never will. A layer that needs
   * PostgreSQL's transaction id passes `noteId`. If `work` calls it, the layer need not ask for the id itself.
   */
  transaction<T>(work: (tx: Tx, noteId?: NoteId) => Promise<T>): Promise<T>;
  /** Runs a handler in `scope`. Its statements join the transaction, or are refused if they would not commit with it. */
  confine<T>(tx: Tx, scope: Scope, handler: (tx: Tx) => T | PromiseLike<T>): Promise<T>;
  isEntity?(value: object): boolean;
}

/** Replaces `?` with PostgreSQL's placeholders. */
export function numbered(sql: string): string {
  let position = 0;
  return sql.replaceAll('?', () => `$${++position}`);
}

/** An aggregate, so that a statement which selects from it applies the settings before it waits for a row. */
export function postgresSettings({ lockTimeoutMs, idleTimeoutMs }: Timeouts): string {
  checkRange({ lockTimeoutMs, idleTimeoutMs });
  const replace = (name: string, unset: string, value: string | number): string =>
    `CASE current_setting('${name}') WHEN '${unset}' THEN set_config('${name}', '${value}', true) END`;
  const timeout = (name: string, ms: number | undefined, defaultMs: number): string =>
    ms === undefined ? replace(name, '0', defaultMs) : `set_config('${name}', '${ms}', true)`;
  return `SELECT count(concat(${replace('synchronous_commit', 'off', 'on')}, ${timeout('lock_timeout', lockTimeoutMs, 5000)},
    ${timeout('idle_in_transaction_session_timeout', idleTimeoutMs, 30_000)}))`;
}

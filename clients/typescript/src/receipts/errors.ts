// What the errors of database libraries say about a transaction.
import { ConfigurationError, hasCode, messageOf, SemelError } from '../values/errors.js';

/** SQLSTATEs with which a COMMIT has certainly failed: a conflict, or a deferred constraint or trigger. */
const ROLLED_BACK = /^(40001|40P01|23...|P0001)$/;
/** MariaDB's serialization failure has no SQLSTATE of its own. */
const ER_CHECKREAD = 1020;
export const ER_LOCK_WAIT_TIMEOUT = 1205;
const ER_LOCK_DEADLOCK = 1213;
const CAUSES_MAX = 8;
const MUST_NOT_END =
  'The handler must not begin or end a transaction. Return to commit, throw to roll back, or use a savepoint.';

export class CommitUnknown extends Error {}
/** The transaction has committed, and then a hook of the application's has thrown `cause`. */
export class HookFailed extends CommitUnknown {}

/** The transaction was rolled back where no guard saw it, so each later statement has committed by itself. */
export class LeftTransaction extends ConfigurationError {
  constructor(cause?: unknown) {
    super(MUST_NOT_END, { cause });
  }
}

/** Prisma keeps the database's code in its driver adapter's error: an SQLSTATE, or MySQL's number. */
function adapterCode(error: unknown): string | undefined {
  return Object(Object(error).meta?.driverAdapterError ?? error).cause?.originalCode;
}

function sqlState(error: unknown): string {
  return String(Object(error).sqlState ?? adapterCode(error) ?? Object(error).code);
}

/** MySQL's error number, or NaN. */
export function errorNumber(error: unknown): number {
  return Number(Object(error).errno ?? adapterCode(error));
}

/** A serialization failure or a deadlock. MySQL has then rolled the whole transaction back. */
export function isConflict(error: unknown): boolean {
  return /^40(001|P01)$/.test(sqlState(error)) || [ER_CHECKREAD, ER_LOCK_DEADLOCK].includes(errorNumber(error));
}

/** Whether the server may have rolled back by itself with this error, which a library or the handler may have wrapped. */
export function isServerRollback(error: unknown, depth = CAUSES_MAX): boolean {
  if (!error || depth === 0) return false;
  return (
    isConflict(error) || errorNumber(error) === ER_LOCK_WAIT_TIMEOUT || isServerRollback(Object(error).cause, depth - 1)
  );
}

/** Bad data, a violated constraint or bad syntax. MySQL undoes only the statement. */
export function isStatementError(error: unknown): boolean {
  return /^(22|23|42)...$/.test(sqlState(error));
}

/** PostgreSQL's answer to every statement after one that failed. */
export function isAborted(error: unknown): boolean {
  return sqlState(error) === '25P02';
}

export function commitError(cause: unknown): unknown {
  if (ROLLED_BACK.test(sqlState(cause)) || isConflict(cause) || hasCode(cause, 'rolled_back')) return cause;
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

/** A library does not work as src/introspection assumes, so a guard would be off. */
export function unknownInternals(library: string): ConfigurationError {
  return new ConfigurationError(
    `Receipts cannot guard this version of ${library}. Use a tested one, or semel/database.`,
  );
}

export function endedByHandler(): ConfigurationError {
  return new ConfigurationError(MUST_NOT_END);
}

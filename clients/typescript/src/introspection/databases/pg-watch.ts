// Sees a handler's writes on other node-postgres connections, whichever pool or ORM they belong to.
// node-postgres has no hook for that, so this wraps two methods of its classes, as tracing libraries do.
import { unknownInternals } from '../../receipts/errors.js';
import { Scope } from '../../receipts/scope.js';
import { writes } from '../../receipts/statements.js';

type Method = (this: PgClient, ...args: unknown[]) => unknown;

export interface PgClient {
  database?: string;
}

const transactions = new WeakMap<Scope, { scope: Scope; client: PgClient }>();
const wrapped = new WeakSet<object>();

/** Refuses the scope's writes to the database of `client` on any other connection. */
export function watchOtherConnections(scope: Scope, client: PgClient, pool: object): void {
  transactions.set(scope, { scope, client });
  if (!wrap(client, 'query', checkingWrites)) throw unknownInternals('pg');
  wrap(pool, 'connect', keepingScope);
}

/** The text of a call of `query`. */
export function statementOf([statement]: unknown[]): string {
  return String(Object(statement).text ?? statement);
}

/** Fails a call of `query` in the way that its caller expects. */
export function rejectQuery(args: unknown[], error: unknown): unknown {
  if (typeof Object(args[0]).submit === 'function') throw error;
  const callback = args.at(-1);
  return typeof callback === 'function' ? process.nextTick(callback, error) : Promise.reject(error);
}

function wrap(instance: object, name: string, wrapper: (original: Method) => Method): boolean {
  let owner = Object.getPrototypeOf(instance);
  while (owner && !Object.hasOwn(owner, name)) owner = Object.getPrototypeOf(owner);
  if (!owner) return false;
  if (!wrapped.has(owner)) owner[name] = wrapper(owner[name]);
  wrapped.add(owner);
  return true;
}

function withBoundCallback(args: unknown[]): unknown[] {
  return args.map((arg) => (typeof arg === 'function' ? Scope.bind(arg as () => unknown) : arg));
}

function checkingWrites(query: Method): Method {
  return function (...args) {
    const found = Scope.find(transactions);
    // After a failure the pool may lend the transaction's own connection again.
    const isOwn = this === found?.client && found.scope.state === 'running';
    const isBeside = found && !isOwn && this.database === found.client.database;
    if (isBeside && writes(statementOf(args), 'postgres')) return rejectQuery(args, found.scope.refuseWrite());
    return query.apply(this, withBoundCallback(args));
  };
}

/** A pool serves a waiting caller from the context of whoever frees a connection, and a socket keeps its creator's. */
function keepingScope(connect: Method): Method {
  return function (...args) {
    const bound = withBoundCallback(args);
    return Scope.outside(() => connect.apply(this, bound));
  };
}

// Sends a handler's Prisma queries to the receipt's transaction.
// A client extension would see only the queries of the client that it returns. So this wraps Prisma's internal request
// handler, which a client shares with all its extensions, and checks before each handler that the wrapping works.
import { randomUUID } from 'node:crypto';
import { endedByHandler } from '../../receipts/errors.js';
import { handlerHasEnded, Scope } from '../../receipts/scope.js';
import { beginsOrEnds, writes } from '../../receipts/statements.js';
import type { Dialect } from '../../receipts/table.js';
import { ConfigurationError } from '../../values/errors.js';
import { RollbackGuard } from './mysql-guard.js';

/** Starts the statements of the receipt protocol, which must never join a handler's transaction or wait behind it. */
export const OWN_SQL = '/* semel */ ';
const READS = /^(find|aggregate|count|groupBy)/;

interface Request {
  action: string;
  /** The arguments of a raw query have its SQL. */
  args?: { query?: unknown };
  transaction?: { kind: string; id: string | number };
}

export interface RequestHandler {
  request(request: Request): Promise<unknown>;
}

interface Open {
  scope: Scope;
  transaction: Request['transaction'];
  guard: RollbackGuard | undefined;
  queriesRunning: number;
}

export class PrismaRouter {
  static readonly #all = new WeakMap<RequestHandler, PrismaRouter>();
  readonly #byScope = new WeakMap<Scope, Open>();
  readonly #byTransaction = new WeakMap<object, Open>();
  readonly #byId = new Map<unknown, Open>();
  /** Statements that are sent only to learn their transaction. */
  readonly #markers = new Map<string, Open>();
  readonly #send: RequestHandler['request'];
  readonly #dialect: Dialect;

  static of(handler: RequestHandler, dialect: Dialect): PrismaRouter {
    return PrismaRouter.#all.get(handler) ?? new PrismaRouter(handler, dialect);
  }

  private constructor(handler: RequestHandler, dialect: Dialect) {
    this.#dialect = dialect;
    this.#send = handler.request.bind(handler);
    handler.request = (request) => this.#route(request);
    PrismaRouter.#all.set(handler, this);
  }

  /** Runs a handler in the transaction to which `query` belongs. */
  async confine<T>(
    scope: Scope,
    query: (sql: string) => Promise<unknown>,
    handler: () => T | PromiseLike<T>,
  ): Promise<T> {
    const guard = this.#dialect === 'mysql' ? new RollbackGuard(scope.hasReceipt) : undefined;
    const open: Open = { scope, transaction: undefined, guard, queriesRunning: 0 };
    const marker = `SELECT '${randomUUID()}'`;
    this.#markers.set(marker, open);
    await query(marker).finally(() => this.#markers.delete(marker));
    const { transaction } = open;
    if (transaction?.kind !== 'itx') {
      throw new ConfigurationError(
        'Receipts cannot keep queries in one transaction with this Prisma client. Use Prisma 7, and pass the client without extensions that start transactions.',
      );
    }
    this.#byScope.set(scope, open);
    this.#byTransaction.set(transaction, open);
    this.#byId.set(transaction.id, open);
    try {
      return await scope.run(async () => {
        const result = await handler();
        if (guard?.failure) throw guard.failure;
        if (open.queriesRunning > 0) throw scope.fail(handlerHasEnded());
        return result;
      });
    } finally {
      this.#byId.delete(transaction.id);
    }
  }

  async #route(request: Request): Promise<unknown> {
    const { action, args, transaction } = request;
    const sql = !action.endsWith('Raw') ? undefined : String(args?.query);
    const marked = sql && this.#markers.get(sql);
    if (marked) {
      marked.transaction = transaction;
      return [];
    }
    const isOwn = sql?.startsWith(OWN_SQL);
    const owner = transaction && (this.#byTransaction.get(transaction) ?? this.#byId.get(transaction.id));
    if (owner) return isOwn ? this.#send(request) : this.#sendIn(owner, request, sql);
    const current = Scope.find(this.#byScope);
    if (!current) return this.#send(request);
    if (!transaction && !isOwn && current.scope.state === 'running') {
      return this.#sendIn(current, { ...request, transaction: current.transaction }, sql);
    }
    if (sql === undefined ? !READS.test(action) : writes(sql, this.#dialect)) throw current.scope.refuseWrite();
    return this.#send(request);
  }

  async #sendIn(open: Open, request: Request, sql: string | undefined): Promise<unknown> {
    const { scope, guard } = open;
    if (sql && beginsOrEnds(sql, this.#dialect)) scope.fail(endedByHandler());
    const send = async (): Promise<unknown> => {
      if (scope.state !== 'running') throw handlerHasEnded();
      if (scope.failure) throw scope.failure;
      return this.#send(request);
    };
    open.queriesRunning++;
    try {
      return await (guard ? guard.send(send) : send());
    } catch (error) {
      scope.noteError(error);
      throw error;
    } finally {
      open.queriesRunning--;
    }
  }
}

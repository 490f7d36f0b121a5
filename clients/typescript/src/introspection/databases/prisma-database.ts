import { type Database, numbered } from '../../receipts/database.js';
import { commitError } from '../../receipts/errors.js';
import type { Scope } from '../../receipts/scope.js';
import type { Dialect, Query } from '../../receipts/table.js';
import { ConfigurationError } from '../../values/errors.js';
import { OWN_SQL, PrismaRouter, type RequestHandler } from './prisma-router.js';

const DIALECTS: Record<string, Dialect> = { postgresql: 'postgres', postgres: 'postgres', mysql: 'mysql' };

/** The part of a Prisma client that is used. */
interface Client {
  _activeProvider: string;
  _requestHandler: RequestHandler;
  $connect: unknown;
  $transaction<T>(work: (tx: Client) => Promise<T>): Promise<T>;
  $queryRawUnsafe(sql: string, ...values: unknown[]): Promise<Record<string, unknown>[]>;
  $executeRawUnsafe(sql: string, ...values: unknown[]): Promise<number>;
}

/** A transaction is the client of an interactive transaction. */
export class PrismaDatabase<Tx> implements Database<Tx> {
  readonly dialect: Dialect;
  readonly #client: Client;
  readonly #router: PrismaRouter;

  constructor(prisma: unknown) {
    const client = prisma as Client;
    const dialect = DIALECTS[client?._activeProvider];
    if (!dialect || !client.$connect || !client._requestHandler?.request) {
      throw new ConfigurationError('Pass a PrismaClient for postgresql or mysql, and not one of its transactions.');
    }
    this.dialect = dialect;
    this.#client = client;
    this.#router = PrismaRouter.of(client._requestHandler, dialect);
  }

  query(tx?: Tx): Query {
    const client = (tx as Client | undefined) ?? this.#client;
    return async (text, values) => {
      const sql = OWN_SQL + (this.dialect === 'postgres' ? numbered(text) : text);
      if (text.includes(';')) {
        await (tx ? executeEach(client, text) : client.$transaction((one) => executeEach(one, text)));
        return { rows: [], count: 0 };
      }
      if (!/^SELECT|RETURNING/.test(text)) return { rows: [], count: await client.$executeRawUnsafe(sql, ...values) };
      const rows = (await client.$queryRawUnsafe(sql, ...values)).map(withText);
      return { rows, count: rows.length };
    };
  }

  async transaction<T>(work: (tx: Tx) => Promise<T>): Promise<T> {
    let committing = false;
    try {
      return await this.#client.$transaction(async (tx) => {
        const result = await work(tx as Tx);
        committing = true;
        return result;
      });
    } catch (error) {
      throw committing ? commitError(error) : error;
    }
  }

  confine<T>(tx: Tx, scope: Scope, handler: (tx: Tx) => T | PromiseLike<T>): Promise<T> {
    return this.#router.confine(
      scope,
      (sql) => (tx as Client).$queryRawUnsafe(sql),
      () => handler(tx),
    );
  }
}

/** Prisma may prepare a query, which then can have only one statement. */
async function executeEach(tx: Client, script: string): Promise<void> {
  for (const sql of script.split(';')) await tx.$executeRawUnsafe(OWN_SQL + sql.trim());
}

/** Prisma returns text with a binary collation as bytes. */
function withText(row: Record<string, unknown>): Record<string, unknown> {
  const toText = (value: unknown): unknown => (value instanceof Uint8Array ? Buffer.from(value).toString() : value);
  return Object.fromEntries(Object.entries(row).map(([name, value]) => [name, toText(value)]));
}

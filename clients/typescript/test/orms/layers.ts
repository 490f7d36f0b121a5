// The same small shop in each database library.
import { PrismaMariaDb } from '@prisma/adapter-mariadb';
import { PrismaPg } from '@prisma/adapter-pg';
import knex from 'knex';
import type { RunParams, RunResult, Semel, Steps } from 'semel';
import { Receipts as KnexReceipts } from 'semel/knex';
import { Receipts as PrismaReceipts } from 'semel/prisma';
import { Receipts as TypeOrmReceipts } from 'semel/typeorm';
import * as typeorm from 'typeorm';
import * as typeorm03 from 'typeorm03';
import { createDatabase, skipWithoutMysql } from '../mysql.js';
import { createSchema, skipWithoutPostgres } from '../postgres.js';
import { PrismaClient as MysqlClient } from './generated/mysql/client.js';
import { type Prisma, PrismaClient } from './generated/postgresql/client.js';

export type Dialect = 'postgres' | 'mysql';
export const DIALECTS = [
  ['postgres', skipWithoutPostgres],
  ['mysql', skipWithoutMysql],
] as const;

/** An empty shop, with a connection that no handler uses. */
export async function createShop(dialect: Dialect, server?: string) {
  const { url, drop } = await (dialect === 'postgres' ? createSchema() : createDatabase(server));
  const db = knex({ client: dialect === 'postgres' ? 'pg' : 'mysql2', connection: url });
  await db.schema
    .createTable('orders', (table) => [table.increments(), table.text('cart')])
    .createTable('order_lines', (table) => [table.increments(), table.integer('order_id')]);
  return {
    dialect,
    url,
    db,
    rows: async ({ key }: { key: string }) => (await db('orders').where({ cart: key })).length,
    drop: () => db.destroy().then(drop),
  };
}
export type Shop = Awaited<ReturnType<typeof createShop>>;

export interface Order {
  id: number;
  cart: string;
  lines?: Partial<Line>[];
}

interface Line {
  id: number;
  order: Order;
}

export const TYPEORMS = { 'TypeORM 1': typeorm, 'TypeORM 0.3': typeorm03 as unknown as typeof typeorm };

export async function openTypeOrm({ DataSource, EntitySchema }: typeof typeorm, { dialect, url }: Shop) {
  const id = { type: Number, primary: true, generated: true } as const;
  const entities = [
    new EntitySchema<Order>({
      name: 'orders',
      columns: { id, cart: { type: 'text' } },
      relations: { lines: { type: 'one-to-many', target: 'order_lines', inverseSide: 'order', cascade: true } },
    }),
    new EntitySchema<Line>({
      name: 'order_lines',
      columns: { id },
      relations: { order: { type: 'many-to-one', target: 'orders', joinColumn: { name: 'order_id' } } },
    }),
  ];
  const options = dialect === 'postgres' ? ({ type: 'postgres' } as const) : ({ type: 'mysql' } as const);
  return new DataSource({ ...options, url, entities }).initialize();
}

export function openPrisma(
  { dialect, url }: Pick<Shop, 'dialect' | 'url'>,
  isolationLevel?: Prisma.TransactionIsolationLevel,
): PrismaClient {
  const transactionOptions = { maxWait: 60_000, timeout: 60_000, isolationLevel };
  if (dialect === 'mysql') {
    return new MysqlClient({ adapter: new PrismaMariaDb(url), transactionOptions }) as unknown as PrismaClient;
  }
  const schema = new URL(url).searchParams.get('options')?.split('=')[1];
  return new PrismaClient({ adapter: new PrismaPg(url, { schema }), transactionOptions });
}

export type Sql = (statement: string) => Promise<unknown>;

export interface Layer {
  receipts: Pick<KnexReceipts, 'createTable' | 'cleanUp' | 'resolve'>;
  /** Gives the handler raw access to its transaction. */
  run<T>(params: RunParams, handler: (sql: Sql) => Promise<T>): Promise<RunResult<T>>;
  step(steps: Steps, work: () => Promise<unknown>): Promise<unknown>;
  /** Inserts an order as an application's service does, which knows nothing of the transaction. */
  insert(cart: string): Promise<unknown>;
  close(): Promise<void>;
}

const typeOrmLayer = (library: typeof typeorm) => async (semel: Semel, shop: Shop) => {
  const dataSource = await openTypeOrm(library, shop);
  const orders = dataSource.getRepository<Order>('orders');
  const receipts = new TypeOrmReceipts(semel, dataSource);
  return {
    receipts,
    run: (params, handler) => receipts.run(params, (manager) => handler((sql) => manager.query(sql))),
    step: (steps, work) => steps.transaction('order', receipts, (manager) => manager.query('SELECT 1').then(work)),
    insert: (cart) => orders.save({ cart, lines: [{}] }),
    close: () => dataSource.destroy(),
  } satisfies Layer;
};

export const ORMS: Record<string, (semel: Semel, shop: Shop) => Promise<Layer>> = {
  ...Object.fromEntries(Object.entries(TYPEORMS).map(([name, library]) => [name, typeOrmLayer(library)])),
  async Prisma(semel, shop) {
    const prisma = openPrisma(shop);
    const receipts = new PrismaReceipts(semel, prisma);
    return {
      receipts,
      run: (params, handler) => receipts.run(params, (tx) => handler(async (sql) => tx.$executeRawUnsafe(sql))),
      step: (steps, work) => steps.transaction('order', receipts, (tx) => tx.order.count().then(work)),
      insert: async (cart) => prisma.order.create({ data: { cart, lines: { create: [{}] } } }),
      close: () => prisma.$disconnect(),
    };
  },
};

export async function openKnex(semel: Semel, { db, url }: Shop): Promise<Omit<Layer, 'insert' | 'step'>> {
  const own = knex({ client: db.client.driverName, connection: url });
  const receipts = new KnexReceipts(semel, own);
  return {
    receipts,
    run: (params, handler) => receipts.run(params, (trx) => handler(async (sql) => trx.raw(sql))),
    close: () => own.destroy(),
  };
}

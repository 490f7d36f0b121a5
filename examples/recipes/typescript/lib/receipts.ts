import { sql } from 'drizzle-orm';
import type { NodePgDatabase } from 'drizzle-orm/node-postgres';
import type { Semel } from 'semel';
import { Receipts } from 'semel/database';

type Transaction = Parameters<Parameters<NodePgDatabase['transaction']>[0]>[0];

export function drizzleReceipts(semel: Semel, db: NodePgDatabase): Receipts<Transaction> {
  return new Receipts<Transaction>(semel, {
    dialect: 'postgres',
    transaction: (work) => db.transaction(work),
    execute: (tx, strings, values) => tx.execute(sql(strings, ...values)),
  });
}

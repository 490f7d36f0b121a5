// Transactional receipts for Prisma.
import type { Semel } from './claims/client.js';
import { PrismaDatabase } from './receipts/prisma-database.js';
import { BaseReceipts, type ReceiptsOptions } from './receipts/receipts.js';

export type { CleanUpParams, ReceiptsOptions } from './receipts/receipts.js';

/**
 * Exactly one effect for operations whose whole effect is one transaction in PostgreSQL, MySQL or MariaDB. While a handler
 * runs, its queries through this client and the client's extensions work in that transaction.
 *
 * @example
 * const receipts: Receipts<PrismaClient> = new Receipts(semel, prisma);
 * await receipts.run(params, (tx) => tx.order.create({ data: { item } }));
 */
export class Receipts<Client extends { $connect(): unknown; $transaction: unknown }> extends BaseReceipts<
  Omit<Client, '$connect' | '$disconnect' | '$on' | '$use' | '$extends'>
> {
  constructor(semel: Semel, prisma: Client, options: ReceiptsOptions = {}) {
    super(semel, new PrismaDatabase(prisma, options), options);
  }
}

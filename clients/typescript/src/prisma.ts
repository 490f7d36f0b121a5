// Transactional receipts for Prisma.
import type { Semel } from './client.js';
import { PrismaDatabase } from './introspection/databases/prisma-database.js';
import type { ReceiptsOptions } from './receipts/receipts.js';
import { BaseReceipts } from './receipts/run.js';

export type { CleanUpParams, ReceiptsOptions } from './receipts/receipts.js';

/**
 * Exactly one effect for operations whose whole effect is one transaction in PostgreSQL, MySQL or MariaDB. While a handler
 * runs, its queries through this client and the client's extensions work in that transaction.
 *
 * A write in `prisma.$transaction()` is refused, so use `tx.$transaction()`. The client's `transactionOptions` apply. The
 * SDK wraps Prisma's internal request handler, and if a version defeats that, `run` throws before it calls the handler.
 *
 * A refusal is a `ConfigurationError`, and rolls back even if the handler catches it. `run` cannot be nested, and joins no
 * transaction around it. Work that outlives a failed handler can no longer write; after a successful one, it writes outside
 * the transaction. The ORM's `schema` option does not apply to the receipts, so set `table: 'schema.name'`.
 *
 * @example
 * const receipts: Receipts<PrismaClient> = new Receipts(semel, prisma);
 * await receipts.run(params, (tx) => tx.order.create({ data: { item } }));
 */
export class Receipts<Client extends { $connect(): unknown; $transaction: unknown }> extends BaseReceipts<
  Omit<Client, '$connect' | '$disconnect' | '$on' | '$use' | '$extends'>
> {
  constructor(semel: Semel, prisma: Client, options: ReceiptsOptions = {}) {
    super(semel, new PrismaDatabase(prisma), options);
  }
}

// Transactional receipts for TypeORM.
import type { Semel } from './claims/client.js';
import { BaseReceipts, type ReceiptsOptions } from './receipts/receipts.js';
import { TypeOrmDatabase } from './receipts/typeorm-database.js';

export type { CleanUpParams, ReceiptsOptions } from './receipts/receipts.js';

/**
 * Exactly one effect for operations whose whole effect is one transaction in PostgreSQL, MySQL or MariaDB. While a handler
 * runs, every repository, manager and query builder that it uses from this `DataSource` works in that transaction.
 *
 * @example
 * const receipts: Receipts<DataSource> = new Receipts(semel, dataSource);
 * await receipts.run(params, () => orders.save({ item }));
 */
export class Receipts<DataSource extends { manager: object; createQueryRunner(): unknown }> extends BaseReceipts<
  DataSource['manager']
> {
  constructor(semel: Semel, dataSource: DataSource, options: ReceiptsOptions = {}) {
    super(semel, new TypeOrmDatabase(dataSource, options), options);
  }
}

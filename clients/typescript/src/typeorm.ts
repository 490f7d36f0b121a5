// Transactional receipts for TypeORM.
import type { Semel } from './client.js';
import { TypeOrmDatabase } from './introspection/databases/typeorm-database.js';
import type { ReceiptsOptions } from './receipts/receipts.js';
import { BaseReceipts } from './receipts/run.js';

export type { CleanUpParams, ReceiptsOptions } from './receipts/receipts.js';

/**
 * Exactly one effect for operations whose whole effect is one transaction in PostgreSQL, MySQL or MariaDB. While a handler
 * runs, every repository, manager and query builder that it uses from this `DataSource` works in that transaction.
 *
 * A transaction inside the handler becomes a savepoint, which subscribers don't see. These are refused: another isolation
 * level than the `DataSource`'s; a rollback that would undo another manager's write; a write through a query runner or
 * transaction from before the run; and a return while a query runs or a new query runner is unreleased.
 *
 * The `DataSource`'s `isolationLevel` applies in TypeORM 0.3 too. The commit hooks of typeorm-transactional wait for the real
 * commit. If a subscriber throws after it, the result is recorded and the caller gets that error.
 *
 * A refusal is a `ConfigurationError`, and rolls back even if the handler catches it. `run` cannot be nested, and joins no
 * transaction around it. Work that outlives a failed handler can no longer write; after a successful one, it writes outside
 * the transaction. The ORM's `schema` option does not apply to the receipts, so set `table: 'schema.name'`.
 *
 * @example
 * const receipts: Receipts<DataSource> = new Receipts(semel, dataSource);
 * await receipts.run(params, () => orders.save({ item }));
 */
export class Receipts<DataSource extends { manager: object; createQueryRunner(): unknown }> extends BaseReceipts<
  DataSource['manager']
> {
  constructor(semel: Semel, dataSource: DataSource, options: ReceiptsOptions = {}) {
    super(semel, new TypeOrmDatabase(dataSource), options);
  }
}

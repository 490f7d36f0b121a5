// The receipt tables of each client, and those that each function's steps have used, for a worker to clean up.
import { shared } from '../values/copies.js';

const FUNCTIONS_MAX = 1024;
const TABLES_MAX = 64;

export interface ReceiptTable {
  deleteExpired(): Promise<void>;
}

type Tables = Set<WeakRef<ReceiptTable>>;

/**
 * By the function's name, for the whole process. A framework such as Next.js loads the application's modules once for
 * the worker and again for the routes, so the worker's client may never run a call itself.
 */
const tables = shared('receiptTables', () => new Map<string, Tables>());
/** By a client's `records`. A worker in a process of its own may never run a step. */
const clientTables = shared('clientReceiptTables', () => new WeakMap<object, Tables>());
const references = new WeakMap<ReceiptTable, WeakRef<ReceiptTable>>();

export function noteTable(operation: string, table: ReceiptTable): void {
  if (!tables.has(operation) && tables.size < FUNCTIONS_MAX) tables.set(operation, new Set());
  add(tables.get(operation), table);
}

export function noteClientTable(records: object, table: ReceiptTable): void {
  if (!clientTables.has(records)) clientTables.set(records, new Set());
  add(clientTables.get(records), table);
}

function add(known: Tables | undefined, table: ReceiptTable): void {
  if (!references.has(table)) references.set(table, new WeakRef(table));
  if (known && known.size < TABLES_MAX) known.add(references.get(table) as WeakRef<ReceiptTable>);
}

export function tablesOf(records: object, operations: Iterable<string>): Set<ReceiptTable> {
  const found = new Set<ReceiptTable>();
  for (const known of [clientTables.get(records), ...[...operations].map((operation) => tables.get(operation))]) {
    for (const reference of known ?? []) {
      const table = reference.deref();
      if (table) found.add(table);
      else known?.delete(reference);
    }
  }
  return found;
}

// The receipts table in each SQL dialect. Every Semel client and `semel reconcile` read the same rows.
import { ConfigurationError } from '../values/errors.js';

export type Dialect = 'postgres' | 'mysql';

/** Runs a statement with `?` placeholders. `count` is the number of rows that it changed. */
export type Query = (
  sql: string,
  values: (string | number | Buffer)[],
) => Promise<{ rows: Record<string, unknown>[]; count: number }>;

export type NoteId = (transactionId: string) => void;

/** The transaction in which an attempt writes its receipt. */
export interface TransactionInfo {
  isJoined: boolean;
  isDurableStep?: boolean;
  noteId?: NoteId;
}

export interface Receipt {
  fence: string;
  fingerprint: string | null;
  /** JSON of a `WireOutcome`, or null in a fence row. */
  outcome: string | null;
}

/** The receipt that an attempt writes before its handler runs. */
export interface Provisional {
  id: string;
  fence: string;
  fingerprint: Buffer;
  outcome: Buffer;
}

/** The casts in `columns` bypass the application's type parsers. */
const SQL = {
  postgres: {
    definition: `(id varchar(64) PRIMARY KEY, fence bigint NOT NULL, fingerprint bytea, outcome bytea,
      touched_at timestamptz NOT NULL)`,
    columns: "fence::text, encode(fingerprint, 'hex') AS fingerprint, encode(outcome, 'hex') AS outcome",
    fence: '?::bigint',
    secondsAgo: 'now() - make_interval(secs => ?)',
  },
  mysql: {
    definition: `(id varchar(64) CHARACTER SET ascii COLLATE ascii_bin PRIMARY KEY, fence bigint NOT NULL,
      fingerprint varbinary(32), outcome longblob, touched_at datetime(6) NOT NULL) ENGINE=InnoDB`,
    columns: 'CAST(fence AS CHAR) AS fence, HEX(fingerprint) AS fingerprint, HEX(outcome) AS outcome',
    // Text would be compared as a double.
    fence: 'CAST(? AS SIGNED)',
    secondsAgo: 'UTC_TIMESTAMP(6) - INTERVAL ? SECOND',
  },
};

function toReceipt({ fence, fingerprint, outcome }: Record<string, unknown>): Receipt {
  return {
    fence: String(fence),
    fingerprint: fingerprint ? String(fingerprint).toLowerCase() : null,
    outcome: outcome ? Buffer.from(String(outcome), 'hex').toString() : null,
  };
}

export class Table {
  readonly #sql: (typeof SQL)[Dialect];
  #engineChecked = false;

  constructor(
    readonly name: string,
    private readonly dialect: Dialect,
    private readonly settings: string,
  ) {
    if (!/^([a-z_]\w*\.)?[a-z_]\w*$/i.test(name)) {
      throw new ConfigurationError('table must be a name or schema.name of letters, digits and underscores.');
    }
    this.#sql = SQL[dialect];
  }

  async create(query: Query): Promise<void> {
    const lock = this.dialect === 'postgres' ? "SELECT pg_advisory_xact_lock(hashtext('semel_receipts'));" : '';
    await query(`${lock} CREATE TABLE IF NOT EXISTS ${this.name} ${this.#sql.definition}`, []);
    await this.#checkEngine(query);
  }

  /** Sets the time-outs and the durability of a transaction. `insert` does so itself. */
  async applySettings(query: Query): Promise<void> {
    if (this.dialect === 'postgres') await query(this.settings, []);
  }

  /** Writes the receipt unless its key has a row, and says whether it did. A joined transaction keeps its settings. */
  async insert(
    query: Query,
    { id, fence, fingerprint, outcome }: Provisional,
    { isJoined, isDurableStep, noteId }: TransactionInfo,
  ): Promise<boolean> {
    const insert = `INSERT INTO ${this.name} (id, fence, fingerprint, outcome, touched_at)`;
    const values = [id, fence, fingerprint, outcome];
    if (this.dialect === 'postgres') {
      // Settings inside the INSERT save a round trip, but apply only after PostgreSQL has waited for the table's lock.
      if (!isJoined && !isDurableStep) await this.applySettings(query);
      const from = !isJoined && isDurableStep ? `FROM (${this.settings}) AS applied` : '';
      const sql = `${insert} SELECT ?, ?::bigint, ?::bytea, ?::bytea, now() ${from}
        ON CONFLICT (id) DO NOTHING RETURNING ${noteId ? 'txid_current()::text AS txid' : 'id'}`;
      const [row] = (await query(sql, values)).rows;
      if (row) noteId?.(String(row.txid));
      return row !== undefined;
    }
    await this.#checkEngine(query);
    // With CLIENT_FOUND_ROWS, a row that stays as it is would count as 1, like a new one. A changed row counts as 2.
    const sql = `${insert} VALUES (?, ${this.#sql.fence}, ?, ?, UTC_TIMESTAMP(6))
      ON DUPLICATE KEY UPDATE touched_at = touched_at + INTERVAL 1 SECOND`;
    const { count } = await query(sql, values);
    if (count === 1 || count === 2) return count === 1;
    throw new ConfigurationError(`An INSERT has the row count ${count}. Return MySQL's affectedRows as rowCount.`);
  }

  /** Creates the row if it is missing, locks it and reads it. */
  async lock(query: Query, id: string): Promise<Receipt> {
    const insert = `INSERT INTO ${this.name} (id, fence, touched_at) VALUES`;
    let read = `${insert} (?, 0, now()) ON CONFLICT (id) DO UPDATE SET touched_at = now() RETURNING ${this.#sql.columns}`;
    if (this.dialect === 'mysql') {
      await this.#checkEngine(query);
      await query(`${insert} (?, 0, UTC_TIMESTAMP(6)) ON DUPLICATE KEY UPDATE touched_at = UTC_TIMESTAMP(6)`, [id]);
      // Under REPEATABLE READ, a plain SELECT may read an old snapshot.
      read = `SELECT ${this.#sql.columns} FROM ${this.name} WHERE id = ? FOR UPDATE`;
    }
    const [row] = (await query(read, [id])).rows;
    if (!row) throw new ConfigurationError(`A row that was just written to ${this.name} cannot be read.`);
    return toReceipt(row);
  }

  async read(query: Query, id: string): Promise<Receipt | undefined> {
    // In MySQL a plain SELECT may see an uncommitted receipt, under READ UNCOMMITTED.
    const lock = this.dialect === 'mysql' ? ' FOR UPDATE' : '';
    return (await query(`SELECT ${this.#sql.columns} FROM ${this.name} WHERE id = ?${lock}`, [id])).rows.map(
      toReceipt,
    )[0];
  }

  /** The row must be locked. */
  async write(query: Query, { id, fence, fingerprint, outcome }: Provisional): Promise<void> {
    const values = [fence, fingerprint, outcome];
    const set = `SET fence = ${this.#sql.fence}, fingerprint = ?, outcome = ?`;
    if (this.dialect === 'postgres') await query(this.#upsert(set), [id, ...values]);
    else await query(`UPDATE ${this.name} ${set} WHERE id = ?`, [...values, id]);
  }

  /** Under SERIALIZABLE, an UPDATE takes a predicate lock, so unrelated requests would fail each other. */
  #upsert(set: string): string {
    return `INSERT INTO ${this.name} AS r (id, fence, touched_at) VALUES (?, 0, now()) ON CONFLICT (id) DO UPDATE ${set}`;
  }

  /** False if this fence's receipt is gone, because its transaction was rolled back. */
  async replaceOutcome(query: Query, id: string, fence: string, outcome: Buffer): Promise<boolean> {
    if (this.dialect === 'postgres') {
      const set = `SET outcome = ? WHERE r.fence = ${this.#sql.fence} AND r.outcome IS NOT NULL`;
      const { rows } = await query(`${this.#upsert(set)} RETURNING fence::text AS fence`, [id, outcome, fence]);
      return rows[0]?.fence === fence;
    }
    const update = `UPDATE ${this.name} SET outcome = ? WHERE id = ? AND fence = ${this.#sql.fence} AND outcome IS NOT NULL`;
    return (await query(update, [outcome, id, fence])).count === 1;
  }

  async hasReceipt(query: Query, id: string, fence: string): Promise<boolean> {
    const select = `SELECT id FROM ${this.name} WHERE id = ? AND fence = ${this.#sql.fence} AND outcome IS NOT NULL`;
    return (await query(select, [id, fence])).rows.length === 1;
  }

  async raiseFence(query: Query, id: string, fence: string): Promise<void> {
    await query(
      `UPDATE ${this.name} SET fence = greatest(fence, ${this.#sql.fence}) WHERE id = ? AND outcome IS NULL`,
      [fence, id],
    );
  }

  async listOld(query: Query, seconds: number, after: string, limit: number): Promise<string[]> {
    const page = `SELECT id FROM ${this.name} WHERE touched_at < ${this.#sql.secondsAgo} AND id > ? ORDER BY id LIMIT ?`;
    return (await query(page, [seconds, after, limit])).rows.map((row) => String(row.id));
  }

  /** The age is checked again: an owner that has come since `listOld` has touched its row. */
  async deleteOld(query: Query, seconds: number, ids: string[]): Promise<number> {
    if (ids.length === 0) return 0;
    const remove = `DELETE FROM ${this.name} WHERE touched_at < ${this.#sql.secondsAgo} AND id IN (${ids.map(() => '?')})`;
    return (await query(remove, [seconds, ...ids])).count;
  }

  async #checkEngine(query: Query): Promise<void> {
    if (this.dialect !== 'mysql' || this.#engineChecked) return;
    const [table = '', schema = ''] = this.name.split('.').reverse();
    const select = `SELECT engine AS engine FROM information_schema.tables
      WHERE table_schema = COALESCE(NULLIF(?, ''), DATABASE()) AND table_name = ?`;
    const [row] = (await query(select, [schema, table])).rows;
    this.#engineChecked = String(row?.engine) === 'InnoDB';
    if (row && !this.#engineChecked)
      throw new ConfigurationError(`Receipts need transactions. Run ALTER TABLE ${this.name} ENGINE=InnoDB.`);
  }
}

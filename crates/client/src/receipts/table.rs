//! The SQL of the receipts table. Every SDK uses the same columns and the same locking statement.

use std::time::{Duration, SystemTime};

use futures_util::future::{BoxFuture, try_join, try_join3};
use tokio_postgres::{
    Client, Error, Row, Transaction,
    error::SqlState,
    types::{ToSql, Type},
};

use super::{
    ReceiptError,
    transaction::{Connection, Locked, Sent},
};

/// Longest PostgreSQL identifier.
const IDENTIFIER_BYTES_MAX: usize = 63;
/// Rows in one step of the clean-up: as many as one call of `open_keys` takes.
pub(super) const PAGE_ROWS: u64 = 1000;

/// Safeguards for one transaction, where the session has none: a paused owner must not hold its row for ever, and a
/// commit that Semel is told about must be durable.
const SAFEGUARDS: &str = "SELECT set_config(name, safe, true) AS value FROM (VALUES \
    ('lock_timeout', '0', '5s'), ('idle_in_transaction_session_timeout', '0', '30s'), ('synchronous_commit', 'off', 'on')\
    ) AS settings (name, unset, safe) WHERE current_setting(name) = unset";

pub(super) const BEFORE_HANDLER: &str = "SAVEPOINT semel_handler";
/// Undoes the handler's writes, and keeps the row's lock.
pub(super) const UNDO_HANDLER: &str = "ROLLBACK TO semel_handler";

/// A validated and quoted table name.
#[derive(Clone, Debug)]
pub(crate) struct Table(pub(super) String);

/// A row. Without an outcome it is a fence row.
#[derive(Default)]
#[doc(hidden)]
pub struct Receipt {
    pub(super) fence: i64,
    pub(super) fingerprint: Option<Vec<u8>>,
    pub(super) outcome: Option<Vec<u8>>,
}

impl Receipt {
    /// A row that another driver has read.
    pub fn new(fence: i64, fingerprint: Option<Vec<u8>>, outcome: Option<Vec<u8>>) -> Self {
        Self { fence, fingerprint, outcome }
    }

    /// The fence that a settler must commit to stop the record's owners, unless the row has an outcome.
    pub fn fence_against(&self, record: &crate::Unresolved) -> Option<i64> {
        // The version is a log position: above every earlier fence and below every later one, even after a restore.
        self.outcome.is_none().then(|| self.fence.max(super::bigint(record.version)))
    }

    fn values<'a>(&'a self, id: &'a &str) -> [(&'a (dyn ToSql + Sync), Type); 4] {
        [(id, Type::VARCHAR), (&self.fence, Type::INT8), (&self.fingerprint, Type::BYTEA), (&self.outcome, Type::BYTEA)]
    }

    fn of_row(row: &Row) -> Result<Self, Error> {
        Ok(Self { fence: row.try_get(0)?, fingerprint: row.try_get(1)?, outcome: row.try_get(2)? })
    }
}

impl Table {
    /// Accepts `table` or `schema.table`. Case is folded, as SQL does for unquoted names.
    pub(super) fn parse(name: &str) -> Option<Self> {
        let quoted = |part: &str| {
            let is_valid = part.len() <= IDENTIFIER_BYTES_MAX
                && part.starts_with(|c: char| !c.is_ascii_digit())
                && part.chars().all(|c| c.is_ascii_alphanumeric() || c == '_');
            is_valid.then(|| format!("\"{}\"", part.to_ascii_lowercase()))
        };
        Some(Self(name.splitn(2, '.').map(quoted).collect::<Option<Vec<_>>>()?.join(".")))
    }

    pub(super) async fn create(&self, db: &Client) -> Result<(), Error> {
        let columns = "id varchar(64) PRIMARY KEY, fence bigint NOT NULL, fingerprint bytea, outcome bytea, \
                       touched_at timestamptz NOT NULL";
        db.batch_execute(&format!("CREATE TABLE IF NOT EXISTS {} ({columns})", self.0)).await
    }

    /// Starts a transaction that holds the row's lock, creating the row if it is missing. A plain `SELECT` would not
    /// wait for an owner that is about to commit.
    pub(super) async fn lock<'a>(&self, db: &'a mut Client, id: &str) -> Result<(Transaction<'a>, Receipt), Error> {
        let transaction = db.transaction().await?;
        transaction.batch_execute(SAFEGUARDS).await?;
        let receipt = self.lock_in(&transaction, id).await?;
        Ok((transaction, receipt))
    }

    async fn lock_in(&self, transaction: &Transaction<'_>, id: &str) -> Result<Receipt, Error> {
        let sql = format!("{} RETURNING fence, fingerprint, outcome", self.locking_insert());
        Receipt::of_row(&transaction.query_typed_one(&sql, &[(&id, Type::VARCHAR)]).await?)
    }

    /// Sets the safeguards, and then inserts a fence, a fingerprint and an outcome. It returns no row if one exists.
    pub(super) fn first_insert(&self, values: &str) -> String {
        format!(
            "INSERT INTO {} (id, fence, fingerprint, outcome, touched_at) SELECT $1::text, {values}, now() \
             WHERE (SELECT count(value) FROM ({SAFEGUARDS}) AS applied) >= 0 \
             ON CONFLICT (id) DO NOTHING RETURNING id::text AS value",
            self.0
        )
    }

    pub(super) fn locking_insert(&self) -> String {
        format!(
            "INSERT INTO {} (id, fence, touched_at) VALUES ($1, 0, now()) \
             ON CONFLICT (id) DO UPDATE SET touched_at = now()",
            self.0
        )
    }

    /// Changes a locked row, and returns its id if that has met the condition on `r`.
    /// Under SERIALIZABLE, an UPDATE takes a predicate lock, so unrelated requests would fail each other.
    pub(super) fn upsert(&self, set: &str, condition: &str) -> String {
        format!(
            "WITH changed AS (INSERT INTO {} AS r (id, fence, touched_at) VALUES ($1, 0, now()) \
             ON CONFLICT (id) DO UPDATE SET {set} WHERE {condition} RETURNING id, fence, outcome) \
             SELECT id::text AS value FROM changed r WHERE {condition}",
            self.0
        )
    }

    /// Overwrites a locked row.
    pub(super) async fn write(&self, transaction: &Transaction<'_>, id: &str, receipt: &Receipt) -> Result<(), Error> {
        let sql = self.upsert("fence = $2, fingerprint = $3, outcome = $4", "true");
        transaction.query_typed_one(&sql, &receipt.values(&id)).await.map(drop)
    }

    /// Reads a row without locking it.
    pub(super) async fn peek(&self, db: &Client, id: &str) -> Result<Receipt, Error> {
        let sql = format!("SELECT fence, fingerprint, outcome FROM {} WHERE id = $1", self.0);
        let rows = db.query_typed(&sql, &[(&id, Type::VARCHAR)]).await?;
        rows.first().map_or_else(|| Ok(Receipt::default()), Receipt::of_row)
    }

    /// The database's time, `age` ago.
    pub(super) async fn cutoff(db: &Client, age: Duration) -> Result<SystemTime, Error> {
        db.query_one("SELECT now() - make_interval(secs => $1)", &[&age.as_secs_f64()]).await?.try_get(0)
    }

    /// The next page of old rows along the primary key, so that the table is read once and needs no further index.
    pub(super) async fn old_ids(&self, db: &Client, after: &str, cutoff: SystemTime) -> Result<Vec<String>, Error> {
        let sql = format!("SELECT id FROM {} WHERE id > $1 AND touched_at < $2 ORDER BY id LIMIT {PAGE_ROWS}", self.0);
        db.query(&sql, &[&after, &cutoff]).await?.iter().map(|row| row.try_get(0)).collect()
    }

    /// Deletes those of the rows that are still old and not in use.
    pub(super) async fn delete(&self, db: &Client, ids: &[String], cutoff: SystemTime) -> Result<u64, Error> {
        let sql = format!(
            "DELETE FROM {0} WHERE id IN (SELECT id FROM {0} WHERE id = ANY($1) AND touched_at < $2 FOR UPDATE SKIP LOCKED)",
            self.0
        );
        db.execute(&sql, &[&ids, &cutoff]).await
    }
}

impl<E> Connection<E> for Client {
    type Transaction<'a> = Transaction<'a>;
    type Error = Error;

    fn begin<'a>(
        &'a mut self,
        table: &'a Table,
        id: &'a str,
        row: &'a Receipt,
    ) -> Sent<'a, Locked<Self::Transaction<'a>>, Error> {
        Box::pin(async move {
            let (tx, sql, values) = (self.transaction().await?, table.first_insert("$2, $3, $4"), row.values(&id));
            // Pipelined, in this order. The insert waits for a lock on the whole table before its own safeguards apply.
            let (safeguards, insert) = (tx.batch_execute(SAFEGUARDS), tx.query_typed(&sql, &values));
            let ((), rows, ()) = try_join3(safeguards, insert, tx.batch_execute(BEFORE_HANDLER)).await?;
            let earlier = if rows.is_empty() { Some(table.lock_in(&tx, id).await?) } else { None };
            Ok((tx, earlier))
        })
    }

    fn prepare<'a>(
        tx: &'a mut Self::Transaction<'_>,
        table: &'a Table,
        id: &'a str,
        row: &'a Receipt,
    ) -> Sent<'a, (), Error> {
        // Pipelined, in this order.
        Box::pin(async { try_join(table.write(tx, id, row), tx.batch_execute(BEFORE_HANDLER)).await.map(drop) })
    }

    fn undo<'a>(tx: &'a mut Self::Transaction<'_>) -> Sent<'a, (), Error> {
        Box::pin(tx.batch_execute(UNDO_HANDLER))
    }

    fn finish<'a>(
        tx: &'a mut Self::Transaction<'_>,
        table: &'a Table,
        id: &'a str,
        row: &'a Receipt,
    ) -> Sent<'a, (), Error> {
        let sql = table.upsert("outcome = $3", "r.fence = $2 AND r.outcome IS NOT NULL");
        Box::pin(async move {
            let [id, fence, _, outcome] = row.values(&id);
            tx.query_typed_one(&sql, &[id, fence, outcome]).await.map(drop)
        })
    }

    fn was_ended<'a>(tx: Self::Transaction<'a>) -> BoxFuture<'a, bool> {
        let is_gone =
            |code: &_| [SqlState::NO_ACTIVE_SQL_TRANSACTION, SqlState::S_E_INVALID_SPECIFICATION].contains(code);
        Box::pin(
            async move { tx.batch_execute(UNDO_HANDLER).await.is_err_and(|error| error.code().is_some_and(is_gone)) },
        )
    }

    fn commit<'a>(tx: Self::Transaction<'a>) -> Sent<'a, (), Error> {
        Box::pin(tx.commit())
    }

    fn fill<'a>(&'a mut self, table: &'a Table, id: &'a str, row: Receipt) -> Sent<'a, bool, Error> {
        Box::pin(async move {
            let (tx, stored) = table.lock(self, id).await?;
            if stored.outcome.is_some() {
                return Ok(false);
            }
            table.write(&tx, id, &Receipt { fence: row.fence.max(stored.fence), ..row }).await?;
            tx.commit().await.map(|()| true)
        })
    }

    fn sqlstate(error: &Error) -> Option<String> {
        Some(error.code()?.code().to_owned())
    }

    fn failed(error: Error) -> ReceiptError<E> {
        error.into()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_table_name_is_never_sql() {
        assert_eq!(Table::parse("Billing.order").unwrap().0, r#""billing"."order""#);
        for name in ["", "a.", "a.b.c", "1a", "a b", "a\"b", "a;", &"a".repeat(64)] {
            assert!(Table::parse(name).is_none(), "{name}");
        }
    }
}

//! Transaction steps through any library for PostgreSQL. Every value travels as text.

use std::{collections::BTreeSet, time::Duration};

use base64::{Engine, engine::general_purpose::STANDARD};
use futures_util::future::BoxFuture;

use super::{
    Receipt, ReceiptError, Receipts,
    table::{BEFORE_HANDLER, PAGE_ROWS, Table, UNDO_HANDLER},
    transaction::{Connection, Locked, Sent},
};
use crate::{Client, StepFailure};

/// A pool of connections to a PostgreSQL primary, for [`Steps::transaction_in`](crate::Steps::transaction_in).
pub trait Database: Clone + Send + Sync + 'static {
    /// What the step's function gets. Dropping it must roll it back.
    type Transaction: Send;

    /// Starts a transaction on a connection of its own, never inside another transaction.
    fn begin(&self) -> impl Future<Output = Result<Self::Transaction, StepFailure>> + Send;

    /// Runs one statement with text parameters (`$1`, `$2`, …). Its rows, if any, have one text column named `value`.
    fn query(
        transaction: &mut Self::Transaction,
        sql: &str,
        parameters: &[&str],
    ) -> impl Future<Output = Result<Vec<String>, StepFailure>> + Send;

    /// Commits the transaction.
    fn commit(transaction: Self::Transaction) -> impl Future<Output = Result<(), StepFailure>> + Send;
}

/// A fence, a fingerprint and an outcome, from the parameters that [`query_with`] passes.
const ROW: &str = "$2::text::bigint, decode(nullif($3, ''), 'base64'), decode(nullif($4, ''), 'base64')";

async fn query_with<D: Database>(
    transaction: &mut D::Transaction,
    sql: &str,
    id: &str,
    row: &Receipt,
) -> Result<Vec<String>, StepFailure> {
    let [fingerprint, outcome] =
        [&row.fingerprint, &row.outcome].map(|bytes| STANDARD.encode(bytes.as_deref().unwrap_or_default()));
    D::query(transaction, sql, &[id, &row.fence.to_string(), &fingerprint, &outcome]).await
}

/// Starts a transaction that inserts this row, or else locks and returns the one that exists.
async fn lock<D: Database>(
    db: &D,
    table: &Table,
    id: &str,
    row: &Receipt,
) -> Result<Locked<D::Transaction>, StepFailure> {
    let mut tx = db.begin().await?;
    if !query_with::<D>(&mut tx, &table.first_insert(ROW), id, row).await?.is_empty() {
        return Ok((tx, None));
    }
    let columns = "concat(fence, ',', encode(fingerprint, 'base64'), ',', coalesce(encode(outcome, 'base64'), '-'))";
    let sql = format!("{} RETURNING {columns} AS value", table.locking_insert());
    let row = D::query(&mut tx, &sql, &[id]).await?.concat().replace('\n', "");
    let [fence, fingerprint, outcome] = row.split(',').collect::<Vec<_>>()[..] else {
        return Err("Database::query must return the rows of its statement".into());
    };
    let outcome = (outcome != "-").then(|| STANDARD.decode(outcome)).transpose()?;
    Ok((tx, Some(Receipt::new(fence.parse()?, Some(STANDARD.decode(fingerprint)?), outcome))))
}

async fn write<D: Database>(
    tx: &mut D::Transaction,
    table: &Table,
    id: &str,
    row: &Receipt,
) -> Result<(), StepFailure> {
    let sql = table.upsert(&format!("(fence, fingerprint, outcome) = ({ROW})"), "true");
    query_with::<D>(tx, &sql, id, row).await.map(drop)
}

/// A [`Database`], as the receipt routine uses it. An error of its library is returned as the handler's.
pub(crate) struct Pooled<D>(pub(crate) D);

impl<D: Database> Connection<StepFailure> for Pooled<D> {
    type Transaction<'a> = D::Transaction;
    type Error = StepFailure;

    fn begin<'a>(
        &'a mut self,
        table: &'a Table,
        id: &'a str,
        row: &'a Receipt,
    ) -> Sent<'a, Locked<Self::Transaction<'a>>, StepFailure> {
        Box::pin(async {
            let (mut tx, earlier) = lock(&self.0, table, id, row).await?;
            if earlier.is_none() {
                D::query(&mut tx, BEFORE_HANDLER, &[]).await?;
            }
            Ok((tx, earlier))
        })
    }

    fn prepare<'a>(
        tx: &'a mut Self::Transaction<'_>,
        table: &'a Table,
        id: &'a str,
        row: &'a Receipt,
    ) -> Sent<'a, (), StepFailure> {
        Box::pin(async {
            write::<D>(tx, table, id, row).await?;
            D::query(tx, BEFORE_HANDLER, &[]).await.map(drop)
        })
    }

    fn undo<'a>(tx: &'a mut Self::Transaction<'_>) -> Sent<'a, (), StepFailure> {
        Box::pin(async { D::query(tx, UNDO_HANDLER, &[]).await.map(drop) })
    }

    fn finish<'a>(
        tx: &'a mut Self::Transaction<'_>,
        table: &'a Table,
        id: &'a str,
        row: &'a Receipt,
    ) -> Sent<'a, (), StepFailure> {
        let sql =
            table.upsert("outcome = decode($3, 'base64')", "r.fence = $2::text::bigint AND r.outcome IS NOT NULL");
        let (fence, outcome) = (row.fence.to_string(), STANDARD.encode(row.outcome.as_deref().unwrap_or_default()));
        Box::pin(async move {
            let rows = D::query(tx, &sql, &[id, &fence, &outcome]).await?;
            if rows.is_empty() { Err("the provisional receipt was rolled back".into()) } else { Ok(()) }
        })
    }

    /// A working connection lacks the savepoint only if the handler has ended the transaction.
    fn was_ended<'a>(mut tx: Self::Transaction<'a>) -> BoxFuture<'a, bool> {
        Box::pin(async move {
            D::query(&mut tx, UNDO_HANDLER, &[]).await.is_err() && D::query(&mut tx, "ROLLBACK", &[]).await.is_ok()
        })
    }

    fn commit<'a>(tx: Self::Transaction<'a>) -> Sent<'a, (), StepFailure> {
        // The text may quote a row, so it stays out of the record.
        Box::pin(async {
            D::commit(tx).await.inspect_err(|error| tracing::warn!(%error, "the commit of a step failed"))
        })
    }

    fn fill<'a>(&'a mut self, table: &'a Table, id: &'a str, row: Receipt) -> Sent<'a, bool, StepFailure> {
        Box::pin(async move {
            let (mut tx, earlier) = lock(&self.0, table, id, &row).await?;
            if let Some(stored) = earlier {
                if stored.outcome.is_some() {
                    return Ok(false);
                }
                write::<D>(&mut tx, table, id, &Receipt { fence: row.fence.max(stored.fence), ..row }).await?;
            }
            D::commit(tx).await.map(|()| true)
        })
    }

    fn sqlstate(error: &StepFailure) -> Option<String> {
        #[cfg(feature = "sqlx")]
        if let Some(error) = error.get::<sqlx::Error>() {
            return Some(error.as_database_error()?.code()?.into_owned());
        }
        Some(error.get::<tokio_postgres::Error>()?.code()?.code().to_owned())
    }

    fn failed(error: StepFailure) -> ReceiptError<StepFailure> {
        ReceiptError::Handler(error)
    }
}

impl Receipts {
    /// Like [`clean_up`](Self::clean_up), through any library.
    ///
    /// # Errors
    /// If a statement fails, or Semel can't say which keys are open.
    pub async fn clean_up_in<D: Database>(
        &self,
        client: &Client,
        db: &D,
        older_than: Duration,
    ) -> Result<u64, StepFailure> {
        let (table, age) = (self.table_name(), format!("{} seconds", older_than.as_secs()));
        let old = format!("SELECT id::text AS value FROM {table} WHERE touched_at < now() - $1::text::interval");
        let list = format!("{old} AND id > $2 ORDER BY id LIMIT {PAGE_ROWS}");
        let delete = format!(
            "DELETE FROM {table} WHERE id IN ({old} AND id = ANY(string_to_array($2, ',')) FOR UPDATE SKIP LOCKED) \
             RETURNING id::text AS value"
        );
        let (mut deleted, mut after) = (0, String::new());
        loop {
            // Both statements of a transaction have the same now().
            let mut transaction = db.begin().await?;
            let mut ids = D::query(&mut transaction, &list, &[&age, &after]).await?;
            let Some(last) = ids.last() else { return Ok(deleted) };
            after.clone_from(last);
            let open = BTreeSet::from_iter(client.open_keys(ids.clone()).await?);
            ids.retain(|id| !open.contains(id));
            deleted += D::query(&mut transaction, &delete, &[&age, &ids.join(",")]).await?.len() as u64;
            D::commit(transaction).await?;
        }
    }

    pub(crate) fn table_name(&self) -> &str {
        &self.table.0
    }
}

//! Transactional receipts: exactly one effect in your own PostgreSQL database. Needs the feature `postgres`.
//!
//! The mutation and a receipt commit in one transaction, so after any crash the table tells whether the effect happened.
//! Whoever finds no receipt first leaves a fence row, which stops a slow owner from committing later.
//!
//! ```no_run
//! # use semel_client::{Client, Outcome, receipts::Receipts};
//! # async fn example(semel: Client, mut db: tokio_postgres::Client) -> Result<(), Box<dyn std::error::Error>> {
//! let receipts = Receipts::default();
//! receipts.create_table(&db).await?;
//!
//! let order = semel.operation("order.create").key("order-7").request_json(r#"{"amount":100}"#);
//! let done = receipts
//!     .run(order, &mut db, async |transaction| {
//!         transaction.execute("INSERT INTO orders (amount) VALUES (100)", &[]).await?;
//!         Ok::<_, tokio_postgres::Error>(Outcome::new(201).body("created"))
//!     })
//!     .await?;
//! # Ok(()) }
//! ```

#[cfg(feature = "serde")]
mod database;
mod run;
#[cfg(feature = "sqlx")]
mod sqlx;
mod table;
mod transaction;

use std::{collections::BTreeSet, convert::Infallible, time::Duration};

use http::{HeaderName, HeaderValue};
use semel_core::{json::Json, limits};
use semel_proto::v1;

#[cfg(feature = "serde")]
pub use self::database::Database;
#[cfg(feature = "sqlx")]
pub use self::sqlx::SqlxTransaction;
#[doc(hidden)]
pub use self::table::Receipt;
use self::table::Table;
pub(crate) use self::transaction::{Transacted, Writer, unfinished};
#[cfg(feature = "serde")]
pub(crate) use self::{database::Pooled, transaction::Connection};
use crate::{
    Client, Error, Finding, OnFailure, Outcome, Unresolved,
    reconcile::investigation::{Investigation, Investigator},
    stored::outcome_json,
};

/// How long a retry reserves the record while it reads the receipt.
const RESERVATION: Duration = Duration::from_secs(5);

/// Why a call of [`Receipts`] failed. `E` is the handler's error. Retrying with the same key is always safe.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum ReceiptError<E = Infallible> {
    /// The handler failed. The transaction was rolled back, and the request can run again.
    #[error(transparent)]
    Handler(E),
    /// A statement failed. The handler's changes were not committed.
    #[error(transparent)]
    Database(#[from] tokio_postgres::Error),
    /// A call to Semel failed.
    #[error("{0}")]
    Semel(#[from] Error),
    /// This attempt was so slow that it lost its claim. The handler did not run.
    #[error("this attempt lost its claim before it could start; retry with the same key")]
    Fenced,
    /// Semel would not accept the handler's outcome, so the transaction was rolled back.
    #[error("the transaction was rolled back because its outcome can't be stored: {0}")]
    InvalidOutcome(String),
    /// The handler sent `COMMIT` or `ROLLBACK` itself, so a part of its work may be committed. The key never runs
    /// again: a retry replays status 500 without a body.
    #[error("the handler ended the transaction, so the key was completed without a result; use a savepoint instead")]
    TransactionEnded,
    /// The table holds a receipt that can't be read.
    #[error("the stored receipt is invalid: {0}")]
    InvalidReceipt(String),
}

/// A receipts table. The default one is `semel_receipts`. Connect to the primary, never to a replica.
#[derive(Clone, Debug)]
pub struct Receipts {
    table: Table,
    outcome_bytes_max: usize,
    adopt: bool,
}

impl Default for Receipts {
    fn default() -> Self {
        Self::new("semel_receipts").expect("the default name is valid")
    }
}

/// What a row says about a request.
enum Evidence {
    Absent,
    Matches(Outcome),
    OtherRequest,
}

impl Receipts {
    /// Uses the table `name` or `schema.name`.
    ///
    /// # Errors
    /// [`Error::Configuration`] unless the name consists of letters, digits and underscores.
    pub fn new(table: &str) -> Result<Self, Error> {
        let table = Table::parse(table).ok_or_else(|| Error::Configuration {
            option: "table",
            problem: "expected NAME or SCHEMA.NAME, made of letters, digits and underscores".to_owned(),
        })?;
        Ok(Self { table, outcome_bytes_max: limits::OUTCOME_BYTES_MAX_DEFAULT as usize, adopt: false })
    }

    /// The largest body to commit. Set it to the policy's `outcome_bytes_max` if you changed that. Default: 1 MiB.
    #[must_use]
    pub fn outcome_bytes_max(mut self, bytes: usize) -> Self {
        self.outcome_bytes_max = bytes;
        self
    }

    /// Lets a missing receipt also free records that declared no `on_failure`, as those of releases before 0.3.0.
    /// Use it only if every attempt of the operation wrote receipts: any other would run twice. Default: false.
    #[must_use]
    pub fn adopt(mut self, adopt: bool) -> Self {
        self.adopt = adopt;
        self
    }

    /// Creates the table if it does not exist.
    ///
    /// # Errors
    /// If the statement fails.
    pub async fn create_table(&self, db: &tokio_postgres::Client) -> Result<(), tokio_postgres::Error> {
        self.table.create(db).await
    }

    /// Applies the server's rules before the commit: afterwards a refused outcome could never be recorded.
    fn validate(&self, outcome: &Outcome) -> Result<(), String> {
        let (bytes, max) = (outcome.body.as_ref().map_or(0, bytes::Bytes::len), self.outcome_bytes_max);
        if bytes > max {
            return Err(format!("the body has {bytes} bytes, and outcome_bytes_max is {max}"));
        }
        let (count_max, bytes_max) = (limits::OUTCOME_HEADERS_MAX, limits::OUTCOME_HEADER_BYTES_MAX);
        let bytes: usize = outcome.headers.iter().map(|(name, value)| name.len() + value.len()).sum();
        if outcome.headers.len() > count_max || bytes > bytes_max {
            return Err(format!("it may have {count_max} headers with {bytes_max} bytes in total"));
        }
        let mut names = BTreeSet::from(["content-type".to_owned()]);
        for (name, value) in &outcome.headers {
            let is_valid = HeaderName::try_from(name).is_ok() && HeaderValue::from_bytes(value.as_bytes()).is_ok();
            if !is_valid || !names.insert(name.to_ascii_lowercase()) {
                return Err(format!("the header {name:?} is invalid or repeated, or belongs in Outcome::content_type"));
            }
        }
        let max = limits::CONTENT_TYPE_BYTES_MAX;
        match &outcome.content_type {
            Some(text) if !(1..=max).contains(&text.len()) || !text.bytes().all(|b| (b' '..=b'~').contains(&b)) => {
                Err(format!("the content type must be 1 to {max} printable ASCII characters"))
            }
            _ => Ok(()),
        }
    }

    /// Completes a held record that has a receipt, or frees an adopted one that has none.
    pub(crate) async fn settle_held(
        &self,
        client: &Client,
        service: Option<&str>,
        id: v1::RecordId,
        db: &mut tokio_postgres::Client,
    ) -> Result<(), ReceiptError> {
        let record = client.get(v1::GetRequest { record: Some(id), with_outcome: None }).await?;
        let is_adopted = self.adopt && record.on_failure.is_none();
        if !is_adopted && !matches!(self.preview(db, &Unresolved::of_record(&record)).await?, Finding::Completed { .. })
        {
            return Ok(());
        }
        let mut investigator = Investigator::new("receipts".to_owned(), RESERVATION);
        investigator.services.extend(service.or(client.service()).map(str::to_owned));
        let investigation = Investigation::open(client, &record, &investigator).await?;
        let finding = match (self.resolve(db, &investigation.question()).await?, investigation.owner_may_act_for()) {
            (Finding::NoEffect { .. }, Some(wait)) => Finding::unknown("no receipt; waiting for effect_ms_max", wait),
            (finding, _) => finding,
        };
        Ok(investigation.conclude(finding).await?)
    }

    /// Whether a missing receipt may free this record.
    #[doc(hidden)]
    pub fn expects_receipt(&self, record: &Unresolved) -> bool {
        record.on_failure().map_or(self.adopt, |method| method == OnFailure::Receipt)
    }

    /// What a row that was read without a lock says about this record.
    #[doc(hidden)]
    pub fn finding(&self, receipt: &Receipt, record: &Unresolved) -> Result<Finding, ReceiptError> {
        Ok(match evidence(receipt, |digest| record.fingerprints.iter().any(|own| own.digest() == digest))? {
            Evidence::Matches(outcome) => {
                if let Ok(fence) = u64::try_from(receipt.fence) {
                    record.receipt_fence.get_or_init(|| fence);
                }
                Finding::completed(outcome, "the database has its receipt")
            }
            _ if !self.expects_receipt(record) => Finding::unknown(
                "no receipt, but the attempt promised none; check its effect, or adopt it if it did use receipts",
                Duration::from_millis(limits::RETRY_AFTER_MS_INDETERMINATE.into()),
            ),
            Evidence::OtherRequest => Finding::no_effect("the key has the receipt of a different request"),
            Evidence::Absent => Finding::no_effect("the database has no receipt"),
        })
    }

    /// Answers a [`Reconciler`](crate::Reconciler)'s question from the table. Without a receipt, a fence row is
    /// committed first, so that there never will be one. If the attempt promised no receipt, the answer is then unknown.
    ///
    /// # Errors
    /// If the row can't be locked or read. Report that as [`Finding::unknown`].
    pub async fn resolve(&self, db: &mut tokio_postgres::Client, record: &Unresolved) -> Result<Finding, ReceiptError> {
        if !self.expects_receipt(record) {
            return self.preview(db, record).await;
        }
        let (transaction, mut receipt) = self.table.lock(db, &record.downstream_key).await?;
        if let Some(fence) = receipt.fence_against(record) {
            receipt.fence = fence;
            self.table.write(&transaction, &record.downstream_key, &receipt).await?;
        }
        transaction.commit().await?;
        self.fenced_finding(&receipt, record)
    }

    /// What a row says once it was locked, and [`Receipt::fence_against`] was committed.
    #[doc(hidden)]
    pub fn fenced_finding(&self, receipt: &Receipt, record: &Unresolved) -> Result<Finding, ReceiptError> {
        let finding = self.finding(receipt, record)?;
        if matches!(finding, Finding::NoEffect { .. }) {
            record.cite_missing_receipt(self.adopt);
        }
        Ok(finding)
    }

    /// What the table says now, without a lock or a fence row. For dry runs: the finding must not be applied.
    #[doc(hidden)]
    pub async fn preview(&self, db: &tokio_postgres::Client, record: &Unresolved) -> Result<Finding, ReceiptError> {
        self.finding(&self.table.peek(db, &record.downstream_key).await?, record)
    }

    /// Checks that the table exists and can be read.
    #[doc(hidden)]
    pub async fn check(&self, db: &tokio_postgres::Client) -> Result<(), tokio_postgres::Error> {
        self.table.peek(db, "").await.map(drop)
    }

    /// Deletes the rows that have not been used for `older_than`, except those of open records, and returns their number.
    ///
    /// `older_than` must be at least the evidence window (30 days by default). The client's token needs the
    /// `finish` or `reconcile` permission. In a cluster with several tenants, nothing is deleted unless it has `cluster`
    /// instead, or the nodes list its tenant in `receipts.tenants_with_own_table`.
    ///
    /// # Errors
    /// If a statement fails, or Semel can't say which keys are open. No row is deleted without its answer.
    pub async fn clean_up(
        &self,
        client: &Client,
        db: &tokio_postgres::Client,
        older_than: Duration,
    ) -> Result<u64, ReceiptError> {
        let cutoff = Table::cutoff(db, older_than).await?;
        let (mut deleted, mut after) = (0, String::new());
        loop {
            let mut ids = self.table.old_ids(db, &after, cutoff).await?;
            let Some(last) = ids.last() else { return Ok(deleted) };
            after.clone_from(last);
            let open = BTreeSet::from_iter(client.open_keys(ids.clone()).await?);
            ids.retain(|id| !open.contains(id));
            deleted += self.table.delete(db, &ids, cutoff).await?;
        }
    }
}

fn evidence<E>(receipt: &Receipt, matches: impl Fn(&[u8]) -> bool) -> Result<Evidence, ReceiptError<E>> {
    let Some(outcome) = &receipt.outcome else { return Ok(Evidence::Absent) };
    match receipt.fingerprint.as_deref() {
        Some(digest) if matches(digest) => Json::parse(outcome)
            .map_err(|error| format!("its outcome is not JSON: {error}"))
            .and_then(|json| outcome_json::decode(&json))
            .map(Evidence::Matches)
            .map_err(ReceiptError::InvalidReceipt),
        Some(digest) if digest.len() == 32 => Ok(Evidence::OtherRequest),
        // Something committed, and nothing shows that it was a different request.
        _ => Err(ReceiptError::InvalidReceipt("its fingerprint is not a 32-byte digest".to_owned())),
    }
}

fn bigint(position: u64) -> i64 {
    i64::try_from(position).expect("log positions stay below 2^63")
}

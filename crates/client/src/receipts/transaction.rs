//! The one routine that commits a handler's writes with their receipt, for [`Receipts::run`] and for transaction steps.

use std::fmt;

use futures_util::future::BoxFuture;
use semel_proto::v1;
use tracing::{Instrument, Span};

use super::{Evidence, Receipt, ReceiptError, Receipts, bigint, evidence, table::Table};
use crate::{Error, Outcome, attempt::protocol::may_try_again, stored::outcome_json, values::outcome::NOT_STORED};

/// The attempt that runs a transaction.
pub(crate) struct Writer<'a> {
    /// The downstream key, which names the row.
    pub(crate) key: String,
    pub(crate) fence: u64,
    /// The first is written, and any of them is accepted.
    pub(crate) fingerprints: Vec<v1::Fingerprint>,
    pub(crate) is_recovering: bool,
    /// Whether a rollback is followed by a fence row, which speaks for a step's earlier attempts too.
    pub(crate) must_fence: bool,
    /// Whether a refusal undoes the handler's writes, as in a step.
    pub(crate) undoes_refusal: bool,
    /// Fails if the attempt has lost its claim.
    pub(crate) confirm: BoxFuture<'a, Result<(), Error>>,
    pub(crate) span: Span,
    /// Afterwards: the fence of the attempt that has written the receipt.
    pub(crate) receipt_fence: Option<u64>,
    /// Afterwards: whether that fence row is committed.
    pub(crate) is_fenced: bool,
}

/// How the writer's transaction ended.
pub(crate) enum Transacted {
    Committed(Outcome),
    /// An earlier attempt had committed.
    Found(Outcome),
    /// The handler ended the transaction itself.
    Ended,
    Conflict,
    /// This attempt or an earlier one may have committed.
    Unknown(String),
}

/// Boxed, because the compiler can't tell that a trait's own future with these lifetimes is `Send`.
pub(super) type Sent<'a, T, E> = BoxFuture<'a, Result<T, E>>;
/// A transaction, and the row that was there before it.
pub(super) type Locked<T> = (T, Option<Receipt>);

/// The statements of the routine, in one library. `E` is the handler's error.
pub(crate) trait Connection<E> {
    /// Dropping it rolls it back.
    type Transaction<'a>;
    type Error: fmt::Display;

    /// Starts a transaction. For a new key it [prepares](Self::prepare) this row. Any other row is locked and returned.
    fn begin<'a>(
        &'a mut self,
        table: &'a Table,
        id: &'a str,
        row: &'a Receipt,
    ) -> Sent<'a, Locked<Self::Transaction<'a>>, Self::Error>;

    /// Overwrites the locked row, and sets the savepoint before the handler.
    fn prepare<'a>(
        tx: &'a mut Self::Transaction<'_>,
        table: &'a Table,
        id: &'a str,
        row: &'a Receipt,
    ) -> Sent<'a, (), Self::Error>;

    /// Undoes the handler's writes, and keeps the row's lock.
    fn undo<'a>(tx: &'a mut Self::Transaction<'_>) -> Sent<'a, (), Self::Error>;

    /// Replaces the provisional receipt's outcome. Fails if that receipt was rolled back.
    fn finish<'a>(
        tx: &'a mut Self::Transaction<'_>,
        table: &'a Table,
        id: &'a str,
        row: &'a Receipt,
    ) -> Sent<'a, (), Self::Error>;

    /// Rolls back, and returns whether the handler had already committed or rolled back by itself.
    fn was_ended<'a>(tx: Self::Transaction<'a>) -> BoxFuture<'a, bool>;

    fn commit<'a>(tx: Self::Transaction<'a>) -> Sent<'a, (), Self::Error>;

    /// Commits this row. Returns false if there is a receipt already.
    fn fill<'a>(&'a mut self, table: &'a Table, id: &'a str, row: Receipt) -> Sent<'a, bool, Self::Error>;

    /// The error's SQLSTATE, if the library shows it.
    fn sqlstate(error: &Self::Error) -> Option<String>;

    fn failed(error: Self::Error) -> ReceiptError<E>;
}

impl Receipts {
    /// Runs the handler unless the table has a receipt. After an error, this attempt has committed nothing.
    pub(crate) async fn transact<E, C: Connection<E>>(
        &self,
        writer: &mut Writer<'_>,
        db: &mut C,
        handler: impl AsyncFnOnce(&mut C::Transaction<'_>) -> Result<Outcome, E>,
    ) -> Result<Transacted, ReceiptError<E>> {
        let transacted = self.commit(writer, db, handler).await;
        if transacted.is_err() && writer.must_fence {
            writer.is_fenced = db.fill(&self.table, &writer.key, fence_row(writer)).await.unwrap_or(false);
        }
        transacted
    }

    /// Every early return drops the transaction, which rolls it back.
    async fn commit<E, C: Connection<E>>(
        &self,
        writer: &mut Writer<'_>,
        db: &mut C,
        handler: impl AsyncFnOnce(&mut C::Transaction<'_>) -> Result<Outcome, E>,
    ) -> Result<Transacted, ReceiptError<E>> {
        let (table, id, provisional, mut tries) = (&self.table, &writer.key.clone(), provisional(writer), 1);
        // The handler can be called only once, so a conflict is tried again only before it.
        let (mut tx, earlier) = loop {
            match db.begin(table, id, &provisional).await {
                Ok(locked) => break locked,
                Err(error) if C::sqlstate(&error).is_some_and(|state| is_conflict(&state)) && may_try_again(tries) => {
                    tries += 1
                }
                Err(error) => match C::failed(error) {
                    ReceiptError::Database(error) if writer.is_recovering => {
                        let cause = error.as_db_error().map_or_else(|| error.to_string(), |it| it.message().to_owned());
                        return Ok(Transacted::Unknown(format!(
                            "an earlier attempt's receipt could not be read: {cause}"
                        )));
                    }
                    error => return Err(error),
                },
            }
        };
        if let Some(found) = admit::<E>(earlier.as_ref(), writer).await? {
            return Ok(found);
        }
        if earlier.is_some() {
            C::prepare(&mut tx, table, id, &provisional).await.map_err(C::failed)?;
        }
        let stored = async {
            let outcome = handler(&mut tx).instrument(writer.span.clone()).await.map_err(ReceiptError::Handler)?;
            self.validate(&outcome).map_err(ReceiptError::InvalidOutcome)?;
            if writer.undoes_refusal && outcome.is_declined() {
                C::undo(&mut tx).await.map_err(C::failed)?;
            }
            let row = Receipt::new(provisional.fence, None, Some(outcome_json::encode(&outcome).into_bytes()));
            C::finish(&mut tx, table, id, &row).await.map_err(C::failed)?;
            Ok(outcome)
        };
        let outcome = match stored.await {
            Ok(outcome) => outcome,
            Err(error) => {
                if !C::was_ended(tx).await {
                    return Err(error);
                }
                if let Err(error) = db.fill(table, id, self::provisional(writer)).await {
                    tracing::warn!(%error, "could not write a receipt after the handler ended its transaction");
                }
                return Ok(Transacted::Ended);
            }
        };
        match C::commit(tx).await.map_err(C::failed) {
            Ok(()) => Ok(Transacted::Committed(outcome)),
            Err(ReceiptError::Database(error)) if !is_rollback(&error) => {
                Ok(Transacted::Unknown(format!("the commit was not confirmed: {error}")))
            }
            Err(error @ ReceiptError::Database(_)) => Err(error),
            // Only the table tells what another library's error means. The row's lock waits for a commit in flight.
            Err(error) if db.fill(table, id, fence_row(writer)).await.unwrap_or(false) => Err(error),
            Err(_) => Ok(Transacted::Unknown("the commit was not confirmed".to_owned())),
        }
    }
}

/// The receipt that is written first, so that a handler that commits by itself commits a receipt too.
fn provisional(writer: &Writer<'_>) -> Receipt {
    let fingerprint = writer.fingerprints.first().map(|first| first.digest.to_vec());
    Receipt::new(bigint(writer.fence), fingerprint, Some(outcome_json::encode(&unfinished()).into_bytes()))
}

/// Decides by the locked row, if there was one before. `None` means that the handler may run.
async fn admit<E>(earlier: Option<&Receipt>, writer: &mut Writer<'_>) -> Result<Option<Transacted>, ReceiptError<E>> {
    let (fence, none) = (bigint(writer.fence), Receipt::default());
    let receipt = earlier.unwrap_or(&none);
    writer.receipt_fence = u64::try_from(if receipt.outcome.is_some() { receipt.fence } else { fence }).ok();
    match evidence(receipt, |digest| writer.fingerprints.iter().any(|own| own.digest == digest))? {
        Evidence::Matches(outcome) => return Ok(Some(Transacted::Found(outcome))),
        Evidence::OtherRequest => return Ok(Some(Transacted::Conflict)),
        Evidence::Absent if receipt.fence > fence => return Err(ReceiptError::Fenced),
        Evidence::Absent => {}
    }
    // A paused owner may have outlived the row that would have stopped it. From here on, the lock protects the row.
    match writer.confirm.as_mut().await {
        Err(error) if error.ends_ownership() => return Err(ReceiptError::Fenced),
        confirmed => confirmed?,
    }
    Ok(None)
}

/// A row that stops the earlier attempts.
fn fence_row(writer: &Writer<'_>) -> Receipt {
    Receipt::new(bigint(writer.fence), None, None)
}

/// The outcome in a provisional receipt.
pub(crate) fn unfinished() -> Outcome {
    Outcome::new(500).header(NOT_STORED, "true")
}

/// A serialization failure or a deadlock.
fn is_conflict(sqlstate: &str) -> bool {
    matches!(sqlstate, "40001" | "40P01")
}

/// Whether a failed `COMMIT` certainly rolled back: after a conflict, or for a deferred constraint or trigger.
fn is_rollback(error: &tokio_postgres::Error) -> bool {
    error
        .code()
        .map(|state| state.code())
        .is_some_and(|code| is_conflict(code) || code.starts_with("23") || code == "P0001")
}

//! Runs an operation in a transaction with a receipt.

use semel_proto::v1::State;
use tokio_postgres::Transaction;

use super::{ReceiptError, Receipts, Transacted, Writer, unfinished};
use crate::{Claim, Conflict, Done, Error, Found, Operation, Outcome, Verdict};

impl Receipts {
    /// Runs the handler in a transaction that commits at most once for the operation's key.
    ///
    /// The handler must have no effect outside the transaction, and must not end it. After a crash, or a
    /// [`Done::Indeterminate`] from a commit that was not confirmed, a retry reads the receipt and replays or runs.
    ///
    /// A record that was left open without the promise of a receipt stays indeterminate, unless the table has its
    /// receipt or [`adopt`](Self::adopt) is set. Only these two cases need the `reconcile` permission.
    ///
    /// # Errors
    /// See [`ReceiptError`]. After any error but `TransactionEnded`, this attempt has committed nothing.
    pub async fn run<E>(
        &self,
        operation: Operation,
        db: &mut tokio_postgres::Client,
        handler: impl AsyncFnOnce(&mut Transaction<'_>) -> Result<Outcome, E>,
    ) -> Result<Done, ReceiptError<E>> {
        let operation = operation.staged_with_digest()?;
        let (id, mut found) = operation.claim_with_receipt().await?;
        if let Found::Indeterminate(_) = &found {
            if let Err(error) =
                self.settle_held(&operation.client(), operation.request().service.as_deref(), id, db).await
            {
                tracing::warn!(%error, "could not settle an unknown outcome from its receipt");
            }
            found = operation.claim_with_receipt().await?.1;
        }
        let claim = match found.started().await? {
            Ok(claim) => claim,
            Err(done) => return Ok(*done),
        };
        let (transacted, receipt_fence) = match writer_of(&operation, &claim).await {
            Ok(mut writer) => (self.transact(&mut writer, db, handler).await, writer.receipt_fence),
            Err(error) => (Err(error.into()), None),
        };
        conclude(claim, transacted, receipt_fence).await
    }
}

async fn writer_of<'a>(operation: &Operation, claim: &'a Claim) -> Result<Writer<'a>, Error> {
    // The attempts at a typed request can differ in scheme 1, and the receipt must have the record's digest.
    let own = &operation.request().fingerprints;
    let earlier = if own.len() > 1 { claim.earlier_fingerprints().await? } else { Vec::new() };
    Ok(Writer {
        key: claim.downstream_key().to_owned(),
        fence: claim.fence(),
        fingerprints: [&earlier[..], own].concat(),
        is_recovering: claim.recovering(),
        must_fence: false,
        undoes_refusal: false,
        confirm: claim.confirm(),
        span: claim.run.span(),
        receipt_fence: None,
        is_fenced: false,
    })
}

/// Reports how the transaction has ended.
async fn conclude<E>(
    mut claim: Claim,
    transacted: Result<Transacted, ReceiptError<E>>,
    receipt_fence: Option<u64>,
) -> Result<Done, ReceiptError<E>> {
    claim.note_receipt_fence(receipt_fence);
    let transacted = match transacted {
        Ok(transacted) => transacted,
        Err(error) => {
            release(claim, "the transaction was not committed").await;
            return Err(error);
        }
    };
    match transacted {
        Transacted::Committed(outcome) => Ok(Done::Ran(complete(claim, outcome).await)),
        Transacted::Found(outcome) => {
            claim.run.end("replayed");
            Ok(Done::Replayed(complete(claim, outcome).await))
        }
        Transacted::Ended => {
            claim.run.end("failed");
            complete(claim, unfinished()).await;
            Err(ReceiptError::TransactionEnded)
        }
        Transacted::Conflict => {
            claim.run.end("conflict");
            release(claim, "the key has the receipt of a different request").await;
            Ok(Done::Conflict(Conflict { state: State::Completed, since: None }))
        }
        Transacted::Unknown(reason) => Ok(claim.finish(Verdict::unknown(reason)).await?),
    }
}

/// The outcome is durable in the receipt, so the caller gets it even if Semel can't be told now.
async fn complete(claim: Claim, outcome: Outcome) -> Outcome {
    if let Err(error) = claim.complete(outcome.clone()).await {
        tracing::warn!(%error, "the record will be completed from its receipt by a retry or a reconciler");
    }
    outcome
}

async fn release(claim: Claim, evidence: &str) {
    if let Err(error) = claim.release(evidence).await {
        tracing::debug!(%error, "could not release the key; it will be settled from the receipts table");
    }
}

//! Transaction steps, for tokio-postgres and for any other library.

use serde::{Serialize, de::DeserializeOwned};

use super::{StepError, StepFailure, Steps, progress::Entered, results, running::Ended};
use crate::{
    Done, Error, OnFailure, Outcome,
    outcome::NOT_STORED,
    receipts::{Database, ReceiptError, Receipts, UNDO_HANDLER},
    value::lossless_json,
};

impl Steps {
    /// Calls the function in a transaction that also stores its result, and commits it. After a failure, a retry finds
    /// that result or runs the transaction. [`Declined`](crate::Declined) undoes the function's writes, and is stored
    /// instead. The other rules are those of [`Receipts::run`].
    ///
    /// # Errors
    /// See [`StepError`].
    pub async fn transaction<T: Serialize + DeserializeOwned + PartialEq>(
        &self,
        name: &str,
        receipts: &Receipts,
        db: &mut tokio_postgres::Client,
        function: impl AsyncFnOnce(&mut tokio_postgres::Transaction<'_>) -> Result<T, StepFailure>,
    ) -> Result<T, StepError> {
        let (step, mut first) = (self.progress.enter(name, self.key())?, None);
        let run = receipts.run(step.operation(false).on_failure(OnFailure::Receipt), db, async |transaction| {
            step.note_known();
            let outcome = self.before_commit(name, function(transaction).await, &mut first)?;
            if outcome.is_declined() {
                transaction.batch_execute(UNDO_HANDLER).await?;
            }
            Ok(outcome)
        });
        let result = step.enclose(true, Box::pin(run)).await;
        self.after_transaction(name, step, result, first).await
    }

    /// Like [`transaction`](Self::transaction), through any library for PostgreSQL. A replay takes no connection, and
    /// the [worker](crate::Client::start_worker) deletes the old receipts.
    ///
    /// # Errors
    /// See [`StepError`].
    pub async fn transaction_in<T: Serialize + DeserializeOwned + PartialEq, D: Database>(
        &self,
        name: &str,
        receipts: &Receipts,
        db: &D,
        function: impl AsyncFnOnce(&mut D::Transaction) -> Result<T, StepFailure>,
    ) -> Result<T, StepError> {
        let (step, mut first) = (self.progress.enter(name, self.key())?, None);
        self.progress.link.functions.tables.add(name, receipts, db);
        let run = receipts.run_step(step.operation(false).on_failure(OnFailure::Receipt), db, async |transaction| {
            step.note_known();
            self.before_commit(name, function(transaction).await, &mut first)
        });
        let result = step.enclose(true, Box::pin(run)).await;
        self.after_transaction(name, step, result, first).await
    }

    /// The outcome for the receipt. `first` gets the value, unless that is to be read from the outcome.
    fn before_commit<T: Serialize + DeserializeOwned + PartialEq>(
        &self,
        name: &str,
        result: Result<T, StepFailure>,
        first: &mut Option<T>,
    ) -> Result<Outcome, StepFailure> {
        let value = match result {
            Ok(value) => value,
            Err(failure) => return failure.refusal().map(|refusal| refusal.outcome()),
        };
        self.progress.count_effects(1);
        if !self.progress.is_durable {
            return Ok(Outcome::from_value(first.insert(value)));
        }
        let outcome = results::outcome_of(lossless_json(&value));
        if outcome.headers.contains_key(NOT_STORED) {
            let problem = "it is rolled back, because its result is too large or does not survive JSON; return an id";
            return Err(StepError::semel(name, Error::setting("step", problem)).into());
        }
        Ok(outcome)
    }

    async fn after_transaction<T: Serialize + DeserializeOwned + PartialEq>(
        &self,
        name: &str,
        step: Entered<'_>,
        result: Result<Done, ReceiptError<StepFailure>>,
        first: Option<T>,
    ) -> Result<T, StepError> {
        if first.is_none() && matches!(result, Err(ReceiptError::Semel(Error::Unrecorded { .. }))) {
            self.progress.note_unreported_receipt();
        }
        self.progress.refresh_method().await;
        let ended = match (result, first) {
            (Ok(Done::Ran(outcome)), Some(value)) => {
                Ended::Ran { value, is_stored: !outcome.headers.contains_key(NOT_STORED) }
            }
            (Ok(done), _) => Ended::Found(Box::new(done)),
            (Err(error), _) => Ended::Failed(match error {
                ReceiptError::Handler(failure) => failure.named(name),
                ReceiptError::Semel(error) => StepError::semel(name, self.progress.explain_loss(error).await),
                ReceiptError::Database(error) => StepFailure::from(error).named(name),
                error => StepFailure::from(error.to_string()).named(name),
            }),
        };
        step.leave(self.checked(name, ended).and_then(|ended| ended.value(name)))
    }
}

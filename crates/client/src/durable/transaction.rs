//! Transaction steps, for tokio-postgres and for any other library.

use std::sync::Arc;

use serde::{Serialize, de::DeserializeOwned};

use super::{
    StepName,
    attempt::{Attempt, Turn},
    step::{Step, outcome_of},
};
use crate::{
    Client, Conflict, Done, Error, IntoFailure, OnFailure, Outcome, StepError, StepFailure,
    attempt::{
        Owner,
        protocol::{Ending, Given, Kind, Subject},
    },
    receipts::{Connection, Database, Pooled, ReceiptError, Receipts, Transacted, Writer, unfinished},
    values::{
        outcome::NOT_STORED,
        results::{watching_refusals, with_causes},
    },
};

impl Attempt {
    pub(crate) async fn transaction<T: Serialize + DeserializeOwned + PartialEq, E: IntoFailure>(
        self: &Arc<Self>,
        StepName { name, key, .. }: StepName<'_>,
        receipts: &Receipts,
        db: &mut tokio_postgres::Client,
        function: impl AsyncFnOnce(&mut tokio_postgres::Transaction<'_>) -> Result<T, E>,
    ) -> Result<T, StepError> {
        let mut step = self.begin(name, self.step_claim(name, key, OnFailure::Receipt), Kind::Transaction)?;
        step.with(|lane| lane.reads_receipts = true);
        let mut turn = step.next().await;
        if let Turn::Unknown(record, tried) = turn {
            let client = Client { link: Arc::clone(&self.link) };
            if let Err(error) = Box::pin(receipts.settle_held(&client, None, record, db)).await {
                tracing::warn!(error = %with_causes(&error), "could not settle an unknown outcome from its receipt");
            }
            drop(tried);
            turn = step.next().await;
        }
        step.transact(turn, receipts, db, function).await
    }

    pub(crate) async fn transaction_in<T: Serialize + DeserializeOwned + PartialEq, E: IntoFailure, D: Database>(
        self: &Arc<Self>,
        StepName { name, key, .. }: StepName<'_>,
        receipts: &Receipts,
        db: &D,
        function: impl AsyncFnOnce(&mut D::Transaction) -> Result<T, E>,
    ) -> Result<T, StepError> {
        let mut step = self.begin(name, self.step_claim(name, key, OnFailure::Receipt), Kind::Transaction)?;
        let turn = step.next().await;
        step.transact(turn, receipts, &mut Pooled(db.clone()), function).await
    }
}

fn storable<T: Serialize + DeserializeOwned + PartialEq>(
    name: &str,
    result: Result<T, impl IntoFailure>,
) -> Result<Outcome, StepFailure> {
    let outcome = outcome_of(result)?;
    if outcome.headers.contains_key(NOT_STORED) {
        let problem = "it is rolled back, because its result is too large or does not survive JSON; return an id";
        return Err(StepError::misuse(name, problem).into());
    }
    Ok(outcome)
}

impl<'a> Step<'a> {
    async fn transact<T: Serialize + DeserializeOwned + PartialEq, E: IntoFailure, C: Connection<StepFailure>>(
        mut self,
        turn: Turn,
        receipts: &Receipts,
        db: &mut C,
        function: impl AsyncFnOnce(&mut C::Transaction<'_>) -> Result<T, E>,
    ) -> Result<T, StepError> {
        if let Turn::Give(given) = turn {
            return self.value(given, None);
        }
        let (name, mut writer) = (self.name, self.writer());
        let transact = receipts.transact(&mut writer, db, async |tx| storable(name, function(tx).await));
        let (transacted, has_refusal) = watching_refusals(self.enclose(Box::pin(transact))).await;
        let transacted = transacted.map_err(|error| match error {
            ReceiptError::Handler(failure) => ReceiptError::Handler(failure.or_hidden_refusal(name, has_refusal)),
            error => error,
        });
        let error = self.end_transaction(writer, transacted);
        let Turn::Give(given) = self.next().await else { unreachable!("a transaction runs once in an attempt") };
        // A function that has ended its transaction has an outcome, and an error too.
        self.value(if error.is_some() { Given::Error } else { given }, error)
    }

    fn writer(&self) -> Writer<'a> {
        let attempt = self.attempt;
        self.with(|lane| Writer {
            key: lane.grant.downstream_key().to_owned(),
            fence: lane.grant.fence(),
            fingerprints: attempt.call.claim.fingerprints.clone(),
            is_recovering: lane.grant.recovering(),
            must_fence: lane.grant.recovering(),
            undoes_refusal: true,
            confirm: attempt.confirm(Subject::Step(self.id)),
            span: self.run.span(),
            receipt_fence: None,
            is_fenced: false,
        })
    }

    fn end_transaction(
        &self,
        writer: Writer<'_>,
        transacted: Result<Transacted, ReceiptError<StepFailure>>,
    ) -> Option<StepError> {
        let (name, Writer { receipt_fence, is_fenced, .. }) = (self.name, writer);
        self.with(|lane| (lane.receipt_fence, lane.is_fenced) = (receipt_fence, is_fenced));
        let rolled_back = match transacted {
            Ok(Transacted::Committed(outcome) | Transacted::Found(outcome)) => return self.ended(Ok(outcome)),
            Ok(Transacted::Ended) => {
                let error = StepFailure::from(<ReceiptError>::TransactionEnded.to_string()).named(name);
                let error = self.attempt.fail(error);
                self.ended(Ok(unfinished()));
                return Some(error);
            }
            Ok(Transacted::Unknown(reason)) => {
                return self.ended(Err((Ending::Error, StepError::semel(name, Error::Unfinished { reason }))));
            }
            Ok(Transacted::Conflict) => {
                let done = Box::new(Done::Conflict(Conflict { state: semel_proto::v1::State::Completed, since: None }));
                StepError::NoOutcome { name: name.to_owned(), done }
            }
            Err(ReceiptError::Handler(failure)) if let Some(error) = self.note_needs_person(&failure) => {
                return self.ended(Err((Ending::NeedsPerson, error)));
            }
            Err(ReceiptError::Handler(failure)) => failure.named(name),
            Err(ReceiptError::Semel(error)) => StepError::semel(name, error),
            Err(ReceiptError::Database(error)) => StepFailure::from(error).named(name),
            Err(error) => StepFailure::from(error.to_string()).named(name),
        };
        self.ended(Err((Ending::NoEffect, rolled_back)))
    }

    fn value<T: Serialize + DeserializeOwned + PartialEq>(
        self,
        given: Given,
        error: Option<StepError>,
    ) -> Result<T, StepError> {
        let (attempt, name) = (self.attempt, self.name);
        attempt.value_of(name, &self.outcome(given, error)?.expect("a transaction is never optional"))
    }
}

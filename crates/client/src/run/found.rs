//! What a claim has found.

use crate::{
    Claim, Conflict, Done, Error, Expired, InProgress, Indeterminate, Outcome, Verdict,
    transport::telemetry::Measurement,
};

/// What [`Operation::claim`](crate::Operation::claim) found.
#[derive(Debug)]
pub enum Found {
    /// The caller owns the record now.
    New(Claim),
    /// It was done before: this is the outcome, byte for byte.
    Completed(Outcome),
    /// The key belongs to another request.
    Conflict(Conflict),
    /// Another attempt is in progress.
    InProgress(InProgress),
    /// Nobody knows whether the effect happened.
    Indeterminate(Indeterminate),
    /// The key can't run again, and its outcome is no longer available.
    Expired(Expired),
}

impl Found {
    pub(super) fn of(done: Done) -> Self {
        match done {
            Done::Ran(outcome) | Done::Replayed(outcome) => Found::Completed(outcome),
            Done::Conflict(conflict) => Found::Conflict(conflict),
            Done::InProgress(other) => Found::InProgress(other),
            Done::Indeterminate(unknown) => Found::Indeterminate(unknown),
            Done::Expired(expired) => Found::Expired(expired),
        }
    }

    /// Ends the run's measurement, or leaves that to the claim.
    pub(crate) fn measured(mut self, mut run: Measurement) -> Self {
        match &mut self {
            Found::New(claim) => {
                run.set_result("failed");
                claim.run = run;
            }
            Found::Completed(_) => run.end("replayed"),
            Found::Conflict(_) => run.end("conflict"),
            Found::InProgress(_) => run.end("in_progress"),
            Found::Indeterminate(_) => run.end("indeterminate"),
            Found::Expired(_) => run.end("expired"),
        }
        self
    }

    /// The [started](Claim::start) claim, or the result of a run whose handler is not called. If a cancel wins the race
    /// with the start, that is what a retry would find.
    pub(crate) async fn started(self) -> Result<Result<Claim, Box<Done>>, Error> {
        Ok(Err(Box::new(match self {
            Found::New(claim) => match claim.start().await {
                Err(Error::Cancelled) => *Done::cancelled(),
                started => return started.map(Ok),
            },
            Found::Completed(outcome) => Done::Replayed(outcome),
            Found::Conflict(conflict) => Done::Conflict(conflict),
            Found::InProgress(other) => Done::InProgress(other),
            Found::Indeterminate(unknown) => Done::Indeterminate(unknown),
            Found::Expired(expired) => Done::Expired(expired),
        })))
    }

    /// Runs the handler if the claim was granted, and reports its verdict.
    pub(super) async fn run(self, handler: impl AsyncFnOnce(&Claim) -> Verdict) -> Result<Done, Error> {
        match self.started().await? {
            Ok(claim) => {
                let verdict = claim.supervise(handler(&claim)).await;
                claim.finish(verdict).await
            }
            Err(done) => Ok(*done),
        }
    }
}

//! One attempt at a call, by its caller or by a worker.

use std::{panic::AssertUnwindSafe, sync::Arc};

use futures_util::{FutureExt, future::BoxFuture};
use semel_proto::wire;

use super::{CallError, input::Input};
use crate::{Claim, Error, Outcome, StepError, StepFailure, Steps, steps::results};

type Running = BoxFuture<'static, Result<Outcome, StepFailure>>;
/// A function without its types. It takes the name for its errors, and fails if it can't read the input.
pub(super) type Body = Arc<dyn Fn(&str, Steps, &Input) -> Result<Running, StepError> + Send + Sync>;

/// Returns the recorded outcome. It must run in a task of its own, so that it is never cancelled.
pub(super) async fn run(claim: Claim, body: Body, input: Input) -> Result<Outcome, CallError> {
    let (name, steps) = (&claim.record().operation, claim.steps().expect("a grant without steps was refused"));
    let progress = Arc::clone(&steps.progress);
    if !progress.is_durable {
        claim.release_unstarted("the server does not support durable functions").await;
        return Err(CallError::Other(StepError::semel(name, unsupported())));
    }
    let mut claim = claim.start(false).await.map_err(|error| CallError::interrupted(name, error))?;
    let function = claim.supervise(async {
        let running = body(name, steps, &input)?;
        running.await
    });
    let result = AssertUnwindSafe(function).catch_unwind().await.unwrap_or_else(|_| Err("it panicked".into()));
    let result = result.or_else(|failure| failure.refusal().map(|refusal| refusal.outcome()));
    progress.wait_for_steps().await;
    let cause = match (result.map_err(|failure| failure.named(name)), progress.failure()) {
        (Ok(outcome), None) => {
            let fallback = results::fallback(&outcome);
            match claim.complete_call(&progress, outcome.clone(), fallback).await {
                Ok(fits) => return Ok(if fits { outcome } else { Outcome::of_message(fallback()) }),
                Err(error) if error.is_final() => StepError::semel(name, error),
                Err(error) => return Err(CallError::interrupted(name, error)),
            }
        }
        // The function has passed on the original, whose source still has its type.
        (Err(own), Some(copy)) if own.to_string() == copy.to_string() => own,
        (_, Some(error)) | (Err(error), None) => error,
    };
    if let Some(deferred) = progress.deferred() {
        // A report that fails is queued or logged.
        let _ = deferred.send_alone().await;
    }
    Err(match claim.end_attempt(&cause.reason()).await {
        Ok(wire::State::Absent) => CallError::Other(cause),
        Err(Error::Cancelled) => CallError::interrupted(name, Error::Cancelled),
        _ => CallError::pending(cause),
    })
}

pub(super) fn unsupported() -> Error {
    Error::setting("durable", "the server does not support durable functions; upgrade every node to 0.5.0 first")
}

//! Claims a call, for its caller or for a worker, and runs the attempt that is granted.

use std::{
    sync::{Arc, Weak},
    time::Duration,
};

use futures_util::{FutureExt, future::BoxFuture};
use semel_core::refusal::Effect;
use semel_proto::v1;
use semel_runtime::entropy;
use tracing::Instrument;

use super::{
    attempt::{Attempt, Granted, Runner},
    worker::Slot,
};
use crate::{
    CallError, Done, Error, Outcome, StepError, StepFailure,
    attempt::Clocks,
    stored::input::Input,
    transport::{
        link::{Link, ms},
        telemetry::{EventKind, Measurement},
    },
    values::results::call_error::OpenCall,
};

/// How long a second click waits for the first.
const WAIT: Duration = Duration::from_secs(5);

type Running = BoxFuture<'static, Result<Outcome, StepFailure>>;
/// A function without its types. It runs on the stored input, or on the caller's if it can't read that.
pub(super) type Body = Arc<dyn Fn(Arc<Attempt>, &Input, Option<&Input>) -> Result<Running, StepError> + Send + Sync>;

/// Sends the claim of a call or of a step, after the queued reports about its record.
pub(super) async fn claim(
    link: &Arc<Link>,
    request: &v1::ClaimRequest,
    wait: Duration,
) -> Result<v1::ClaimAnswer, Error> {
    let _probe = link.outage.admit().await?;
    link.reports.admit(link, request).await?;
    let mut request = request.clone();
    if wait.is_zero() {
        link.options.name_claim(&mut request);
        return link.claim_now(request).await;
    }
    link.claim(v1::ClaimRequest { wait_ms: Some(ms(wait)), ..request }).await
}

pub(super) fn supports(link: &Link) -> Vec<String> {
    ["calls", "later", "replays"]
        .into_iter()
        .chain(link.options.context.as_ref().map(|_| "context"))
        .map(str::to_owned)
        .collect()
}

/// Adds the members that the claims of callers and workers share.
pub(super) fn call_claim(link: &Link, claim: v1::ClaimRequest) -> v1::ClaimRequest {
    let (attempt_id, supports) = (Some(entropy::uuid().hyphenated()), supports(link));
    let mut claim =
        v1::ClaimRequest { attempt_id, supports, staged: Some(false), steps: Some(true), durable: Some(true), ..claim };
    link.options.name_claim(&mut claim);
    claim
}

/// The outcome in an answer about a call, or why there is none.
pub(super) fn outcome_in(name: &str, mut answer: v1::ClaimAnswer) -> Result<Outcome, CallError> {
    let done =
        Done::unless_granted(&mut answer).and_then(|done| done.ok_or(Error::Protocol { missing: "a call's state" }));
    match done.map_err(|error| CallError::interrupted(name, error))? {
        Done::Ran(outcome) | Done::Replayed(outcome) => Ok(outcome),
        done => {
            let is_open = matches!(done, Done::InProgress(_) | Done::Indeterminate(_));
            let is_accepted =
                answer.accepted() || (matches!(done, Done::InProgress(_)) && answer.feature_level.is_some());
            let v1::ClaimAnswer { held, waiting, activity, retry_after_ms, step_items, .. } = answer;
            let cause = StepError::NoOutcome { name: name.to_owned(), done: Box::new(done) };
            Err(if is_open {
                CallError::open(cause, OpenCall { is_accepted, held, waiting, activity, retry_after_ms, step_items })
            } else {
                CallError::Other(cause)
            })
        }
    }
}

/// A caller's claim and attempt. It must run in a task of its own, so that it is never cancelled.
pub(super) async fn claim_and_run(
    link: Arc<Link>,
    body: Body,
    mut request: v1::ClaimRequest,
    runner: Runner,
    slot: Weak<Slot>,
) -> Result<Outcome, CallError> {
    let name = request.record.as_ref().map(|record| record.operation.clone()).unwrap_or_default();
    let mut run = link.options.telemetry.start(EventKind::Run, "run", &name);
    // The last claim asks the store to keep the call, because this caller is about to get `Pending`.
    let (mut tries, mut is_open) =
        ([(Duration::ZERO, None), (WAIT, None), (Duration::ZERO, Some(true))].into_iter(), false);
    let (answer, sent_at) = loop {
        let ((wait, keep), sent_at) = (tries.next().expect("the last try ends the loop"), Clocks::read(&link));
        request.keep = keep;
        let answer = claim(&link, &request, wait).instrument(run.span()).await.map_err(|error| {
            run.end(error.label());
            if error.effect() == Effect::None && !is_open {
                return CallError::Other(StepError::semel(&name, error));
            }
            CallError::interrupted(&name, error)
        })?;
        is_open = answer.answer() == v1::Answer::InProgress;
        let is_paused = answer.accepted() && answer.activity() == "queued" && answer.retry_after_ms() > ms(WAIT);
        if !is_open || keep.is_some() || request.start() || answer.waiting.is_some() || is_paused {
            break (answer, sent_at);
        }
    };
    let found = Done::unless_granted(&mut answer.clone());
    let Ok(None) = found.inspect(|done| done.iter().for_each(|done| run.end(done.label()))) else {
        if request.start() && (answer.answer() == v1::Answer::Completed || answer.feature_level.is_some()) {
            return Ok(Outcome::json_value("null"));
        }
        return outcome_in(&name, answer);
    };
    attempt(&link, body, Granted { claim: request, grant: answer, sent_at, slot }, runner, run).await
}

/// Runs the function on the stored input and context. A caller's own count only if the store has none.
pub(super) async fn attempt(
    link: &Arc<Link>,
    body: Body,
    call: Granted,
    runner: Runner,
    run: Measurement,
) -> Result<Outcome, CallError> {
    let attempt = Attempt::new(link, runner, call, run.span());
    let own = Arc::clone(&attempt);
    let function = async move {
        let Granted { claim, grant, .. } = &own.call;
        let input = |json: &String| Input { json: json.clone(), fingerprints: claim.fingerprints.clone() };
        let (stored, given) = (grant.kept_request.as_ref().map(input), claim.kept_request.as_ref().map(input));
        let attempt = Arc::clone(&own);
        let work = async move {
            let running =
                body(attempt, stored.as_ref().or(given.as_ref()).ok_or("the call has no input")?, given.as_ref())?;
            running.await
        };
        match (&own.link.options.context, grant.context.as_ref().or(claim.context.as_ref())) {
            (Some(hook), Some(json)) => {
                hook.around(json, work.boxed()).await.map_err(|error| StepError::semel(&own.record.operation, error))?
            }
            _ => work.await,
        }
    };
    attempt.run(function.boxed(), run).await
}

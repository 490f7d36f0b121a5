//! Records a `retry` step that has run without a claim, in one command (R46 and R93).
//!
//! Its outcome has the fence of its request. The next step names that in `after`, so no effect follows an unrecorded read.
//!
//! # Rules
//!
//! - R46 A required `retry` step, called a *read*, is safe to repeat. So it may run at any time until it has a result,
//!   counts as no effect, and needs no verdict when its call ends. A first attempt may run it without a claim, and send
//!   the result with its next write. No later step starts unless that result is recorded, because the next attempt must
//!   see the value on which an effect rests.
//! - R93 A later attempt may run a read without a claim too (R46), which saves a round trip. It may not if a restore
//!   may have lost steps of its call, because it then can't tell a new read from a finished one. A read without a claim
//!   may report a wait (R61) instead of a result. Example: a step polls a bank, sees "pending", and asks to run again
//!   in a minute, all in one command. If the store refuses that report, the attempt counts as failed. Otherwise the
//!   call would be marked as waiting, although none of its steps waits.

use semel_core::{
    id::Time,
    refusal::{Code, Refusal},
};

use super::{
    attempts, calls, claim,
    path::{self, reach},
    reports, steps,
};
use crate::{
    data::{
        Answer, ClaimAnswer, Delay, Feature, Function, Head, Moment, Name, OwnerAction, OwnerCommand, OwnerOption,
        ProposedOutcome, Request, StepOf, Stored,
    },
    rules::{
        admin::policy::effective,
        index::change::change,
        key::{completion::Completion, read},
        state::State,
    },
};

/// Whether a request's attempt may run such steps.
fn are_taken(state: &impl State, request: &Head) -> bool {
    let is_known = request.terms.steps.iter().all(|steps| !steps.is_incomplete);
    request.terms.is_call()
        && matches!(&request.stored, Stored::InProgress(grant) if !grant.begun_before || (is_known && is_later(state, request)))
}

/// Whether a call has had an earlier attempt, and R93 applies.
fn is_later(state: &impl State, call: &Head) -> bool {
    // Below level 9, only a first attempt may run a read without a claim.
    call.grant().is_some_and(|grant| grant.begun_before) && Feature::Replays.is_on(state.globals())
}

/// Whether a grant invites such steps. After a failure or a divergence they are claimed, so that the store learns what is wrong,
/// and a person can settle them.
pub fn are_offered(state: &impl State, request: &Head) -> bool {
    let (path, progress) = (&request.terms.path, request.terms.progress());
    are_taken(state, request)
        && path.diverged.is_empty()
        && path.waived.is_empty()
        && progress.is_none_or(|progress| progress.failed_at.is_none())
}

/// Applies a claim that brings its result. It is answered with the replay of that result, also when it is repeated.
pub(crate) fn apply(
    state: &mut impl State,
    read: &Request<'_>,
    of: &StepOf,
    outcome: &ProposedOutcome,
    is_refusal: bool,
    moment: Moment,
) -> Result<ClaimAnswer, Refusal> {
    let (step, now) = (&read.claim.record, moment.at);
    let request = of.request.within(&step.tenant);
    let open_call = |head: &Head| matches!(&head.stored, Stored::InProgress(grant) | Stored::Indeterminate(grant, _) if grant.fence() == of.fence);
    // R51: the function has used the value, even if it is refused below. A result doesn't wait for its reads.
    if state.load(&request).is_some_and(|head| open_call(&head) && head.terms.steps.iter().any(|it| it.is_incomplete)) {
        calls::edit(state, &request, now, Function::note_reread);
    }
    let answer = record(state, read, of, outcome, is_refusal, moment);
    // R92: but it must not rest on a value that an earlier attempt's read has not got, as after a verdict.
    if answer.is_err()
        && let Some(call) = state.load(&request).filter(|head| open_call(head))
        && call.terms.reads().contains(&Name::of(step))
        && !call.terms.path.unrecorded.contains(&Name::of(step))
        && read::head(state, step, now).is_none_or(|head| head.outcome().is_none_or(|it| it.fence != of.fence))
        && is_later(state, &call)
    {
        let mut path = call.terms.path.clone();
        path.unreached.retain(|one| *one != Name::of(step));
        path.unrecorded.push(Name::of(step));
        reach::store(state, &request, path, now);
    }
    answer
}

fn record(
    state: &mut impl State,
    read: &Request<'_>,
    of: &StepOf,
    outcome: &ProposedOutcome,
    is_refusal: bool,
    moment: Moment,
) -> Result<ClaimAnswer, Refusal> {
    let record = &read.claim.record;
    check(state, read, of, moment.at)?;
    Completion::check_size(&effective(state, record), outcome)?;
    let mut answer = claim::apply(state, read, moment)?;
    if let ClaimAnswer::New { head, .. } = &answer
        && let Some(grant) = head.grant()
    {
        let completion =
            Completion { record, head, grant, outcome, is_refusal, fence: of.fence, moment, is_by_other: false };
        let completed = completion.store(state)?;
        change(state, record, Some(head), Some(completed), moment.at);
        answer = claim::apply(state, read, moment)?;
    }
    let has_it = state.load(record).is_some_and(|head| {
        matches!(&head.stored, Stored::Completed(grant, done) if grant.is_same_digest(&done.digest, &outcome.digest))
    });
    match &answer {
        ClaimAnswer::Completed(replay) if has_it && replay.outcome.fence == of.fence => Ok(answer),
        _ => Err(must_be_claimed()),
    }
}

/// R93: applies a claim that brings its wait. It is granted and released, and gets the answer of that release.
pub(crate) fn wait(
    state: &mut impl State,
    read: &Request<'_>,
    of: &StepOf,
    ms: u32,
    moment: Moment,
) -> Result<Answer, Refusal> {
    let (record, now) = (&read.claim.record, moment.at);
    steps::running_request(state, of, &record.tenant, now)?;
    let answer = check(state, read, of, now).and_then(|()| {
        let ClaimAnswer::New { head, .. } = claim::apply(state, read, moment)? else { return Err(must_be_claimed()) };
        let grant = head.grant().ok_or_else(must_be_claimed)?;
        let (fence, actor) = (grant.fence(), grant.actor.clone());
        let release = OwnerCommand { record: record.clone(), fence, action: OwnerAction::Release(None), actor };
        reports::apply(state, &release, Some(&OwnerOption::Delayed(Delay { ms, is_wait: true }, false)), moment)
    });
    if answer.is_err() {
        // Otherwise the call's own report, which follows, would make it wait for nothing.
        attempts::note_end(state, &of.request.within(&record.tenant), None, now);
    }
    answer
}

/// Refuses a read that needed a claim. One that is off the path gets no "wait", because its sender can't.
fn check(state: &impl State, read: &Request<'_>, of: &StepOf, now: Time) -> Result<(), Refusal> {
    let running = steps::running_request(state, of, &read.claim.record.tenant, now)?;
    let is_first = running.grant().is_some_and(|grant| !grant.begun_before);
    let is_taken = are_taken(state, &running)
        && path::is_read(state, of, read)
        && (is_first || path::check_known(state, &running.terms, read, now).is_ok());
    if is_taken { Ok(()) } else { Err(must_be_claimed()) }
}

fn must_be_claimed() -> Refusal {
    let detail = "a step in `reads` may already have a result; claim it before it runs, and use `reads` only for new or open \
                  `retry` steps under a grant with takes_reads";
    Refusal::new(Code::WrongState, detail)
}

//! Records a `retry` step that has run without a claim, in one command (R46).
//!
//! Its outcome has the fence of its request. The next step names that in `after`, so no effect follows an unrecorded read.
//!
//! # Rules
//!
//! From feature level 7:
//!
//! - R46 a `retry` step may run at any time until it has a result, counts as no effect, and ends with its request. A first
//!   attempt need not claim it, but starts no later step unless its result is recorded

use semel_core::refusal::{Code, Refusal};

use super::{call_path, calls, steps};
use crate::{
    data::{ClaimAnswer, Function, Head, Moment, ProposedOutcome, Request, Stored},
    rules::{
        admin::policy::effective,
        index::change::change,
        key::{claim, completion::Completion},
        state::State,
    },
};

/// Whether a request's attempt may run such steps. Only the first has no stored result to replay.
pub fn are_taken(request: &Head) -> bool {
    request.terms.is_call() && matches!(&request.stored, Stored::InProgress(grant) if !grant.begun_before)
}

/// Applies a claim that brings its result. It is answered with the replay of that result, also when it is repeated.
pub(crate) fn apply(
    state: &mut impl State,
    read: &Request<'_>,
    outcome: &ProposedOutcome,
    moment: Moment,
) -> Result<ClaimAnswer, Refusal> {
    let (record, now) = (&read.claim.record, moment.at);
    let of = read.options.step_of.ok_or_else(must_be_claimed)?;
    let request = of.request.within(&record.tenant);
    // R51: the function has used the value, even if it is refused below. A result doesn't wait for its reads.
    if let Some(head) = state.load(&request)
        && matches!(&head.stored, Stored::InProgress(grant) | Stored::Indeterminate(grant, _) if grant.fence() == of.fence)
        && head.terms.steps.as_ref().is_some_and(|steps| steps.is_incomplete)
    {
        calls::edit(state, &request, now, Function::note_reread);
    }
    let running = steps::running_request(state, &of, &record.tenant, now)?;
    if !(are_taken(&running) && call_path::is_read(state, &of, read)) {
        return Err(must_be_claimed());
    }
    Completion::check_size(&effective(state, record), outcome)?;
    let mut answer = claim::apply(state, read, moment)?;
    if let ClaimAnswer::New { head, .. } = &answer
        && let Some(grant) = head.grant()
    {
        let is_refusal = read.options.call.is_refusal;
        let completion =
            Completion { record, head, grant, outcome, is_refusal, fence: of.fence, moment, is_by_other: false };
        let completed = completion.store(state)?;
        change(state, record, Some(head), Some(completed), now);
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

fn must_be_claimed() -> Refusal {
    let detail = "a step in `reads` may already have a result; claim it before it runs, and use `reads` only for new \
                  `retry` steps under a grant with takes_reads";
    Refusal::new(Code::WrongState, detail)
}

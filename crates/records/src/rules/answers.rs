//! The answers and errors that several rules give.

use semel_core::{
    id::Time,
    refusal::{Code, Refusal},
};

use super::state::State;
use crate::data::{
    Changed, Claim, ClaimAnswer, Completed, Head, Indeterminate, Phase, Reason, ReasonTag, Replay, Standing, StateWord,
};

/// The one body of `forbidden`: no reason in it.
pub(super) fn forbidden() -> Refusal {
    Refusal::new(Code::Forbidden, "the credential does not allow this call")
}

pub(super) fn not_found() -> Refusal {
    Refusal::new(Code::NotFound, "record not found; check the tenant, principal, operation and key")
}

pub(super) fn stale() -> Refusal {
    let detail = "the fence is stale: the record was taken over, resolved or released; stop this \
         attempt and claim again";
    Refusal::new(Code::StaleFence, detail)
}

/// `wrong_state`, naming the state.
pub(super) fn wrong_state(state: StateWord) -> Refusal {
    let state = match state {
        StateWord::Indeterminate => "the record's outcome is unknown".to_owned(),
        _ => format!("the record is {}", state.as_str().replace('_', " ")),
    };
    Refusal::new(Code::WrongState, format!("{state}, which does not allow this command"))
}

/// What a command answers of the state that it left.
pub(super) fn changed(head: Option<&Head>, now: Time, state: &impl State) -> Changed {
    let standing = Standing::of(head, now, state.globals());
    let Some((head, grant)) = standing.present() else { return absent() };
    let owned = matches!(standing, Standing::InProgress { .. });
    Changed {
        state: standing.word(),
        phase: owned.then_some(if grant.begun.is_some() { Phase::Begun } else { Phase::Staged }),
        lease_ms: owned.then_some(grant.lease_ms),
        lease_deadline: owned.then_some(grant.deadline),
        version: Some(head.version),
    }
}

/// The answer of a command that left nothing.
pub(super) fn absent() -> Changed {
    Changed { state: StateWord::Absent, phase: None, lease_ms: None, lease_deadline: None, version: None }
}

/// The answer that brings a recorded outcome.
pub(crate) fn replay(state: &impl State, claim: &Claim, head: &Head, done: &Completed) -> Result<ClaimAnswer, Refusal> {
    let outcome =
        done.outcome.clone().ok_or_else(|| Refusal::new(Code::Internal, "the recorded outcome is missing"))?;
    let body = if head.has_body() { state.body(&claim.record) } else { None };
    Ok(ClaimAnswer::Completed(Box::new(Replay { outcome, body, completed_at: done.completed.at })))
}

/// The answer to a claim of a record whose outcome is unknown.
pub(crate) fn indeterminate(
    state: &impl State,
    since: Time,
    tag: ReasonTag,
    stored: Option<&Indeterminate>,
    now: Time,
) -> ClaimAnswer {
    let retry_after_ms = match (&state.globals().formed, stored.and_then(|stored| stored.check_again_at)) {
        (None, _) => 0,
        (Some(formed), None) => formed.limits.retry_after_ms_indeterminate.into(),
        (Some(formed), Some(at)) => {
            at.since_ms(now).clamp(formed.limits.retry_after_ms_min.into(), formed.limits.retry_after_ms_max.into())
        }
    };
    let reason = Reason { tag, text: stored.and_then(|stored| stored.reason.clone()) };
    ClaimAnswer::Indeterminate { since, reason, retry_after_ms }
}

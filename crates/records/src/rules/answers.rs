//! The answers and errors that several rules give.

use semel_core::{
    id::Time,
    refusal::{Code, Refusal},
};

use super::state::State;
use crate::data::{Changed, Head, Phase, Standing, StateWord};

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
    Refusal::new(Code::WrongState, format!("the record is {}, which does not allow this command", state.as_str()))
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

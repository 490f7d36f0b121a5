//! Explains why a step can't start, or a request can't complete. The rules are in [`semel_records::rules::call::path`].

use semel_core::{
    id::{Operation, Uuid},
    refusal::{Obstacle, Refusal},
};
use semel_records::rules::{State, call::path};

use crate::{
    auth::Caller,
    service::{
        answer::{AnswerRecovery, ClaimAnswer, Found, Reason},
        identity::step_names::request_target,
        replica::{Replica, Target, log::Log},
        request::ClaimRequest,
    },
};

pub(crate) const POLL_MS: u32 = 50;

/// When to ask again about a step that only other code or an operator can let run.
const HELD_RETRY_AFTER_MS: u32 = 5000;

const PASSED: &str =
    "passed: this step has failed before and the handler went on to other steps, so it does not run now";

const STOPPED: &str = "stopped: an operator has stopped this request; `semel continue` lets it go on";

/// The answer to a step's claim, if the store has refused it for an obstacle.
pub(crate) fn obstacle_answer(
    replica: &Replica<impl Log>,
    caller: &Caller,
    claim: &ClaimRequest,
    step: &Target,
    attempt_id: Uuid,
    refusal: &Refusal,
) -> Option<ClaimAnswer> {
    let (of, since) = (claim.recovery.kind.step()?, replica.log.now());
    let held = |word, reason| {
        (Some(word), Found::Indeterminate { since, reason: Reason(reason), retry_after_ms: HELD_RETRY_AFTER_MS })
    };
    let (held, found) = match refusal.obstacle? {
        Obstacle::Waits => (None, Found::InProgress { retry_after_ms: POLL_MS, since }),
        Obstacle::Diverged => {
            held("diverged", divergence(replica, caller, &request_target(of, step), Some(&step.id.operation)))
        }
        Obstacle::Passed => held("passed", PASSED.to_owned()),
        Obstacle::Stopped => held("stopped", STOPPED.to_owned()),
        _ => return None,
    };
    let index = refusal.index.unwrap_or_else(|| replica.position());
    Some(ClaimAnswer { attempt_id, index, found, recovery: AnswerRecovery { held, ..AnswerRecovery::default() } })
}

/// Rewords the refusal of a request's completion, if an obstacle has caused it.
pub(crate) fn explain_obstacle(
    replica: &Replica<impl Log>,
    caller: &Caller,
    request: &Target,
    refusal: Refusal,
) -> Refusal {
    match refusal.obstacle {
        Some(Obstacle::Diverged) => Refusal { detail: divergence(replica, caller, request, None).into(), ..refusal },
        Some(Obstacle::Stopped) => Refusal { detail: STOPPED.into(), ..refusal },
        _ => refusal,
    }
}

/// Says where an attempt has left the path: at the step `claimed`, or else at its end.
fn divergence(replica: &Replica<impl Log>, caller: &Caller, request: &Target, claimed: Option<&Operation>) -> String {
    let reached = claimed.map_or("its end".to_owned(), |name| format!("the step `{}`", name.as_str()));
    let missing = match missing_step(replica, request).filter(|name| caller.allows(name)) {
        Some(name) if Some(&name) == claimed => format!("the step `{}` with another id", name.as_str()),
        Some(name) => format!("the step `{}`", name.as_str()),
        None => "another step".to_owned(),
    };
    format!(
        "diverged: the code reached {reached} without {missing}, which an earlier attempt has started; deploy code \
         that takes the same steps, with any new one behind `steps.added`, or see `semel continue --help`"
    )
}

/// The name of the first recorded step that the request's attempt has not reached.
fn missing_step(replica: &Replica<impl Log>, request: &Target) -> Option<Operation> {
    let (state, tenant) = (replica.records.read(), &request.record.tenant);
    let step = path::missing(&*state, tenant, &state.load(&request.record)?.terms)?.within(tenant);
    let head = state.load(&step)?;
    drop(state);
    Some(request.names.opened_id(&step, &head.id).ok()?.operation)
}

//! Stops and continues requests with steps. The rules are in the state machine's `rules/call/steer.rs`.

use std::borrow::Cow;

use semel_core::{
    id::{Position, Time, Uuid},
    refusal::{Code, Obstacle, Refusal},
};
use semel_records::{
    data::{Command, Feature, Head, Resolve, Steering, Verdict},
    rules::{
        State,
        call::{call_schedule, path::skipped_effects},
    },
};
use semel_runtime::entropy;
use semel_storage::encryption::Field;

use super::{known, reconciler};
use crate::{
    auth::{Caller, Method},
    service::{
        answer::OwnerAnswer,
        command::owner_command::changed,
        replica::{Replica, Target, log::Log},
        request::{RecordName, Statement},
        view::steps::step_id,
    },
};

/// The most steps that one error names.
const NAMED_STEPS_MAX: usize = 5;

/// An operator's decision on a request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SteerRequest {
    /// The request.
    pub record: RecordName,
    /// Why, for the audit log.
    pub reason: Statement,
    /// Makes a repeat of this call change nothing.
    pub request_id: Option<Uuid>,
    /// How it goes on. A stop ignores this.
    pub steering: Steering,
}

/// Names the steps for which the store has refused to continue a request.
fn explain_skipped(replica: &Replica<impl Log>, caller: &Caller, request: &Target, refusal: Refusal) -> Refusal {
    let skips_effects = refusal.is(Obstacle::SkipsEffects);
    let head = replica.records.read().load(&request.record).filter(|_| skips_effects);
    let Some(skipped) = head.map(|head| skipped_effects(&head.terms)) else { return refusal };
    let shown = skipped.iter().take(NAMED_STEPS_MAX).filter_map(|step| step_id(replica, caller, request, *step));
    let mut names: Vec<_> = shown.map(|id| format!("`{}`", id.operation.as_str())).collect();
    if names.len() < skipped.len() {
        names.push(format!("{} not shown", skipped.len() - names.len()));
    }
    let detail = format!(
        "{}: {}. If one was only renamed, it would take \
         effect a second time under its new name, so deploy the old name instead. If one was a fallback, \
         the step that it replaced may run too. If they were removed on purpose, or if the code is unchanged and a \
         restore has lost the steps before them, pass --skip-steps (skip_steps)",
        refusal.detail,
        names.join(", ")
    );
    Refusal { detail: detail.into(), ..refusal }
}

pub(crate) async fn continue_request(
    replica: &Replica<impl Log>,
    caller: &Caller,
    request: SteerRequest,
) -> Result<OwnerAnswer, Refusal> {
    let steering = request.steering;
    if steering.unknown_items().is_some() {
        replica.require_level(Feature::ItemsAsSteps.level()).await?;
    }
    steer(replica, caller, request, steering).await
}

pub(crate) async fn stop_request(
    replica: &Replica<impl Log>,
    caller: &Caller,
    request: SteerRequest,
) -> Result<OwnerAnswer, Refusal> {
    steer(replica, caller, request, Steering::Stop).await
}

async fn steer(
    replica: &Replica<impl Log>,
    caller: &Caller,
    request: SteerRequest,
    steering: Steering,
) -> Result<OwnerAnswer, Refusal> {
    let id = replica.authorize(caller, Method::Resolve, request.record)?;
    let target = known(replica, caller, id).await?;
    let request_id = request.request_id.unwrap_or_else(entropy::uuid);
    let stops = steering == Steering::Stop;
    let was_stopped = replica.records.read().load(&target.record).is_some_and(|head| is_stopped(&head));
    let answer = steer_one(replica, caller, &target, &request.reason, request_id, steering).await?;
    // R56: the calls inside it do its work, so they stop and go on with it.
    if !stops && !was_stopped {
        return Ok(answer);
    }
    replica.catch_up(answer.index).await?;
    let inside = call_schedule::inner_calls(&*replica.records.read(), &target.record);
    for (record, head) in inside {
        if is_stopped(&head) != stops && head.terms.progress().is_none_or(|progress| !progress.is_contradicted) {
            let id = replica.authorize(caller, Method::Resolve, target.names.opened_id(&record, &head.id)?.into())?;
            let (inner, steering) =
                (Target::under(target.names.clone(), id), if stops { steering } else { Steering::Continue });
            match steer_one(replica, caller, &inner, &request.reason, request_id, steering).await {
                // The inner call has finished, or has diverged. In that case the outer call is held as `inner_call`.
                Err(refusal) if matches!(refusal.code, Code::WrongState | Code::NotFound) => {}
                answer => drop(answer?),
            }
        }
    }
    Ok(answer)
}

fn is_stopped(call: &Head) -> bool {
    call.terms.function.as_ref().is_some_and(|function| function.is_stopped)
}

async fn steer_one(
    replica: &Replica<impl Log>,
    caller: &Caller,
    target: &Target,
    reason: &Statement,
    request_id: Uuid,
    steering: Steering,
) -> Result<OwnerAnswer, Refusal> {
    // The history and the audit log show it as a verdict, so the evidence says which decision it was.
    let word = match steering {
        Steering::Stop => "stopped",
        Steering::Continue | Steering::Skip => "continued",
        Steering::RunItems => "continued, running its unknown items",
        Steering::HoldItems => "continued, holding its unknown items",
    };
    let evidence = format!("{word}: {}", reason.as_str());
    let decision = Resolve {
        record: target.record.clone(),
        version: Position(0),
        verdict: Verdict::Unknown(Time(0)),
        by: reconciler(target, caller.actor(None)),
        evidence: target.names.text(Field::Evidence, &target.record, &evidence),
        request_id,
    };
    let answer = replica.propose_by(caller, Command::Steer(Cow::Owned(decision), steering).into()).await;
    answer.and_then(changed).map_err(|refusal| explain_skipped(replica, caller, target, refusal))
}

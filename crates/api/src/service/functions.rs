//! Stops and continues requests with steps. The rules are in the state machine's `rules/call/steer.rs`.

use std::borrow::Cow;

use semel_core::{
    id::{Position, Time, Uuid},
    refusal::{Code, Refusal},
};
use semel_records::{
    codec,
    data::{Command, Head, Obstacle, Resolve, Role, Runner, Standing, Started, Steering, Verdict},
    rules::{
        State,
        call::{call_schedule, path::skipped_effects},
    },
};
use semel_runtime::entropy;
use semel_storage::seal::Field;

use super::{
    Log,
    answer::OwnerAnswer,
    owner::changed,
    reconcile::{known, reconciler},
    replica::{Replica, Target},
    request::{RecordName, Statement},
};
use crate::auth::{Caller, Method};

/// The most steps that one error names.
const NAMED_STEPS_MAX: usize = 5;

/// An operator's decision on a request. The fields are described in `records.proto`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SteerRequest {
    pub(crate) record: RecordName,
    pub(crate) reason: Statement,
    pub(crate) request_id: Option<Uuid>,
    pub(crate) skip_steps: bool,
}

/// What a person can do about a request with this `held`. None for a word that this release doesn't know.
pub fn way_out(held: &str) -> Option<&'static str> {
    Some(match held {
        "step" => "One of its steps may have taken effect. Find out, and settle it with `semel resolve --step`.",
        "diverged" => {
            "Its code no longer reaches a step of an earlier attempt. Deploy code that does, or skip that step with \
             `semel continue --skip-steps`. A step that was only renamed then runs again under its new name. If \
             you skip a fallback, the step that it replaced may run too. If a route's code has not changed, check \
             first that its Semel client has a deadline of at least five seconds."
        }
        "stopped" => "An operator has stopped it. Run `semel continue` to let it go on.",
        "overdue" => "It has kept failing for a day. Fix the cause, and then run `semel continue`.",
        "code" => {
            "Its code fails in the same way in every attempt, and the reason says how. Deploy a fix, and it goes on. \
             After a day of failures, also run `semel continue`."
        }
        "inner_call" => {
            "A call inside it is held. Settle that one, which its `semel.call` step names. This one then goes on."
        }
        "contradicted" => {
            "An earlier attempt at a step succeeded after its check had said no. The effect may have happened twice, or the \
             call has acted on a wrong refusal. Look at the provider and mend it, and then run `semel continue`."
        }
        "restored" => {
            "A restore may have lost an attempt at it. If it is new and has had no effect, leave it: it goes on after \
             `semel cluster end-quarantine --all-recorded`. Otherwise check its effects. Then settle it with `semel resolve`, or let it go on with `semel continue`. If \
             that asks for `--skip-steps`, pass it only if the code has not changed: a renamed step would run again."
        }
        "other_name" => {
            "It may have run under another name before a restore. Search by its content, and settle its open steps with \
             `semel resolve --step`. If one of its listed steps took effect under its own downstream key, run `semel \
             continue`. Otherwise, also if it lists no step, settle the request with `semel resolve`: with \
             `--no-effect` if nothing ran, or else as completed once you have performed its missing steps by hand."
        }
        _ => return None,
    })
}

/// How a person ends a call of a durable function whose step with this name and key is open.
pub fn settling_order(step: &str, key: &str) -> String {
    let step = super::steps::step_name(step, key);
    format!(
        "its step `{step}` may have taken effect; first settle that step with `semel resolve --step`, then `semel \
         cancel` the call if no step has taken effect, or else give it a result with `semel resolve`"
    )
}

/// What a server without durable functions answers.
pub(super) fn unsupported() -> Refusal {
    Refusal::new(Code::NotFound, "this server has no durable functions")
}

impl<L: Log> Replica<L> {
    /// Whether a record is a call that a worker has taken last, or a step of one.
    pub(super) fn is_with_worker(&self, Target { record, .. }: &Target) -> bool {
        let state = self.records.read();
        let request = state.load(record).and_then(|head| head.terms.step_of).map(|name| name.within(&record.tenant));
        let head = state.load(request.as_ref().unwrap_or(record));
        head.is_some_and(|head| matches!(head.terms.role(), Role::Call(call) if call.runner == Runner::Worker))
    }

    /// Names the open step for which a verdict on a durable function was refused, if there is one.
    pub(super) fn explain_open_step(&self, caller: &Caller, request: &Target, refusal: Refusal) -> Refusal {
        let state = self.records.read();
        let is_open = |step: &&Started| {
            let head = state.load(&step.name.within(&request.record.tenant));
            !step.is_optional && Standing::of(head.as_deref(), state.globals().time, state.globals()).is_open()
        };
        let head = state.load(&request.record).filter(|head| head.terms.is_call() && refusal.code == Code::WrongState);
        let open = head.and_then(|head| head.terms.started().iter().find(is_open).map(|step| step.name));
        drop(state);
        let Some(step) = open.and_then(|name| self.step_id(caller, request, name)) else { return refusal };
        let order = settling_order(step.operation.as_str(), step.key.as_str());
        Refusal { detail: format!("the call can't be resolved yet, because {order}").into(), ..refusal }
    }

    /// Names the steps for which the store has refused to continue a request.
    fn explain_skipped(&self, caller: &Caller, request: &Target, refusal: Refusal) -> Refusal {
        let skips_effects = codec::unpack_obstacle(&refusal) == Some(Obstacle::SkipsEffects);
        let head = self.records.read().load(&request.record).filter(|_| skips_effects);
        let Some(skipped) = head.map(|head| skipped_effects(&head.terms)) else { return refusal };
        let shown = skipped.iter().take(NAMED_STEPS_MAX).filter_map(|step| self.step_id(caller, request, *step));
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
}

pub(super) async fn continue_request(
    replica: &Replica<impl Log>,
    caller: &Caller,
    request: SteerRequest,
) -> Result<OwnerAnswer, Refusal> {
    let steering = if request.skip_steps { Steering::Skip } else { Steering::Continue };
    steer(replica, caller, request, steering).await
}

pub(super) async fn stop_request(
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
    let word = if matches!(steering, Steering::Stop) { "stopped" } else { "continued" };
    let evidence = format!("{word}: {}", reason.as_str());
    let decision = Resolve {
        record: target.record.clone(),
        version: Position(0),
        verdict: Verdict::Unknown(Time(0)),
        by: reconciler(target, caller.actor(None)),
        evidence: target.names.text(Field::Evidence, &target.record, &evidence),
        request_id,
    };
    let answer = replica.propose_by(caller, codec::pack(Command::Steer(Cow::Owned(decision), steering))).await;
    answer.and_then(changed).map_err(|refusal| replica.explain_skipped(caller, target, refusal))
}

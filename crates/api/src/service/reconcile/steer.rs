//! Stops and continues requests with steps. The rules are in the state machine's `rules/call/steer.rs`.

use std::{borrow::Cow, sync::Arc};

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

use super::{
    known,
    news::{self, News},
    reconciler,
};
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
/// How often a decision is proposed while attempts keep changing the call's version.
const TRIES_MAX: u32 = 4;

/// An operator's decision on a request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SteerRequest {
    /// The request.
    pub record: RecordName,
    /// Why, for the audit log.
    pub reason: Statement,
    /// Makes a repeat of this call change nothing.
    pub request_id: Option<Uuid>,
    /// The version that the operator saw.
    pub version: Option<Position>,
    /// How it goes on. A stop ignores this.
    pub steering: Steering,
}

/// The same for one call, which may be an inner one.
#[derive(Clone, Copy)]
struct Decision<'a> {
    reason: &'a Statement,
    request_id: Uuid,
    steering: Steering,
    seen: Option<Position>,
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
    let decision = Decision { reason: &request.reason, request_id, steering, seen: request.version };
    let (answer, before) = decide(replica, caller, &target, decision).await?;
    // R56: the calls inside it do its work, so they stop and go on with it.
    let stops = steering == Steering::Stop;
    let Some(before) = before.filter(|call| stops || is_stopped(call)) else { return Ok(answer) };
    replica.catch_up(answer.index).await?;
    let inside = call_schedule::inner_calls(&*replica.records.read(), &target.record);
    for (record, head) in inside {
        let is_contradicted = head.terms.progress().is_some_and(|progress| progress.is_contradicted);
        let goes_on = is_stopped(&head) && request.version.is_none_or(|seen| !has_later_stop(&head, &before, seen));
        if is_contradicted || !(stops || goes_on) {
            continue;
        }
        let id = replica.authorize(caller, Method::Resolve, target.names.opened_id(&record, &head.id)?.into())?;
        let decision = match stops {
            true => Decision { seen: None, ..decision },
            false => {
                Decision { steering: Steering::Continue, seen: request.version.and(Some(head.version)), ..decision }
            }
        };
        match decide(replica, caller, &Target::under(target.names.clone(), id), decision).await {
            // The inner call has finished. Or it has diverged or changed, and then holds the outer call as `inner_call`.
            Err(refusal) if matches!(refusal.code, Code::WrongState | Code::NotFound | Code::VersionChanged) => {}
            answer => drop(answer?),
        }
    }
    Ok(answer)
}

/// Whether an inner call got a stop of its own after the version of the outer call that a person saw. The stop of an
/// outer call reaches the inner ones a little later, under the same request id.
fn has_later_stop(inner: &Head, outer: &Head, seen: Position) -> bool {
    let is_shared = |id| outer.resolves.iter().any(|decision| decision.request_id == id);
    inner.resolves.last().is_some_and(|stop| stop.version > seen && !is_shared(stop.request_id))
}

/// Applies a decision unless it is stale. Also returns the head that it was made on.
///
/// The state machine compares versions. If only fruitless attempts have changed that of a call, the decision is passed
/// on with the new one.
async fn decide(
    replica: &Replica<impl Log>,
    caller: &Caller,
    target: &Target,
    decision: Decision<'_>,
) -> Result<(OwnerAnswer, Option<Arc<Head>>), Refusal> {
    let mut tries_left = TRIES_MAX;
    loop {
        tries_left -= 1;
        if decision.seen.is_some() {
            Box::pin(replica.log.barrier()).await?;
        }
        let head = replica.records.read().load(&target.record);
        let version = match (&head, decision.seen) {
            (Some(head), Some(seen)) => version_to_name(replica, target, head, seen, decision)?,
            _ => Position(0),
        };
        match steer_one(replica, caller, target, decision, version).await {
            Err(refusal) if refusal.code == Code::VersionChanged && tries_left > 0 => {}
            Err(refusal) => return Err(news::explain(replica, target, decision.seen, refusal)),
            Ok(answer) => return Ok((answer, head)),
        }
    }
}

/// Refuses a stale decision. During an upgrade from 0.7.0 this is the only check, and the command names no version.
fn version_to_name(
    replica: &Replica<impl Log>,
    target: &Target,
    head: &Head,
    seen: Position,
    decision: Decision<'_>,
) -> Result<Position, Refusal> {
    let is_repeat = head.resolves.iter().any(|known| known.request_id == decision.request_id);
    if head.version != seen && !is_repeat {
        let news = News::since(replica, target, seen);
        let development = || news.development(head).filter(|_| decision.steering != Steering::Stop);
        if let Some(what) = news.decision(head).or_else(development) {
            return Err(news::look_again(what, head));
        }
    }
    let is_checked = Feature::SteeredVersions.is_on(replica.records.read().globals());
    Ok(if is_checked { head.version } else { Position(0) })
}

fn is_stopped(call: &Head) -> bool {
    call.terms.function.as_ref().is_some_and(|function| function.is_stopped)
}

async fn steer_one(
    replica: &Replica<impl Log>,
    caller: &Caller,
    target: &Target,
    Decision { reason, request_id, steering, .. }: Decision<'_>,
    version: Position,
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
        version,
        verdict: Verdict::Unknown(Time(0)),
        by: reconciler(target, caller.actor(None)),
        evidence: target.names.text(Field::Evidence, &target.record, &evidence),
        request_id,
    };
    let answer = replica.propose_by(caller, Command::Steer(Cow::Owned(decision), steering).into()).await;
    answer.and_then(changed).map_err(|refusal| explain_skipped(replica, caller, target, refusal))
}

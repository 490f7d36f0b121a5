//! Serves a caller that doesn't run its call: `start` records it for a worker, and `result` reads what has become of it.

use std::time::Duration;

use semel_core::{
    id::{Operation, Principal, Time, Uuid, is_guessable_key},
    limits, planted,
    refusal::{Code, Refusal},
};
use semel_records::{
    data::{CallEnding, ExpiredReason, Feature, Held, Name, NameOwner, Standing, StateWord},
    rules::{State, call::held},
};
use tokio::time::Instant;

use crate::{
    auth::{Caller, Method},
    service::{
        answer::{AnswerRecovery, CANCELLED, ClaimAnswer, Found, Reason, Record, Replay},
        claim::Claims,
        identity::{links::authorize_record, resolution::reserved_for, users::is_form_of},
        owner, read,
        replica::{Passed, Replica, Target, log::Log},
        request::{ClaimRequest, OwnerAction, OwnerRequest, RecordName},
        view::{
            call::{RETRY_AFTER_MS, is_promised, open_call},
            steps::step_id,
        },
    },
};

/// The principal that the SDKs take for a call without a user.
const ANONYMOUS: &str = "anonymous";

/// Asks for the result of a call. The fields are described in `records.proto`.
#[derive(Clone, PartialEq, Eq)]
pub struct ResultRequest {
    pub(crate) record: RecordName,
    pub(crate) formerly: Vec<Operation>,
    pub(crate) wait_ms: u32,
}

fn no_call() -> Refusal {
    Refusal::new(Code::NotFound, "no call has this key; check the function's name, the principal and the key")
}

/// Claims a call and hands it over. If this node dies in between, the lease lapses and a worker takes the call.
pub(crate) async fn start(
    claims: &Claims<impl Log>,
    caller: &Caller,
    request: &ClaimRequest,
) -> Result<ClaimAnswer, Refusal> {
    let replica = &*claims.replica;
    let answer = claims.claim(caller, request).await?;
    let Found::New(grant) = &answer.found else { return Ok(answer) };
    let record = answer.recovery.record.clone();
    let name = record.clone().map_or_else(|| request.record.clone(), |id| (*id).into());
    let suspend = OwnerRequest::new(name, grant.fence, OwnerAction::SuspendInFlight { reason: None });
    let hand_over = Box::new(OwnerRequest { ending: Some(CallEnding::HandOver), ..suspend });
    let handed_over = owner::owner(replica, caller, hand_over).await.map_err(|refusal| match refusal.code {
        Code::StaleFence => Refusal::new(Code::ResultUnknown, "the call may be recorded; send the same request again"),
        _ => refusal,
    })?;
    let feature_level = Some(Feature::LaterOutcomes.level());
    Ok(ClaimAnswer {
        attempt_id: answer.attempt_id,
        index: handed_over.index,
        found: Found::InProgress { retry_after_ms: RETRY_AFTER_MS, since: replica.applied_time() },
        recovery: AnswerRecovery {
            record,
            feature_level,
            held: handed_over.held,
            open_call: handed_over.open_call,
            ..AnswerRecovery::default()
        },
    })
}

pub(crate) async fn result(
    claims: &Claims<impl Log>,
    caller: &Caller,
    request: &ResultRequest,
) -> Result<ClaimAnswer, Refusal> {
    let replica = &*claims.replica;
    let (received, principal) = (Instant::now(), request.record.principal.as_str());
    // No request is compared here, so without a user only the key keeps one guest's result from another.
    if (principal.is_empty() || is_form_of(principal, ANONYMOUS)) && is_guessable_key(request.record.key.as_str()) {
        return Err(Refusal::invalid(
            "without a user, `result` needs a key that can't be guessed, such as a UUID; pass the user's id as the \
             principal, or repeat the call with its arguments",
        ));
    }
    let Some(call) = find_call(replica, caller, request).await? else { return unknown_call(replica) };
    let policy = replica.policy(&call.record.tenant, Some(call.record.operation)).policy;
    let wait_ms = request.wait_ms.min(policy.wait_ms_max).min(limits::WAIT_MS_LIMIT);
    let until = received + Duration::from_millis(wait_ms.into());
    let mut waiter = (wait_ms > 0).then(|| claims.waiters.enter(&call.record)).transpose()?;
    let decider = claims.decider(caller);
    loop {
        waiter.iter_mut().for_each(|waiter| waiter.mark_seen());
        let now = replica.settle(&call.record, &mut Passed::default()).await?;
        replica.judge(caller, Some(&call.record.tenant))?;
        let record = read::record(replica, caller, &call, true).await;
        let record = record.map_err(|refusal| if refusal.code == Code::NotFound { no_call() } else { refusal })?;
        let answer = answer_of(replica, caller, &call, record, now)?;
        match &mut waiter {
            Some(waiter) if matches!(answer.found, Found::InProgress { .. }) && decider.may_wait(until) => {
                decider.changed(waiter, until).await?;
            }
            _ => return Ok(answer),
        }
    }
}

/// The record under the first of the call's names that has one. Only the given principal counts.
async fn find_call(
    replica: &Replica<impl Log>,
    caller: &Caller,
    request: &ResultRequest,
) -> Result<Option<Target>, Refusal> {
    replica.log.barrier().await?;
    for operation in std::iter::once(&request.record.operation).chain(&request.formerly) {
        let mut name = RecordName { operation: operation.clone(), ..request.record.clone() };
        if planted!(ResultOfOtherUser) {
            name.principal = Principal::parse("").unwrap_or(name.principal);
        }
        let id = authorize_record(replica, caller, Method::Claim, name).await?;
        let Some(named) = replica.known_target(id).await? else { break };
        let is_present = {
            let state = replica.records.read();
            // R39: a call has a hashed id. The same text as a readable id is another user's.
            let head = state.load(&named.record).filter(|head| head.terms.owner != NameOwner::Readable);
            Standing::of(head.as_deref(), state.globals().time, state.globals()).present().is_some()
        };
        if let Some(call) = if is_present { Some(named) } else { reserved_for(replica, caller, &named)? } {
            return Ok(Some(call));
        }
    }
    Ok(None)
}

/// R21: in a quarantine, the lost cluster may have had the call.
fn unknown_call(replica: &Replica<impl Log>) -> Result<ClaimAnswer, Refusal> {
    let since = replica.records.read().globals().quarantine.ok_or_else(no_call)?.since;
    let found = Found::Indeterminate { since, reason: Reason("restored".to_owned()), retry_after_ms: RETRY_AFTER_MS };
    Ok(ClaimAnswer { attempt_id: Uuid([0; 16]), index: replica.position(), found, recovery: Default::default() })
}

/// What a claim with the call's arguments would be told.
fn answer_of(
    replica: &Replica<impl Log>,
    caller: &Caller,
    call: &Target,
    record: Record,
    now: Time,
) -> Result<ClaimAnswer, Refusal> {
    let Record { since, completed_at, evidence_until, index, .. } = record;
    let (mut recovery, retry_after_ms) = (AnswerRecovery::default(), RETRY_AFTER_MS);
    let found = match (record.state, record.outcome.zip(completed_at)) {
        (StateWord::Expired, _) => {
            recovery.is_cancelled = record.reason.is_some_and(|reason| reason.0 == CANCELLED);
            let is_early = record.replay_until.is_some_and(|end| now < end);
            let reason = if is_early { ExpiredReason::Forgotten } else { ExpiredReason::ReplayOver };
            Found::Expired { reason, completed_at, evidence_until }
        }
        (_, Some((outcome, completed_at))) if record.recovery.has_steps => {
            let stale = outcome.valid_until.is_some_and(|until| now >= until);
            Found::Completed(Box::new(Replay { stale, outcome, completed_at }))
        }
        _ if !record.recovery.is_durable => return Err(no_call()),
        _ if record.recovery.held.is_some() => {
            recovery.held = record.recovery.held;
            recovery.step =
                held_step(replica, call).and_then(|step| step_id(replica, caller, call, step)).map(Box::new);
            Found::Indeterminate { since, reason: record.reason.unwrap_or(Reason(String::new())), retry_after_ms }
        }
        _ => {
            recovery.waiting = record.recovery.waiting.map(Box::new);
            Found::InProgress { retry_after_ms, since }
        }
    };
    if matches!(found, Found::InProgress { .. } | Found::Indeterminate { .. }) {
        recovery.open_call = open_call(replica, call);
        recovery.step_items = crate::service::read::items::counts(replica, caller, call).into_iter().collect();
    }
    recovery.feature_level = is_promised(replica, call).then(|| Feature::CallProgress.level());
    Ok(ClaimAnswer { attempt_id: Uuid([0; 16]), index, found, recovery })
}

fn held_step(replica: &Replica<impl Log>, call: &Target) -> Option<Name> {
    let state = replica.records.read();
    match held::reason(&*state, &call.record, &*state.load(&call.record)?, state.globals().time)? {
        Held::Step(step) => Some(step),
        _ => None,
    }
}

//! The first stage of a claim: authorizes it, resolves its names, and admits its key and its rate.

use semel_core::{
    id::{RecordId, Time, is_guessable_key},
    refusal::Refusal,
};
use semel_records::{
    data::{CallClaim, Effective, Kind, LowEntropyKeys, RecordRef, SERVED_LEVEL, Standing},
    rules::State,
};
use tokio::time::Instant;

use super::{late_reports::wait_for_late_report, seen::Seen};
use crate::{
    admission::rate::RateLimiter,
    auth::Caller,
    service::{
        command::draft::Draft,
        identity::{
            created_at::created_at,
            former::identities,
            links::link,
            step_names::{item_of, naming_step, step_of},
        },
        replica::{Passed, Replica, Target, log::Log},
        request::{CallRequest, ClaimKind, ClaimRequest},
    },
};

/// What languages print for a missing value. All requests that lack their key would share such a one.
const PLACEHOLDER_KEYS: [&str; 8] = ["undefined", "null", "NULL", "None", "nil", "<nil>", "NaN", "[object Object]"];
/// What a UUID that was never set looks like. Compared without regard to case.
const ZERO_UUIDS: [&str; 4] = [
    "00000000-0000-0000-0000-000000000000",
    "00000000000000000000000000000000",
    "{00000000-0000-0000-0000-000000000000}",
    "urn:uuid:00000000-0000-0000-0000-000000000000",
];

/// Which record a claim is sent to.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Address {
    /// The one that it would create.
    AsNamed,
    /// The one that its identities lead to. The claim has already been admitted.
    Holder,
}

/// Checks a claim, and drafts its command for the record that it goes to.
pub(crate) async fn prepare<'a>(
    replica: &Replica<impl Log>,
    seen: &Seen,
    limiter: &RateLimiter,
    caller: &Caller,
    request: &'a ClaimRequest,
    to: Address,
) -> Result<(Target, Draft<'a>), Refusal> {
    if request.recovery.resumes() {
        caller.permit_finish()?;
    }
    if request.recovery.needs_level > SERVED_LEVEL {
        replica.require_level(request.recovery.needs_level).await?;
    }
    let not_after = match request.ttl_ms {
        // Used up in a flood (a request's own 0 is none): the log would still take it within the same millisecond.
        Some(0) => Some(Time(0)),
        Some(ttl_ms) => Some(replica.log.time().await?.plus_ms(u64::from(ttl_ms))),
        None => None,
    };
    let (target, identities) =
        identities(replica, caller, request).await.map_err(|refusal| naming_step(request, refusal))?;
    let created_at = created_at(replica, &target.record, request);
    let kind = kind(replica, caller, request, &target)?;
    let claim = Draft::of(&target, identities, request, not_after, created_at).with_kind(kind);
    if to == Address::Holder {
        return Box::pin(address_to_holder(replica, caller, target, claim)).await;
    }
    let policy = replica.policy(&target.record.tenant, Some(target.record.operation));
    if !request.recovery.resumes()
        && let Err(refusal) = admit_steps(request).and_then(|()| admit_key(&target.id, &policy, seen))
        && !Box::pin(is_recorded(replica, &claim)).await?
    {
        return Err(refusal);
    }
    check_claim_rate(replica, limiter, &target.record, &policy)?;
    wait_for_late_report(replica, &target.record).await?;
    Ok((target, claim))
}

/// Checks and hashes the names that a claim has for its kind.
pub(crate) fn kind(
    replica: &Replica<impl Log>,
    caller: &Caller,
    request: &ClaimRequest,
    target: &Target,
) -> Result<Kind, Refusal> {
    let step = |of| step_of(replica, caller, of, target);
    let call =
        |call: &CallRequest| CallClaim { supports: call.supports, promises: call.promises, ..Default::default() };
    Ok(match &request.recovery.kind {
        ClaimKind::Key => Kind::Key,
        ClaimKind::Start(own) => Kind::Start(call(own)),
        ClaimKind::Resume(own) => Kind::Resume(call(own)),
        ClaimKind::Unqueued => Kind::Unqueued,
        ClaimKind::Step(of, settles_after_ms) => Kind::Step(step(of)?, *settles_after_ms),
        ClaimKind::Link(of, to) => Kind::Link(step(of)?, link(replica, caller, of, to, target)?.into()),
        ClaimKind::Each(of, _) => Kind::Each(step(of)?),
        ClaimKind::Item(item) => Kind::Item(item_of(item, target)?),
    })
}

/// Addresses a claim to the record that its identities lead to.
pub(crate) async fn address_to_holder<'a>(
    replica: &Replica<impl Log>,
    caller: &Caller,
    named: Target,
    mut claim: Draft<'a>,
) -> Result<(Target, Draft<'a>), Refusal> {
    let now = replica.log.barrier().await?;
    let (holder, head, needs_tick) = {
        let state = replica.records.read();
        let applied = state.globals().time;
        let holder = claim.holder(&*state, now.max(applied));
        (holder.clone(), state.load(&holder), holder != claim.holder(&*state, applied))
    };
    if needs_tick {
        replica.log.tick_to(now).await?;
    }
    let Some(head) = head.filter(|_| holder != named.record) else { return Ok((named, claim)) };
    let target = Target::under(named.names.clone(), named.names.opened_id(&holder, &head.id)?);
    claim.address(caller, &target);
    wait_for_late_report(replica, &target.record).await?;
    Ok((target, claim))
}

/// Counts a claim against its operation's `claims_per_s`, or else its tenant's.
fn check_claim_rate(
    replica: &Replica<impl Log>,
    limiter: &RateLimiter,
    record: &RecordRef,
    policy: &Effective,
) -> Result<(), Refusal> {
    let Some(per_s) = policy.policy.claims_per_s else { return Ok(()) };
    let own = replica.records.read().policy(&record.tenant, Some(record.operation));
    let operation = own.and_then(|level| level.overrides.claims_per_s).map(|_| record.operation);
    limiter.check_claim(&record.tenant, operation, per_s, Instant::now())
}

/// Whether the key has a record. Such a key gets its usual answer even if a new one like it would be refused, because a
/// caller who is told that its key is invalid may choose another, and the request would then run twice.
async fn is_recorded(replica: &Replica<impl Log>, claim: &Draft<'_>) -> Result<bool, Refusal> {
    replica.settle(claim.record(), &mut Passed::default()).await?;
    let state = replica.records.read();
    let head = state.load(&claim.holder(&*state, state.globals().time));
    Ok(Standing::of(head.as_deref(), state.globals().time, state.globals()).present().is_some())
}

/// Rejects steps outside a durable function, because no worker would finish that request.
fn admit_steps(request: &ClaimRequest) -> Result<(), Refusal> {
    if matches!(request.recovery.kind, ClaimKind::Unqueued) {
        return Err(Refusal::invalid(
            "only a durable function has steps; move them into one, or send `steps` with `durable` and `kept_request`",
        ));
    }
    Ok(())
}

/// Rejects a placeholder. Counts a guessable key, and rejects a short or guessable one if the policy says so.
fn admit_key(id: &RecordId, policy: &Effective, seen: &Seen) -> Result<(), Refusal> {
    let (key, policy) = (id.key.as_str(), &policy.policy);
    if PLACEHOLDER_KEYS.contains(&key) || ZERO_UUIDS.iter().any(|zero| zero.eq_ignore_ascii_case(key)) {
        return Err(Refusal::invalid(format!(
            "the key is `{key}`, which stands for a missing value; send each request's own key, such as a UUID"
        )));
    }
    let guessable_count = is_guessable_key(key).then(|| seen.guessable.add(id));
    if key.len() < policy.key_bytes_min as usize {
        let least = policy.key_bytes_min;
        let detail =
            format!("record.key is {} bytes long; the policy requires at least {least} (key_bytes_min)", key.len());
        return Err(Refusal::invalid(detail));
    }
    match (policy.low_entropy_keys, guessable_count) {
        (LowEntropyKeys::Refuse, Some(_)) => {
            let detail = "record.key is too easily guessed; use a random one, such as a UUID (low_entropy_keys)";
            Err(Refusal::invalid(detail))
        }
        (LowEntropyKeys::Warn, Some(count)) => {
            if seen.guessable.should_warn() {
                tracing::warn!(tenant = %id.tenant, count, "guessable idempotency keys; use UUIDs (low_entropy_keys)");
            }
            Ok(())
        }
        _ => Ok(()),
    }
}

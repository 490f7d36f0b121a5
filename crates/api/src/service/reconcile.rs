//! Investigate, resolve, forget.

use semel_core::{
    id::{Fence, Position},
    records::{
        answer::Answer,
        command::{self, Command, Forget, Investigate, Resolve},
        owner_may_act_ms,
        state::State,
    },
    refusal::Refusal,
};
use semel_runtime::entropy;
use semel_storage::seal::Field;

use super::{
    Log,
    answer::{OwnerAnswer, Record},
    owner::changed,
    replica::{Replica, Target, mismatch, not_found},
    request::{ForgetRequest, InvestigateRequest, ResolveRequest, Verdict},
    view,
};
use crate::auth::{Caller, Method, Scope};

fn reconciler(target: &Target, actor: &str) -> command::Reconciler {
    command::Reconciler {
        actor: target.names.text(Field::Actor, &target.record, actor),
        digest: target.names.actor(actor),
    }
}

/// The record of a call that finds nothing where a tenant was never opened.
async fn known(replica: &Replica<impl Log>, id: semel_core::id::RecordId) -> Result<Target, Refusal> {
    replica.known_target(id).await?.ok_or_else(|| not_found(replica.position()))
}

pub(super) async fn investigate(
    replica: &Replica<impl Log>,
    caller: &Caller,
    request: InvestigateRequest,
) -> Result<(Record, u64), Refusal> {
    let id = replica.authorize(caller, Method::Investigate, request.record)?;
    let target = known(replica, id).await?;
    let actor = caller.actor(request.actor.as_ref().map(|actor| actor.as_str()));
    let investigate = Investigate {
        record: target.record.clone(),
        lease_ms: request.lease_ms,
        version: request.version,
        by: reconciler(&target, actor),
    };
    let applied = replica.propose_by(caller, Command::Investigate(Box::new(investigate))).await?;
    let (index, now) = (applied.index, applied.now);
    let head = match applied.answer? {
        Answer::Investigated(head) => head,
        other => return Err(mismatch(&other)),
    };
    let state = replica.records.read();
    let record = view::record(state.globals(), (&target.names, &target.record), &head, now, index, false, None)?;
    Ok((record.ok_or_else(|| not_found(index))?, owner_may_act_ms(&*state, &target.record, &head, now)))
}

pub(super) async fn resolve(
    replica: &Replica<impl Log>,
    caller: &Caller,
    request: ResolveRequest,
) -> Result<OwnerAnswer, Refusal> {
    let id = replica.authorize(caller, Method::Resolve, request.record)?;
    let target = known(replica, id).await?;
    let named = request.actor.as_ref().map(|actor| actor.as_str());
    // With a credential the actor is the caller, and what it calls itself is a note beside the evidence.
    let evidence = match (caller.scope(), named) {
        (Scope::Open, _) | (_, None) => request.evidence.as_str().to_owned(),
        (_, Some(note)) => format!("{} ({note})", request.evidence.as_str()),
    };
    let verdict = match &request.verdict {
        Verdict::Completed(outcome) => {
            let fence = fence_at(replica, &target, request.version).await?;
            command::Verdict::Completed(target.names.outcome(&target.record, fence, outcome))
        }
        Verdict::NoEffect => command::Verdict::NoEffect(()),
        Verdict::Unknown { check_again_at } => command::Verdict::Unknown(*check_again_at),
    };
    let resolve = Resolve {
        record: target.record.clone(),
        version: request.version,
        verdict,
        by: reconciler(&target, caller.actor(named)),
        evidence: target.names.text(Field::Evidence, &target.record, &evidence),
        request_id: request.request_id.unwrap_or_else(entropy::uuid),
    };
    changed(replica.propose_by(caller, Command::Resolve(Box::new(resolve))).await?)
}

pub(super) async fn forget(
    replica: &Replica<impl Log>,
    caller: &Caller,
    request: ForgetRequest,
) -> Result<OwnerAnswer, Refusal> {
    let id = replica.authorize(caller, Method::Forget, request.record)?;
    let target = known(replica, id).await?;
    let forget = Forget {
        record: target.record.clone(),
        actor: target.names.text(Field::Actor, &target.record, caller.actor(None)),
        reason: request.reason.map(|reason| target.names.text(Field::Reason, &target.record, reason.as_str())),
    };
    changed(replica.propose_by(caller, Command::Forget(Box::new(forget))).await?)
}

/// The record's fence as it is at a version: a verdict's outcome is sealed with it. At another version the verdict is
/// refused where it is applied, whatever it is sealed with.
async fn fence_at(replica: &Replica<impl Log>, target: &Target, version: Position) -> Result<Fence, Refusal> {
    let at_version = || {
        let head = replica.records.read().head(&target.record);
        head.filter(|head| head.version == version).map(|head| head.grant().map_or(Fence(0), |grant| grant.fence()))
    };
    if let Some(fence) = at_version() {
        return Ok(fence);
    }
    replica.log.barrier().await?;
    Ok(at_version().unwrap_or(Fence(0)))
}

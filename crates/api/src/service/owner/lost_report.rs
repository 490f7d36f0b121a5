//! Records an outcome whose claim a restore has lost (R25).
//!
//! The restored cluster has no trace of the grant, so the report brings the claim again, with the proof that the lost
//! cluster gave for it. A proof is keyed with the secret behind downstream keys, which every restore keeps.

use semel_core::{
    id::Fence,
    refusal::{Obstacle, Refusal},
};
use semel_records::{
    codec::Logged,
    data::{Claim, Command, Kind, LostReport},
    rules::State,
};
use subtle::ConstantTimeEq;

use crate::{
    auth::{Caller, Method},
    service::{
        answer::OwnerAnswer,
        claim::{MOVES_MAX, prepare::address_to_holder},
        command::{draft::Draft, owner_command::changed},
        identity::{former::identities, step_names::step_of},
        owner,
        replica::{Replica, Target, log::Log},
        request::{ClaimKind, ClaimRequest, Outcome, OwnerAction, OwnerRequest, ProvenClaim},
    },
};

/// Runs a `complete` that brings its claim. Unless its fence is from before a restore, the claim is not needed.
pub(crate) async fn complete_with_claim(
    replica: &Replica<impl Log>,
    caller: &Caller,
    request: Box<OwnerRequest>,
) -> Result<OwnerAnswer, Refusal> {
    if let (Some(proven), OwnerAction::Complete(outcome)) = (&request.claim, &request.action)
        && is_lost(replica, caller, request.fence, proven).await?
    {
        if let Some(completion) = &request.after {
            owner::owner(replica, caller, completion.clone()).await?;
        }
        let claim =
            ClaimRequest { labels: proven.request.labels.clone().with(&request.labels), ..proven.request.clone() };
        return report(replica, caller, request.fence, &claim, outcome).await;
    }
    owner::owner(replica, caller, request).await
}

/// Whether the proof holds, and a restore has come since the grant.
async fn is_lost(
    replica: &Replica<impl Log>,
    caller: &Caller,
    fence: Fence,
    proven: &ProvenClaim,
) -> Result<bool, Refusal> {
    caller.permit(Method::Complete)?;
    let tenant = caller.tenant(proven.request.record.tenant.as_ref())?;
    replica.log.barrier().await?;
    if fence.0 >= replica.records.read().globals().fence_floor.0 {
        return Ok(false);
    }
    // The tenant may be newer than the backup.
    let expected = replica.names_or_open(&tenant).await?.proof(&proven.request, fence);
    Ok(expected.as_bytes().ct_eq(proven.proof.as_bytes()).into())
}

async fn report(
    replica: &Replica<impl Log>,
    caller: &Caller,
    fence: Fence,
    request: &ClaimRequest,
    outcome: &Outcome,
) -> Result<OwnerAnswer, Refusal> {
    let mut moves = 0;
    loop {
        let (named, identities) = identities(replica, caller, request).await?;
        // A report starts no attempt, so it says only what role its record has.
        let kind = match &request.recovery.kind {
            kind if let Some(of) = kind.step() => Kind::Step(step_of(replica, caller, of, &named)?, None),
            ClaimKind::Start(_) => Kind::Start(Default::default()),
            ClaimKind::Unqueued => Kind::Unqueued,
            _ => Kind::Key,
        };
        let claim = Draft::of(&named, identities, request, None, None).with_kind(kind).for_late_report();
        let mut lost = None;
        if let Some(of) = request.recovery.kind.step() {
            let id = replica.authorize(caller, Method::Claim, of.record.clone())?;
            lost = Some(claim_of_request(caller, &Target::under(named.names.clone(), id), request));
        }
        let (target, claim) = address_to_holder(replica, caller, named, claim).await?;
        // The outcome is encrypted for the record that gets it.
        let report = Box::new(LostReport {
            fence,
            outcome: target.names.outcome(&target.record, fence, outcome),
            is_refusal: outcome.is_refusal(),
            request: lost,
        });
        let claim = claim.searchable(&target, Some(outcome)).sealed(caller, &target);
        let command = Logged::from(Command::LateReport(claim, report));
        match changed(replica.propose_by(caller, command).await?) {
            Err(refusal) if refusal.is(Obstacle::Moved) && moves < MOVES_MAX => moves += 1,
            answer => return answer,
        }
    }
}

/// R40: stands in for the claim of a step's request. The SDKs give a step its request's fingerprints.
fn claim_of_request(caller: &Caller, request: &Target, step: &ClaimRequest) -> Claim {
    let (labels, recovery) = Default::default();
    let claim = ClaimRequest { labels, recovery, lease_ms: None, replay_s: None, evidence_s: None, ..step.clone() };
    Draft::of(request, Vec::new(), &claim, None, None).sealed_as(caller, request, false).claim.into_owned()
}

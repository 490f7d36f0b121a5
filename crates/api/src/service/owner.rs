//! Serves the commands that a record's owner sends with its fence, such as renew, complete and release.

use std::borrow::Cow;

use semel_core::{
    planted,
    refusal::{Code, Refusal},
};
use semel_records::{
    codec::{
        self,
        packed::{Answer, Applied, Command},
    },
    data::{self, Changed, OwnerCommand, OwnerOption},
};
use semel_storage::seal::Field;

use super::{
    Log,
    answer::OwnerAnswer,
    piggyback::Piggyback,
    replica::{Replica, Target, at, mismatch},
    request::{OwnerAction, OwnerRequest},
    waiting,
};
use crate::auth::Caller;

/// The answer of a command that changes a record.
pub(super) fn changed(applied: Applied) -> Result<OwnerAnswer, Refusal> {
    match applied.answer? {
        Answer::Changed(Changed { state, phase, lease_ms, lease_deadline, version }) => Ok(OwnerAnswer {
            state,
            phase,
            lease_ms,
            lease_deadline,
            version,
            held: None,
            waiting: None,
            index: applied.index,
        }),
        other => Err(mismatch(&other)),
    }
}

/// The refusal of a fence where nothing is recorded at all.
pub(super) fn no_record() -> Refusal {
    let detail = "the fence is stale because the record does not exist; check the tenant, principal, operation and key";
    Refusal::new(Code::StaleFence, detail)
}

/// Runs an owner's command. One that can only meet an absent record costs no log entry.
pub(super) async fn owner(
    replica: &Replica<impl Log>,
    caller: &Caller,
    request: Box<OwnerRequest>,
) -> Result<OwnerAnswer, Refusal> {
    let id = replica.authorize_record(caller, request.action.kind().method(), request.record.clone()).await?;
    let Some(target) = replica.known_target(id).await? else { return Err(at(replica.position(), no_record())) };
    if !replica.is_known(&target) {
        Box::pin(replica.log.barrier()).await?;
        replica.judge(caller, Some(&target.record.tenant))?;
        if !replica.is_known(&target) {
            return Err(at(replica.position(), no_record()));
        }
    }
    let applied = if request.has_piggyback() {
        // Boxed to keep the future of every other command small.
        Box::pin(async {
            let piggyback = Piggyback::of_owner(replica, caller, &target, &request).await?;
            piggyback.propose(replica, caller, owner_command(replica, caller, &target, *request).await?).await
        })
        .await?
    } else {
        let command = owner_command(replica, caller, &target, *request).await?;
        replica.propose_by(caller, command).await?
    };
    let answer = changed(applied).map_err(|refusal| replica.explain_obstacle(caller, &target, refusal))?;
    Ok(replica.with_held(caller, &target, answer).await)
}

/// The command of an owner as it is proposed.
pub(super) async fn owner_command(
    replica: &Replica<impl Log>,
    caller: &Caller,
    target: &Target,
    OwnerRequest { fence, action, ended, ending, data, delay, is_checked, labels, receipt_fence, .. }: OwnerRequest,
) -> Result<Command, Refusal> {
    let Target { names, record, .. } = target;
    let actor = names.text(Field::Actor, record, caller.actor(None));
    let option = match &action {
        OwnerAction::Complete(outcome) if is_checked => Some(OwnerOption::Checked(outcome.is_refusal())),
        OwnerAction::Complete(outcome) => {
            replica.outcome_details(target, outcome, &labels, fence.0, receipt_fence).await?.map(OwnerOption::Details)
        }
        _ if is_checked => Some(OwnerOption::Checked(false)),
        _ if let Some(ending) = ending => {
            Some(OwnerOption::CallEnded(ending, data.map(|data| waiting::sealed_data(target, data))))
        }
        _ if let Some(delay) = delay => Some(OwnerOption::Delayed(delay, ended)),
        _ => ended.then_some(OwnerOption::Ended),
    };
    let action = match action {
        OwnerAction::Begin { lease_ms } => data::OwnerAction::Begin(lease_ms),
        OwnerAction::Renew { lease_ms } => data::OwnerAction::Renew(lease_ms),
        OwnerAction::Checkpoint(point) => data::OwnerAction::Checkpoint(names.point(record, fence, &point)),
        OwnerAction::Complete(outcome) => data::OwnerAction::Complete(names.outcome(record, fence, &outcome)),
        OwnerAction::Release { evidence } => {
            data::OwnerAction::Release(evidence.map(|text| names.text(Field::Evidence, record, text.as_str())))
        }
        OwnerAction::SuspendInFlight { reason } if !planted!(InFlightDropped) => {
            data::OwnerAction::SuspendInFlight(reason.map(|text| names.text(Field::Reason, record, text.as_str())))
        }
        OwnerAction::Suspend { reason } | OwnerAction::SuspendInFlight { reason } => {
            data::OwnerAction::Suspend(reason.map(|text| names.text(Field::Reason, record, text.as_str())))
        }
    };
    let command = OwnerCommand { record: record.clone(), fence, action, actor };
    Ok(codec::pack(data::Command::Owner(Cow::Owned(command), option)))
}

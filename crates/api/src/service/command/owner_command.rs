//! Turns an owner's request into a command for the log, and the log's result into an answer.

use std::borrow::Cow;

use semel_core::{id::Fence, planted, refusal::Refusal};
use semel_records::{
    codec::Logged,
    data::{self, Answer, Applied, Changed, Command, OutcomeDetails, OwnerCommand, OwnerOption},
    rules::State,
};
use semel_storage::encryption::Field;

use super::terms::outcome_labels;
use crate::{
    auth::Caller,
    service::{
        answer::OwnerAnswer,
        replica::{Replica, Target, log::Log, mismatch},
        request::{DECLINED, Labels, Outcome, OwnerAction, OwnerRequest},
        view::waiting,
    },
};

/// The answer of a command that changes a record.
pub(crate) fn changed(applied: Applied) -> Result<OwnerAnswer, Refusal> {
    match applied.answer? {
        Answer::Changed(Changed { state, phase, lease_ms, lease_deadline, version }) => Ok(OwnerAnswer {
            state,
            phase,
            lease_ms,
            lease_deadline,
            version,
            held: None,
            waiting: None,
            open_call: None,
            index: applied.index,
        }),
        other => Err(mismatch(&other)),
    }
}

/// The command of an owner as it is proposed.
pub(crate) async fn owner_command(
    replica: &Replica<impl Log>,
    caller: &Caller,
    target: &Target,
    OwnerRequest { fence, action, ended, ending, data, delay, is_checked, labels, receipt_fence, needs_person, .. }: OwnerRequest,
) -> Result<Logged, Refusal> {
    let Target { names, record, .. } = target;
    let actor = names.text(Field::Actor, record, caller.actor(None));
    let option = match &action {
        OwnerAction::Complete(outcome) if is_checked => Some(OwnerOption::Checked(outcome.is_refusal())),
        OwnerAction::Complete(outcome) => {
            outcome_details(replica, target, outcome, &labels, fence.0, receipt_fence).await?.map(OwnerOption::Details)
        }
        _ if needs_person => Some(OwnerOption::NeedsPerson),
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
    Ok(Command::Owner(Cow::Owned(command), option).into())
}

/// An outcome's details, if it has any. `fence` is the reporter's, and 0 for a verdict.
pub(crate) async fn outcome_details(
    replica: &Replica<impl Log>,
    target: &Target,
    outcome: &Outcome,
    labels: &Labels,
    fence: u64,
    receipt: Option<Fence>,
) -> Result<Option<OutcomeDetails>, Refusal> {
    let mut details = outcome_labels(replica, target, outcome, labels, fence).await?;
    details.receipt = receipt;
    // A function gets any other verdict as a value, whatever its status.
    let is_for_function = || {
        let head = replica.records.read().load(&target.record);
        head.is_none_or(|head| {
            head.grant().is_none() || head.terms.is_step() || head.terms.item().is_some() || head.terms.is_call()
        })
    };
    details.is_refusal = match fence {
        0 => outcome.headers.as_map().contains_key(DECLINED) || (outcome.is_refusal() && !is_for_function()),
        _ => outcome.is_refusal(),
    };
    Ok((details != OutcomeDetails::default()).then_some(details))
}

//! Key rotation. After a data key has been replaced, commands that were encrypted with the old one are refused, so
//! that [re-encryption](super::reseal) can finish and the old key can be removed.

use std::sync::Arc;

use semel_core::{
    id::{Position, Tenant, Time},
    refusal::{Code, Refusal},
};

use super::{audit, closing, sealing, token};
use crate::{
    codec::KeyRow,
    data::{
        Answer, AuditKind, Command, DataKeyAdded, DataKeyRemoved, DataKeys, Enabled, Event, Formed, KeyRotated, Kind,
        OuterKey, OwnerAction, OwnerOption, ProposedOutcome, Request, Rewrapped, RingEntry, RingState, RootsRewrapped,
        Sealed, Sealing, SealingEnabled, Verdict,
    },
    rules::{answers::forbidden, state::State},
};

fn wrong_state(detail: &'static str) -> Refusal {
    Refusal::new(Code::WrongState, detail)
}

/// Nothing was done, and asked again with the keys of now it may be.
fn replaced() -> Refusal {
    Refusal::new(Code::Unavailable, "the encryption keys were just rotated; retry the request")
}

/// In the cluster's chain, under the cluster's keys.
fn audited(state: &mut impl State, kind: AuditKind, at: Position, now: Time, (actor, detail): (&Sealed, &Sealed)) {
    let note = audit::Note { kind, record: None, actor: Some(actor), detail: Some(detail) };
    audit::append(state, None, at, now, note);
}

pub(crate) fn rotate(state: &mut impl State, command: &KeyRotated, at: Position, now: Time) -> Result<Answer, Refusal> {
    let Some(sealing) = state.key_table().sealing.clone() else {
        return Err(wrong_state("the cluster is not sealed (encrypted at rest); run `semel keys enable` first"));
    };
    let outer = command.outer;
    if sealing.keys.iter().any(|known| known.id == outer.id && known.check != outer.check) {
        return Err(wrong_state("a different key with this id is already in use"));
    }
    if sealing.current == outer.id {
        return Ok(Answer::Done);
    }
    let mut keys: Vec<OuterKey> = sealing.keys.iter().copied().filter(|known| known.id != outer.id).collect();
    keys.push(outer);
    keys.sort_by_key(|key| key.id);
    state.put_key(KeyRow::Sealing(Sealing { current: outer.id, keys }));
    audited(state, AuditKind::KeyRotated, at, now, (&command.actor, &command.detail));
    Ok(Answer::Done)
}

pub(crate) fn rewrap(state: &mut impl State, command: &RootsRewrapped) -> Result<Answer, Refusal> {
    let Some(sealing) = state.key_table().sealing.clone() else {
        return Err(wrong_state("the cluster is not sealed (encrypted at rest); run `semel keys enable` first"));
    };
    for Rewrapped { of, root } in &command.roots {
        if root.wrapping_id != sealing.current {
            return Err(replaced());
        }
        let Some(entry) = state.key_table().ring.get(of).cloned() else { continue };
        let is_older = entry.root.as_ref().is_some_and(|known| known.wrapping_id != sealing.current);
        if entry.state == RingState::Open && is_older {
            state.put_key(KeyRow::Ring(of.clone(), RingEntry { root: Some(root.clone()), ..(*entry).clone() }));
        }
    }
    // A key that wraps nothing any more is wanted by nobody.
    let ring = &state.key_table().ring;
    let wraps = |id: u32| ring.values().filter_map(|entry| entry.root.as_ref()).any(|root| root.wrapping_id == id);
    let used: Vec<OuterKey> =
        sealing.keys.iter().copied().filter(|key| key.id == sealing.current || wraps(key.id)).collect();
    if used.len() < sealing.keys.len() {
        state.put_key(KeyRow::Sealing(Sealing { current: sealing.current, keys: used }));
    }
    Ok(Answer::Done)
}

pub(crate) fn add(state: &mut impl State, command: &DataKeyAdded, at: Position, now: Time) -> Result<Answer, Refusal> {
    if command.of.as_ref().is_some_and(|tenant| closing::is_closed(state, tenant)) {
        return Err(forbidden());
    }
    let Some(known) = state.key_table().data.get(&command.of).cloned() else {
        return Err(wrong_state("no data key found: the tenant does not exist, or encryption at rest is not enabled"));
    };
    let last = known.keys.iter().map(|key| key.id).max().unwrap_or(0);
    if command.key.id != last.saturating_add(1) {
        return Err(replaced());
    }
    if known.keys.len() >= command.keys_max as usize {
        return Err(wrong_state("too many data keys are still in use: wait until older ones are removed"));
    }
    let keys = known.keys.iter().cloned().chain([command.key.clone()]).collect();
    state.put_key(KeyRow::Data(command.of.clone(), Some(DataKeys { current: command.key.id, keys })));
    state.note(Event::Rekeyed(command.of.clone()));
    audited(state, AuditKind::KeyRotated, at, now, (&command.actor, &command.detail));
    Ok(Answer::Done)
}

pub(crate) fn remove(
    state: &mut impl State,
    command: &DataKeyRemoved,
    at: Position,
    now: Time,
) -> Result<Answer, Refusal> {
    let Some(known) = state.key_table().data.get(&command.of).cloned() else { return Ok(Answer::Done) };
    if known.current == command.id {
        return Err(wrong_state("the current data key cannot be removed"));
    }
    if known.keys.iter().all(|key| key.id != command.id) {
        return Ok(Answer::Done);
    }
    let keys = known.keys.iter().filter(|key| key.id != command.id).cloned().collect();
    state.put_key(KeyRow::Data(command.of.clone(), Some(DataKeys { current: known.current, keys })));
    state.note(Event::Rekeyed(command.of.clone()));
    audited(state, AuditKind::DataKeyRemoved, at, now, (&command.actor, &command.detail));
    Ok(Answer::Done)
}

pub(crate) fn enable(
    state: &mut impl State,
    command: &SealingEnabled,
    at: Position,
    now: Time,
) -> Result<Answer, Refusal> {
    let Some(formed) = state.globals().formed.clone() else { return Err(forbidden()) };
    match &state.key_table().sealing {
        Some(sealing) if sealing.current == command.outer.id => return Ok(Answer::Done),
        Some(_) => return Err(wrong_state("encryption at rest is already enabled")),
        None => {}
    }
    let sealing = Sealing { current: command.outer.id, keys: vec![command.outer] };
    state.put_key(KeyRow::Sealing(sealing));
    state.put_key(KeyRow::Enabled(Enabled { position: at, at: now }));
    sealing::adopt(state, None, &command.root, &command.data_key, now);
    let formed = Formed { downstream_secret: command.downstream_secret.clone(), ..(*formed).clone() };
    state.globals_mut().formed = Some(Arc::new(formed));
    state.note(Event::Rekeyed(None));
    audited(state, AuditKind::SealingEnabled, at, now, (&command.actor, &command.detail));
    Ok(Answer::Done)
}

/// Whether these fields are sealed under the key of now. What was sealed before the key was replaced is refused: nothing new
/// is ever sealed under an older one. Of a tenant that is closed, or was never opened, the command itself tells.
///
/// At feature level 1 there is one data key and nobody seals by another: older releases, which don't look, judge alike.
pub(crate) fn admit<'a>(
    state: &impl State,
    of: Option<&Tenant>,
    fields: impl IntoIterator<Item = &'a Sealed>,
) -> Result<(), Refusal> {
    if state.key_table().sealing.is_none() {
        return Ok(());
    }
    let is_open = || of.is_none_or(|tenant| state.tenant(tenant).is_some_and(|opened| !opened.closed));
    match state.key_table().data.get(&of.cloned()) {
        Some(keys) if fields.into_iter().all(|field| field.key_id == keys.current) => Ok(()),
        _ if !is_open() => Ok(()),
        // Also where it was opened before the cluster was sealed, and has no keys yet.
        _ => Err(replaced()),
    }
}

fn of_outcome(outcome: &ProposedOutcome) -> [Option<&Sealed>; 2] {
    [Some(&outcome.meta), Some(&outcome.body)]
}

/// Checks that the fields of a caller's command are encrypted with the current data key.
pub(crate) fn admit_command(state: &impl State, command: &Command<'_>) -> Result<(), Refusal> {
    if state.key_table().sealing.is_none() {
        return Ok(());
    }
    let check = |tenant, fields: &[Option<&Sealed>]| admit(state, Some(tenant), fields.iter().flatten().copied());
    match command {
        Command::Claim(read) if let Kind::ReadResult(_, result, _) = &read.kind => {
            admit_request(state, read, of_outcome(result))
        }
        Command::Claim(request) => admit_request(state, request, [None, None]),
        Command::Cancel(request, by) => admit_request(state, request, [Some(&by.actor), Some(&by.evidence)]),
        Command::LateReport(request, report) => {
            let lost = report.request.iter().flat_map(|claim| [&claim.id, &claim.fingerprints.sealed, &claim.actor]);
            admit(state, Some(&request.claim.record.tenant), lost)?;
            admit_request(state, request, of_outcome(&report.outcome))
        }
        Command::Owner(owner, option) => {
            let [one, two] = match &owner.action {
                OwnerAction::Begin(_) | OwnerAction::Renew(_) => [None, None],
                OwnerAction::Checkpoint(point) => [Some(&point.sealed), None],
                OwnerAction::Complete(outcome) => of_outcome(outcome),
                OwnerAction::Release(text) | OwnerAction::Suspend(text) | OwnerAction::SuspendInFlight(text) => {
                    [text.as_ref(), None]
                }
            };
            let added = match option {
                Some(OwnerOption::Details(added)) => added.labels.as_ref(),
                Some(OwnerOption::CallEnded(_, data)) => data.as_ref(),
                _ => None,
            };
            check(&owner.record.tenant, &[Some(&owner.actor), added, one, two])
        }
        Command::Investigate(investigate, _) => check(&investigate.record.tenant, &[Some(&investigate.by.actor)]),
        Command::Resolve(resolve, ..) | Command::Correct(resolve, _) => {
            let [one, two] = match &resolve.verdict {
                Verdict::Completed(outcome) => of_outcome(outcome),
                Verdict::NoEffect(()) | Verdict::Unknown(_) => [None, None],
            };
            let labels = if let Command::Resolve(.., Some(added)) = command { added.labels.as_ref() } else { None };
            check(&resolve.record.tenant, &[Some(&resolve.by.actor), Some(&resolve.evidence), labels, one, two])
        }
        Command::Steer(steer, _) => check(&steer.record.tenant, &[Some(&steer.by.actor), Some(&steer.evidence)]),
        Command::Forget(forget) => check(&forget.record.tenant, &[Some(&forget.actor), forget.reason.as_ref()]),
        Command::PolicySet(set, _) => check(&set.tenant, &[Some(&set.actor), Some(&set.detail)]),
        Command::TokenCreated(created) => {
            admit(state, created.token.tenant.as_ref(), [&created.token.scope, &created.actor, &created.detail])
        }
        Command::TokenRevoked(revoked) => match token::target(state, revoked) {
            Some(token) => admit(state, token.tenant.as_ref(), [&revoked.actor, &revoked.reason]),
            None => Ok(()),
        },
        // These bring no field of a tenant, except `Resealed`, which checks its own.
        Command::Wake(_)
        | Command::Restored(..)
        | Command::Moved(..)
        | Command::ReceiptsTrusted(_)
        | Command::AllRecorded(_)
        | Command::CallsTrusted(_)
        | Command::RevocationsRepeated(_)
        | Command::ClaimsResumed(_)
        | Command::QuarantineEnded(_)
        | Command::ClocksRead(_)
        | Command::ClusterStopped(_)
        | Command::Init(_)
        | Command::SealedInit(_)
        | Command::TenantOpened(_)
        | Command::SealedTenantOpened(_)
        | Command::TenantClosed(_)
        | Command::TenantKeysDestroyed(_)
        | Command::NodeRetired(_)
        | Command::FeatureRaised(_)
        | Command::WritesEnded(_)
        | Command::Noted(_)
        | Command::TokensDropped(_)
        | Command::SealingEnabled(_)
        | Command::KeyRotated(_)
        | Command::RootsRewrapped(_)
        | Command::DataKeyAdded(_)
        | Command::Resealed(_)
        | Command::DataKeyRemoved(_) => Ok(()),
    }
}

fn admit_request(state: &impl State, request: &Request<'_>, more: [Option<&Sealed>; 2]) -> Result<(), Refusal> {
    let Request { claim, options, .. } = request;
    let own = [&claim.id, &claim.fingerprints.sealed, &claim.actor].into_iter().chain(&claim.labels);
    let own = own.chain(request.kind.call().and_then(|call| Some(&call.origin.as_ref()?.sealed)));
    admit(state, Some(&claim.record.tenant), own.chain(&options.request).chain(more.into_iter().flatten()))
}

#[cfg(test)]
mod tests;

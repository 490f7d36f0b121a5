//! Applies what was committed. Every replica must reach the same state from the same log, so nothing here performs
//! I/O, reads a clock, draws randomness or can fail.

use std::sync::Arc;

use super::{
    answer::{Answer, Applied},
    audit, claim, clocks, closing,
    command::{
        ByToken, CallerCommand, Command, Deed, DoubtEnded, Entry, Init, Noted, PolicySet, RecordRef, Restored,
        TOMBSTONE_LEVEL, TenantOpened, Token, WritesEnded,
    },
    expiry,
    extension::{Extension, Slot},
    late_report::PROOF_LEVEL,
    owner,
    policy::Effective,
    quarantine, reconcile, recovery, rekey, reseal, sealing, search,
    state::{AuditKind, Ended, Event, Formed, State, TenantState},
    sweep, token,
};
use crate::{
    id::{Position, Tenant, Time},
    refusal::{Code, Refusal},
};

/// Applies a committed entry: first writes down what is due, then each command at the next position.
pub fn apply(state: &mut impl State, entry: &Entry) -> Vec<Applied> {
    let now = entry.time.max(state.globals().time);
    let mut position = Position(state.globals().position.0 + 1);
    advance(state, position, now);
    sweep::sweep(state, position, now);
    let mut answers = Vec::with_capacity(entry.commands.len());
    for command in &entry.commands {
        position = Position(state.globals().position.0 + 1);
        advance(state, position, now);
        let answer = apply_command(state, command, position, now);
        let index = state.globals().position;
        let answer = answer.map_err(|refusal| Refusal { index: Some(index), ..refusal });
        answers.push(Applied { index, now, answer });
    }
    answers
}

fn advance(state: &mut impl State, position: Position, time: Time) {
    let globals = state.globals_mut();
    (globals.position, globals.time) = (position, time);
}

fn apply_command(state: &mut impl State, command: &Command, at: Position, now: Time) -> Result<Answer, Refusal> {
    if state.globals().formed.is_none() && !matches!(command, Command::Init(_) | Command::SealedInit(_)) {
        return Err(Refusal::new(Code::Unavailable, "the cluster is not initialized; run `semel cluster init`"));
    }
    // What the members do among themselves goes on, and so does the restore's own first command.
    let goes_on = matches!(
        command,
        Command::Restored(_)
            | Command::WritesEnded(_)
            | Command::NodeRetired(_)
            | Command::FeatureRaised(_)
            | Command::Noted(_)
    );
    if state.ended().is_some() && !goes_on {
        let detail = "this cluster is read-only since its final backup; use the cluster restored from that backup";
        return Err(Refusal::new(Code::Unavailable, detail));
    }
    let slot = &Slot::of(command);
    rekey::admit_command(state, command, slot)?;
    match command {
        Command::Init(init) => form(state, init, at, now),
        // In a sealed cluster nothing is opened but with keys.
        Command::TenantOpened(_) if state.key_table().sealing.is_some() => {
            Err(Refusal::new(Code::Unavailable, "encryption at rest was just enabled; retry the request"))
        }
        Command::TenantOpened(opened) => open(state, opened, at, now),
        Command::SealedInit(sealed) => sealing::form(state, sealed, at, now),
        Command::SealedTenantOpened(sealed) => sealing::open(state, sealed, at, now),
        Command::PolicySet(set) => set_policy(state, set, slot, at, now),
        Command::Claim(claim) => claim::apply(state, claim, slot, at, now),
        Command::Owner(owner) => {
            search::with_outcome(state, &owner.record, slot, now, |state| owner::apply(state, owner, slot, at, now))
        }
        Command::Investigate(investigate) => reconcile::investigate(state, investigate, slot, at, now),
        Command::Resolve(resolve) => search::with_outcome(state, &resolve.record, slot, now, |state| {
            reconcile::resolve(state, resolve, slot, at, now)
        }),
        Command::Forget(forget) => reconcile::forget(state, forget, at, now),
        Command::TokenCreated(created) => token::create(state, created, at, now),
        Command::TokenRevoked(revoked) => token::revoke(state, revoked, at, now),
        Command::TokensDropped(dropped) => token::drop_ended(state, dropped, now),
        Command::ByToken(by) => apply_by_token(state, by, slot, at, now),
        Command::Restored(restored) => restore(state, restored, slot, at, now),
        Command::DoubtEnded(ended) => end_doubt(state, ended, at, now),
        Command::NodeRetired(retired) => {
            state.globals_mut().retired.insert(retired.node_id);
            Ok(Answer::Done)
        }
        Command::FeatureRaised(raised) => {
            raise_level(state, raised.level, now);
            Ok(Answer::Done)
        }
        Command::WritesEnded(ended) => end_writes(state, ended, at, now),
        Command::TenantClosed(closed) => closing::close(state, closed, at, now),
        Command::TenantKeysDestroyed(destroyed) => closing::destroy(state, destroyed, at, now),
        Command::KeyRotated(rotated) => rekey::rotate(state, rotated, at, now),
        Command::RootsRewrapped(rewrapped) => rekey::rewrap(state, rewrapped),
        Command::DataKeyAdded(added) => rekey::add(state, added, at, now),
        Command::Resealed(resealed) => reseal::reseal(state, resealed, now),
        Command::DataKeyRemoved(removed) => rekey::remove(state, removed, at, now),
        Command::SealingEnabled(enabled) => rekey::enable(state, enabled, at, now),
        Command::Noted(noted) => match slot.extension() {
            Some(Extension::Clocks(leads)) => {
                clocks::note(state, *leads, now);
                Ok(Answer::Done)
            }
            _ => note(state, noted, at, now),
        },
    }
}

fn raise_level(state: &mut impl State, level: u32, now: Time) {
    let Some(known) = state.globals().formed.clone().filter(|known| known.feature_level < level) else { return };
    state.globals_mut().formed = Some(Arc::new(Formed { feature_level: level, ..(*known).clone() }));
    if known.feature_level < TOMBSTONE_LEVEL && level >= TOMBSTONE_LEVEL {
        expiry::migrate(state, None, now);
    }
    clocks::start(state, now);
}

fn apply_by_token(
    state: &mut impl State,
    by: &ByToken,
    slot: &Slot,
    at: Position,
    now: Time,
) -> Result<Answer, Refusal> {
    token::judge(state, &by.token, now)?;
    match &by.command {
        CallerCommand::PolicySet(set) => set_policy(state, set, slot, at, now),
        CallerCommand::Claim(claim) => claim::apply(state, claim, slot, at, now),
        CallerCommand::Owner(owner) => {
            search::with_outcome(state, &owner.record, slot, now, |state| owner::apply(state, owner, slot, at, now))
        }
        CallerCommand::Investigate(investigate) => reconcile::investigate(state, investigate, slot, at, now),
        CallerCommand::Resolve(resolve) => search::with_outcome(state, &resolve.record, slot, now, |state| {
            reconcile::resolve(state, resolve, slot, at, now)
        }),
        CallerCommand::Forget(forget) => reconcile::forget(state, forget, at, now),
        CallerCommand::TokenCreated(created) => token::create(state, created, at, now),
        CallerCommand::TokenRevoked(revoked) => token::revoke(state, revoked, at, now),
    }
}

/// The tenant, where calls for it are taken.
#[inline]
pub(super) fn open_tenant(state: &impl State, tenant: &Tenant) -> Result<Arc<TenantState>, Refusal> {
    match state.tenant(tenant) {
        Some(opened) if !opened.closed => Ok(opened),
        _ => Err(forbidden()),
    }
}

/// The one body of `forbidden`: no reason in it.
pub(super) fn forbidden() -> Refusal {
    Refusal::new(Code::Forbidden, "the credential does not allow this call")
}

/// The policies that hold for a record.
pub fn effective(state: &impl State, record: &RecordRef) -> Effective {
    effective_of(state, &record.tenant, Some(record.operation))
}

/// The policies that hold for a tenant or for one of its operations.
pub fn effective_of(state: &impl State, tenant: &Tenant, operation: Option<crate::id::KeyedHash>) -> Effective {
    let level = state.policy(tenant, None);
    let own = operation.and_then(|operation| state.policy(tenant, Some(operation)));
    match &state.globals().formed {
        Some(formed) => Effective::of(&formed.policy, level.as_deref(), own.as_deref()),
        None => Effective::of(&super::policy::Policy::default(), level.as_deref(), own.as_deref()),
    }
}

pub(super) fn form(state: &mut impl State, init: &Init, at: Position, now: Time) -> Result<Answer, Refusal> {
    if state.globals().formed.is_some() {
        return Err(Refusal::new(Code::WrongState, "the cluster is already initialized"));
    }
    let formed = Formed {
        lineage_id: init.lineage_id,
        cluster_id: init.cluster_id,
        cluster_name: init.cluster_name.clone(),
        downstream_secret: init.downstream_secret.clone(),
        feature_level: init.feature_level,
        limits: init.limits.clone(),
        policy: init.policy.clone(),
    };
    debug_assert_eq!(state.globals().position, at);
    state.globals_mut().formed = Some(Arc::new(formed));
    clocks::start(state, now);
    if let Some(token) = &init.first_token {
        // What init was told of time is as good as nothing: cluster time begins with it.
        state.put_token(Token { created_at: now, created: at, ..token.clone() });
    }
    Ok(Answer::Done)
}

pub(super) fn open(state: &mut impl State, opened: &TenantOpened, at: Position, now: Time) -> Result<Answer, Refusal> {
    if let Some(known) = state.tenant(&opened.tenant) {
        return if known.closed { Err(forbidden()) } else { Ok(Answer::Done) };
    }
    let Some(formed) = state.globals().formed.clone() else { return Err(forbidden()) };
    if state.globals().tenants >= formed.limits.tenants_max {
        let detail = "the cluster has reached its tenant limit (tenants_max)";
        return Err(Refusal::new(Code::QuotaExceeded, detail));
    }
    state.globals_mut().tenants += 1;
    let tenant = TenantState {
        index_key: opened.index_key.clone(),
        opened: at,
        closed: false,
        audit: audit::first(formed.lineage_id, Some(&opened.tenant)),
        policies: 0,
    };
    state.put_tenant(&opened.tenant, tenant);
    let note = audit::Note { kind: AuditKind::TenantOpened, record: None, actor: None, detail: None };
    audit::append(state, Some(&opened.tenant), at, now, note);
    Ok(Answer::Done)
}

fn set_policy(
    state: &mut impl State,
    set: &PolicySet,
    slot: &Slot,
    at: Position,
    now: Time,
) -> Result<Answer, Refusal> {
    let tenant = open_tenant(state, &set.tenant)?;
    let known = state.policy(&set.tenant, set.operation);
    let before = effective_of(state, &set.tenant, set.operation);
    let Some(formed) = state.globals().formed.clone() else { return Err(forbidden()) };
    if set.operation.is_some() && known.is_none() && tenant.policies >= formed.limits.policies_per_tenant_max {
        let detail = "the tenant has reached its limit of operation policies (policies_per_tenant_max)";
        return Err(Refusal::new(Code::QuotaExceeded, detail));
    }
    let mut level = known.as_deref().cloned().unwrap_or_default();
    level.overrides = set.patch.on(&level.overrides);
    let after = match set.operation {
        None => Effective::of(&formed.policy, Some(&level), None),
        Some(_) => Effective::of(&formed.policy, state.policy(&set.tenant, None).as_deref(), Some(&level)),
    };
    if after.policy.evidence_s < after.policy.replay_s {
        let detail = "evidence_s would be shorter than replay_s; raise evidence_s or lower replay_s in the same call";
        return Err(Refusal::invalid(detail));
    }
    if after.policy.lease_ms_max < after.policy.lease_ms_default {
        let detail = "lease_ms_default would be longer than lease_ms_max; change both in the same call";
        return Err(Refusal::invalid(detail));
    }
    recovery::set_policy(state, set, slot, &after, &level)?;
    level.remember(&before, &after, set.operation.is_some(), now);
    if set.operation.is_some() && known.is_none() {
        state.put_tenant(&set.tenant, TenantState { policies: tenant.policies + 1, ..(*tenant).clone() });
    }
    state.put_policy(&set.tenant, set.operation, Some(level));
    let note = audit::Note {
        kind: AuditKind::PolicySet,
        record: set.operation,
        actor: Some(&slot.actor(&set.actor)),
        detail: Some(&set.detail),
    };
    audit::append(state, Some(&set.tenant), at, now, note);
    Ok(Answer::Policy(Box::new(after)))
}

fn restore(
    state: &mut impl State,
    restored: &Restored,
    slot: &Slot,
    at: Position,
    now: Time,
) -> Result<Answer, Refusal> {
    let Some(formed) = state.globals().formed.clone() else { return Err(forbidden()) };
    let least = Position(at.0.saturating_add(formed.limits.restore_position_gap));
    if restored.first_position < least {
        let detail =
            format!("first_position must be at least {least}; check whether the restoring machine's clock is behind");
        return Err(Refusal::new(Code::WrongState, detail));
    }
    let first_position = restored.first_position;
    quarantine::begin(state, restored, slot, now);
    // A running cluster that quarantines itself keeps its retired node ids, and stays read-only if it was.
    let is_new_cluster = restored.cluster_id != formed.cluster_id || formed.feature_level < TOMBSTONE_LEVEL;
    let formed = Formed { cluster_id: restored.cluster_id, ..(*formed).clone() };
    let globals = state.globals_mut();
    globals.position = first_position;
    globals.formed = Some(Arc::new(formed));
    globals.fence_floor = first_position;
    if is_new_cluster {
        globals.retired.clear();
    }
    if is_new_cluster && state.ended().is_some() {
        state.put_ended(None);
    }
    let actor = slot.actor(&restored.actor);
    let note = audit::Note { kind: AuditKind::Restored, record: None, actor: Some(&actor), detail: None };
    audit::append(state, None, first_position, now, note);
    Ok(Answer::Done)
}

fn end_doubt(state: &mut impl State, ended: &DoubtEnded, at: Position, now: Time) -> Result<Answer, Refusal> {
    let Some(doubt) = state.globals().doubt else { return Ok(Answer::Done) };
    // A restore without a gap ends its doubt in the next command of the same entry: nothing ran after its backup.
    let has_gap = at.0 - 1 != doubt.first_position.0;
    if has_gap && state.globals().has_level(TOMBSTONE_LEVEL) {
        quarantine::keep_indeterminate(state, doubt, now)?;
    }
    state.globals_mut().doubt = None;
    // From level 6 it stays, to tell which leases the restore has ended.
    if !state.globals().has_level(PROOF_LEVEL) {
        state.put_gap_start(None);
    }
    state.note(Event::DoubtEnded);
    let note = audit::Note { kind: AuditKind::DoubtEnded, record: None, actor: Some(&ended.actor), detail: None };
    audit::append(state, None, at, now, note);
    Ok(Answer::Done)
}

/// Once is for good: the first end stands, also where it is asked for again.
fn end_writes(state: &mut impl State, ended: &WritesEnded, at: Position, now: Time) -> Result<Answer, Refusal> {
    if state.ended().is_some() {
        return Ok(Answer::Done);
    }
    state.put_ended(Some(Ended { position: at, at: now }));
    let note = audit::Note { kind: AuditKind::WritesEnded, record: None, actor: Some(&ended.actor), detail: None };
    audit::append(state, None, at, now, note);
    Ok(Answer::Done)
}

fn note(state: &mut impl State, noted: &Noted, at: Position, now: Time) -> Result<Answer, Refusal> {
    let kind = match noted.deed {
        Deed::MemberAdded => AuditKind::MemberAdded,
        Deed::MemberPromoted => AuditKind::MemberPromoted,
        Deed::MemberRemoved => AuditKind::MemberRemoved,
        Deed::MemberReplaced => AuditKind::MemberReplaced,
        Deed::LeaderTransferred => AuditKind::LeaderTransferred,
        Deed::BackupMade => AuditKind::BackupMade,
        Deed::AuthenticationRefused => AuditKind::AuthenticationRefused,
        Deed::ConsoleSignedIn => AuditKind::ConsoleSignedIn,
    };
    let note = audit::Note { kind, record: None, actor: Some(&noted.actor), detail: Some(&noted.detail) };
    audit::append(state, None, at, now, note);
    Ok(Answer::Done)
}

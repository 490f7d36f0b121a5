//! The commands that initialize and administer the cluster.

use std::sync::Arc;

use semel_core::{
    id::{Position, Time},
    refusal::{Code, Refusal},
};

use super::{audit, clocks};
use crate::{
    data::{Answer, AuditKind, Deed, Ended, Feature, Formed, Init, NodeRetired, Noted, Token, WritesEnded},
    rules::{replay::migration, state::State},
};

pub(crate) fn form(state: &mut impl State, init: &Init, at: Position, now: Time) -> Result<Answer, Refusal> {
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

pub(crate) fn raise_level(state: &mut impl State, level: u32, now: Time) -> Answer {
    let Some(known) = state.globals().formed.clone().filter(|known| known.feature_level < level) else {
        return Answer::Done;
    };
    let had_tombstones = Feature::Tombstones.is_on(state.globals());
    state.globals_mut().formed = Some(Arc::new(Formed { feature_level: level, ..(*known).clone() }));
    if !had_tombstones && Feature::Tombstones.is_on(state.globals()) {
        migration::migrate(state, None, now);
    }
    clocks::start(state, now);
    Answer::Done
}

/// Once is for good: the first end stands, also where it is asked for again.
pub(crate) fn end_writes(
    state: &mut impl State,
    ended: &WritesEnded,
    at: Position,
    now: Time,
) -> Result<Answer, Refusal> {
    if state.ended().is_some() {
        return Ok(Answer::Done);
    }
    state.put_ended(Some(Ended { position: at, at: now }));
    let note = audit::Note { kind: AuditKind::WritesEnded, record: None, actor: Some(&ended.actor), detail: None };
    audit::append(state, None, at, now, note);
    Ok(Answer::Done)
}

pub(crate) fn note(state: &mut impl State, noted: &Noted, at: Position, now: Time) -> Result<Answer, Refusal> {
    let kind = match noted.deed {
        Deed::MemberAdded => AuditKind::MemberAdded,
        Deed::MemberPromoted => AuditKind::MemberPromoted,
        Deed::MemberRemoved => AuditKind::MemberRemoved,
        Deed::MemberReplaced => AuditKind::MemberReplaced,
        Deed::LeaderTransferred => AuditKind::LeaderTransferred,
        Deed::BackupMade => AuditKind::BackupMade,
        Deed::AuthenticationRefused => AuditKind::AuthenticationRefused,
        Deed::ConsoleSignedIn => AuditKind::ConsoleSignedIn,
        Deed::GuardOverridden => AuditKind::GuardOverridden,
    };
    let note = audit::Note { kind, record: None, actor: Some(&noted.actor), detail: Some(&noted.detail) };
    audit::append(state, None, at, now, note);
    Ok(Answer::Done)
}

pub(crate) fn retire(state: &mut impl State, retired: &NodeRetired) -> Answer {
    state.globals_mut().retired.insert(retired.node_id);
    Answer::Done
}

//! Creates tenants, and checks that one accepts calls.
//!
//! # Rules
//!
//! - R9 A tenant can't read, change or count another tenant's records, nor find out whether they exist. Every record's
//!   name starts with its tenant, and is hashed with that tenant's own key.

use std::sync::Arc;

use semel_core::{
    id::{Position, Tenant, Time},
    refusal::{Code, Refusal},
};

use super::audit;
use crate::{
    data::{Answer, AuditKind, TenantOpened, TenantState},
    rules::{answers::forbidden, state::State},
};

/// The tenant, where calls for it are taken.
#[inline]
pub(crate) fn open_tenant(state: &impl State, tenant: &Tenant) -> Result<Arc<TenantState>, Refusal> {
    match state.tenant(tenant) {
        Some(opened) if !opened.closed => Ok(opened),
        _ => Err(forbidden()),
    }
}

pub(crate) fn open(state: &mut impl State, opened: &TenantOpened, at: Position, now: Time) -> Result<Answer, Refusal> {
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

//! Closes a tenant, destroys its keys, and deletes its records a few at a time. Its audit log stays until the rows
//! expire, because the hash chain can be verified without keys.

use std::sync::Arc;

use semel_core::{
    id::{Position, Tenant, Time},
    refusal::{Code, Refusal},
};

use super::audit;
use crate::{
    codec::KeyRow,
    data::{
        Answer, AuditKind, Blob, Closing, Event, Moment, RingEntry, RingState, Sealed, TenantClosed,
        TenantKeysDestroyed, TenantState, Wrapped,
    },
    rules::{
        index::{change::change, history},
        state::State,
    },
};

/// What stands in the place of an index key that was destroyed: it opens under no key.
pub fn no_key() -> Wrapped {
    Wrapped { wrapping_id: 1, bytes: Blob::default() }
}

/// Whether a tenant is closed: by its own state, or, where a restore has brought nothing else of it, by the key ring.
pub fn is_closed(state: &impl State, tenant: &Tenant) -> bool {
    match state.tenant(tenant) {
        Some(opened) => opened.closed,
        None => {
            let ring = &state.key_table().ring;
            // Most clusters seal nothing: asked before a key is made.
            !ring.is_empty() && ring.get(&Some(tenant.clone())).is_some_and(|entry| entry.state == RingState::Shredded)
        }
    }
}

pub(crate) fn close(
    state: &mut impl State,
    command: &TenantClosed,
    at: Position,
    now: Time,
) -> Result<Answer, Refusal> {
    let wrong_state = |detail| Err(Refusal::new(Code::WrongState, detail));
    if state.key_table().sealing.is_none() {
        return wrong_state("the cluster is not sealed (encrypted at rest), so there are no keys to destroy");
    }
    if is_closed(state, &command.tenant) {
        return Ok(Answer::Done);
    }
    let Some(opened) = state.tenant(&command.tenant) else {
        return Err(Refusal::new(Code::NotFound, "there is no tenant with this name"));
    };
    let is_older = state.key_table().enabled.is_some_and(|enabled| opened.opened < enabled.position);
    if is_older && !command.older_copies_stay {
        return wrong_state(
            "the tenant existed before encryption at rest was enabled, so older logs and backups \
                 stay readable; set older_copies_stay to confirm",
        );
    }
    state.put_tenant(&command.tenant, TenantState { closed: true, ..(*opened).clone() });
    let closing = Closing {
        closed: Moment { position: at, at: now },
        request_id: Some(command.request_id),
        older_copies_stay: is_older,
        destroyed: None,
        emptied: None,
    };
    state.put_key(KeyRow::Closing(command.tenant.clone(), closing));
    state.note(Event::Closed(command.tenant.clone()));
    audited(state, AuditKind::TenantClosed, at, now, (&command.actor, &command.detail));
    Ok(Answer::Done)
}

pub(crate) fn destroy(
    state: &mut impl State,
    command: &TenantKeysDestroyed,
    at: Position,
    now: Time,
) -> Result<Answer, Refusal> {
    let Some(closing) = state.key_table().closings.get(&command.tenant).cloned() else {
        return Err(Refusal::new(Code::WrongState, "the tenant is not closed"));
    };
    if closing.destroyed.is_some() {
        return Ok(Answer::Done);
    }
    let of = Some(command.tenant.clone());
    state.put_key(KeyRow::Ring(of.clone(), RingEntry { state: RingState::Shredded, at: now, root: None }));
    state.put_key(KeyRow::Data(of, None));
    state.put_key(KeyRow::Closing(command.tenant.clone(), Closing { destroyed: Some(at), ..(*closing).clone() }));
    if let Some(opened) = state.tenant(&command.tenant) {
        state.put_tenant(&command.tenant, TenantState { index_key: no_key(), ..(*opened).clone() });
    }
    // Heard again: whoever has opened the keys meanwhile forgets them.
    state.note(Event::Closed(command.tenant.clone()));
    audited(state, AuditKind::TenantKeysDestroyed, at, now, (&command.actor, &command.detail));
    Ok(Answer::Done)
}

/// In the cluster's chain, under the cluster's keys: those of the tenant go.
fn audited(state: &mut impl State, kind: AuditKind, at: Position, now: Time, (actor, detail): (&Sealed, &Sealed)) {
    let note = audit::Note { kind, record: None, actor: Some(actor), detail: Some(detail) };
    audit::append(state, None, at, now, note);
}

/// Rows that a record may have for each that a sweep deletes: what one sweep writes stays in proportion to its bound.
const RECORD_WEIGHT: usize = 8;

/// Deletes rows of tenants that are closed, at most as many as `max` stands for, in the order of their keys.
pub(crate) fn empty(state: &mut impl State, at: Position, now: Time, max: usize) {
    if state.key_table().closings.is_empty() {
        return;
    }
    let unfinished = state.key_table().closings.iter().filter(|(_, closing)| closing.emptied.is_none());
    let unfinished: Vec<(Tenant, Arc<Closing>)> =
        unfinished.map(|(of, closing)| (of.clone(), Arc::clone(closing))).collect();
    let mut left = max.div_ceil(RECORD_WEIGHT);
    for (tenant, closing) in unfinished {
        if left == 0 {
            return;
        }
        left -= delete_records(state, &tenant, now, left);
        left -= delete_policies(state, &tenant, left);
        // What is still to be deleted may be there only where there was no room for more.
        if left > 0 && closing.destroyed.is_some() {
            state.put_key(KeyRow::Closing(tenant, Closing { emptied: Some(at), ..(*closing).clone() }));
        }
    }
}

fn delete_records(state: &mut impl State, tenant: &Tenant, now: Time, max: usize) -> usize {
    let found = state.records_of(tenant, max);
    for (record, head) in &found {
        change(state, record, Some(head), None, now);
        history::delete(state, record, head);
    }
    found.len()
}

fn delete_policies(state: &mut impl State, tenant: &Tenant, max: usize) -> usize {
    let found = state.policies_of(tenant, max);
    for operation in &found {
        state.put_policy(tenant, *operation, None);
        state.put_recovery_policy(tenant, *operation, Default::default());
    }
    let operations = u32::try_from(found.iter().flatten().count()).unwrap_or(u32::MAX);
    if operations > 0
        && let Some(opened) = state.tenant(tenant)
    {
        let policies = opened.policies.saturating_sub(operations);
        state.put_tenant(tenant, TenantState { policies, ..(*opened).clone() });
    }
    found.len()
}

#[cfg(test)]
mod tests;

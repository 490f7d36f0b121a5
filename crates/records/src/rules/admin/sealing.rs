//! Stores the first keys of an encrypted cluster and of its tenants.

use semel_core::{
    id::{Position, Tenant, Time},
    refusal::{Code, Refusal},
};

use super::{closing, cluster, tenant};
use crate::{
    codec::KeyRow,
    data::{
        Answer, Blob, DataKey, DataKeys, Event, RingEntry, RingState, SealedInit, SealedTenantOpened, Sealing,
        TenantState, Wrapped,
    },
    rules::{answers::forbidden, state::State},
};

fn first(key: &Wrapped) -> DataKeys {
    DataKeys { current: 1, keys: vec![DataKey { id: 1, key: key.clone() }] }
}

fn put_root(state: &mut impl State, of: Option<&Tenant>, root: &Wrapped, now: Time) {
    let entry = RingEntry { state: RingState::Open, at: now, root: Some(root.clone()) };
    state.put_key(KeyRow::Ring(of.cloned(), entry));
}

fn put_keys(state: &mut impl State, of: Option<&Tenant>, root: &Wrapped, data_key: &Wrapped, now: Time) {
    put_root(state, of, root, now);
    state.put_key(KeyRow::Data(of.cloned(), Some(first(data_key))));
}

/// The first keys of whoever has fields in clear: as data key 0 these are resealed, and then refused, as any other older ones.
pub(crate) fn adopt(state: &mut impl State, of: Option<&Tenant>, root: &Wrapped, data_key: &Wrapped, now: Time) {
    put_root(state, of, root, now);
    let clear = DataKey { id: 0, key: Wrapped { wrapping_id: 0, bytes: Blob::default() } };
    let own = DataKey { id: 1, key: data_key.clone() };
    state.put_key(KeyRow::Data(of.cloned(), Some(DataKeys { current: 1, keys: vec![clear, own] })));
}

/// Applies the init of a sealed cluster.
pub(crate) fn form(state: &mut impl State, sealed: &SealedInit, at: Position, now: Time) -> Result<Answer, Refusal> {
    let answer = cluster::form(state, &sealed.init, at, now)?;
    state.put_key(KeyRow::Sealing(Sealing { current: sealed.outer.id, keys: vec![sealed.outer] }));
    put_keys(state, None, &sealed.root, &sealed.data_key, now);
    Ok(answer)
}

/// Applies the first use of a tenant in a sealed cluster. Of two at once the first stands, with its keys.
pub(crate) fn open(
    state: &mut impl State,
    sealed: &SealedTenantOpened,
    at: Position,
    now: Time,
) -> Result<Answer, Refusal> {
    let current = state.key_table().sealing.as_ref().map(|sealing| sealing.current);
    if closing::is_closed(state, &sealed.opened.tenant) {
        // Its name is never used again, also where a restore has brought nothing else of it along.
        return Err(forbidden());
    }
    let is_known = state.tenant(&sealed.opened.tenant).is_some();
    if !is_known && current != Some(sealed.root.wrapping_id) {
        return Err(Refusal::new(Code::Unavailable, "the key-encryption key was just rotated; retry the request"));
    }
    let tenant = &sealed.opened.tenant;
    let answer = tenant::open(state, &sealed.opened, at, now)?;
    if !is_known {
        put_keys(state, Some(tenant), &sealed.root, &sealed.data_key, now);
    } else if let Some(opened) = state.tenant(tenant).filter(|opened| opened.index_key.wrapping_id == 0) {
        // Opened before the cluster was sealed: it keeps its index key, wrapped from now on.
        if current != Some(sealed.root.wrapping_id) {
            return Err(Refusal::new(Code::Unavailable, "the key-encryption key was just rotated; retry the request"));
        }
        state.put_tenant(tenant, TenantState { index_key: sealed.opened.index_key.clone(), ..(*opened).clone() });
        adopt(state, Some(tenant), &sealed.root, &sealed.data_key, now);
        state.note(Event::Rekeyed(Some(tenant.clone())));
    }
    Ok(answer)
}

#[cfg(test)]
pub(crate) mod tests;

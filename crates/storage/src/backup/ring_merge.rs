//! Merges an encrypted backup with a key ring for a restore. The ring's rows are inserted among the backup's, and a
//! tenant whose root key is gone is closed before anything is served.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use semel_core::id::{LineageId, Position, Tenant, Time};
use semel_records::{
    codec::{
        self, KeyRow, KeyTable,
        keys::{META_SEALING, StoreKey},
    },
    data::{Closing, Moment, OuterKey, RingEntry, RingState, Sealing, TenantState, Token},
    rules::admin::closing::no_key,
};

use super::ring::{Ring, RingError};

/// The encryption metadata in a backup, which is everything but the key ring.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Keys {
    /// The list of key-encryption keys, and the wrapped data keys. Its ring is empty.
    pub table: KeyTable,
    /// Open tenants whose fields are encrypted.
    pub tenants: BTreeSet<Tenant>,
    /// Open tenants without keys, because encryption was enabled after they were opened, or never.
    pub bare: BTreeSet<Tenant>,
}

impl Keys {
    /// Collects any key or tenant information from a row of the backup.
    pub(super) fn see(&mut self, key: &StoreKey, value: &[u8]) -> Result<(), codec::CodecError> {
        if let Some(row) = KeyRow::read(key, value)? {
            self.table.put(row);
        } else if let StoreKey::Tenant(tenant) = key {
            let state: TenantState = codec::decode(value)?;
            match state.index_key.wrapping_id {
                _ if state.closed => false,
                0 => self.bare.insert(tenant.clone()),
                _ => self.tenants.insert(tenant.clone()),
            };
        }
        Ok(())
    }
}

/// Why a backup and a key ring do not match.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum KeyringError {
    /// The backup is encrypted, and no ring was given.
    #[error("the backup is encrypted; pass --keyring with a key ring exported with this backup or later")]
    Needed,
    /// The ring belongs to another cluster.
    #[error("the key ring belongs to a different cluster")]
    Lineage,
    /// The ring does not hold the cluster's own root key.
    #[error("the key ring does not contain the cluster's root key")]
    NoCluster,
    /// Tenants of the backup are not in the ring.
    #[error(
        "the key ring has no key for {0}; use a newer key ring, or pass --close-missing to close those \
         tenants permanently"
    )]
    Missing(Names),
    /// A root key is wrapped by a key that the backup does not know.
    #[error(
        "the key ring needs encryption key {0}, which neither the backup nor this node knows; restore \
             through a running node that has that key, or pass its key file with --keys"
    )]
    Unknown(u32),
    /// An entry of the ring is malformed.
    #[error(transparent)]
    Ring(#[from] RingError),
}

/// A list of tenants, of which only the first few are displayed.
#[derive(Debug, PartialEq, Eq)]
pub struct Names(Vec<Tenant>);

const NAMES_SHOWN: usize = 10;

impl std::fmt::Display for Names {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let shown: Vec<&str> = self.0.iter().take(NAMES_SHOWN).map(Tenant::as_str).collect();
        f.write_str(if self.0.len() == 1 { "tenant " } else { "tenants " })?;
        f.write_str(&shown.join(", "))?;
        if self.0.len() > NAMES_SHOWN { write!(f, " and {} more", self.0.len() - NAMES_SHOWN) } else { Ok(()) }
    }
}

/// The rows that a ring adds to a backup, and the tenants that it closes.
#[derive(Clone, Debug, Default)]
pub struct RingMerge {
    /// The key table of the restored state.
    pub table: KeyTable,
    closed: BTreeSet<Tenant>,
    /// The closed tenants that were still open in the backup, and so need a closing row.
    closed_here: BTreeSet<Tenant>,
}

impl RingMerge {
    /// Checks a ring against a backup's keys, and prepares the merge.
    ///
    /// `held` lists this node's key-encryption keys, because a newer ring may be wrapped by one that the backup doesn't
    /// know. With `close_missing`, tenants that the ring lacks are closed at the time `now`.
    ///
    /// # Errors
    /// [`KeyringError`].
    pub fn of(
        keys: &Keys,
        lineage_id: LineageId,
        ring: Option<&Ring>,
        held: &[OuterKey],
        close_missing: bool,
        now: Time,
    ) -> Result<Self, KeyringError> {
        if ring.is_some_and(|ring| ring.lineage_id != lineage_id) {
            return Err(KeyringError::Lineage);
        }
        let Some(sealing) = &keys.table.sealing else { return Self::of_clear(keys, ring) };
        let ring = ring.ok_or(KeyringError::Needed)?;
        let mut entries = BTreeMap::new();
        for entry in &ring.entries {
            entries.insert(entry.tenant.clone(), entry.stored()?);
        }
        let own = entries.get(&None).and_then(|own| own.root.as_ref());
        let own = own.ok_or(KeyringError::NoCluster)?.wrapping_id;
        let sealing = wrapped_by(&entries, own, &[&sealing.keys, held])?;
        let missing: Vec<Tenant> =
            keys.tenants.iter().filter(|tenant| !entries.contains_key(&Some((*tenant).clone()))).cloned().collect();
        if !missing.is_empty() && !close_missing {
            return Err(KeyringError::Missing(Names(missing)));
        }
        for tenant in missing {
            entries.insert(Some(tenant), RingEntry { state: RingState::Shredded, at: now, root: None });
        }
        let mut joining = Self { table: keys.table.clone(), closed: BTreeSet::new(), closed_here: BTreeSet::new() };
        joining.table.put(KeyRow::Sealing(sealing));
        for (tenant, entry) in entries {
            let is_open = entry.state == RingState::Open && entry.root.is_some();
            match &tenant {
                // This tenant was opened after the backup, so its root key has nothing to decrypt.
                Some(tenant) if is_open && !keys.tenants.contains(tenant) => continue,
                Some(tenant) if !is_open => {
                    joining.table.put(KeyRow::Data(Some(tenant.clone()), None));
                    joining.close(keys, tenant, entry.at);
                }
                _ => {}
            }
            joining.table.put(KeyRow::Ring(tenant, entry));
        }
        Ok(joining)
    }

    /// The merge for a backup from before encryption was enabled. Tenants that the ring shows as shredded are still
    /// closed.
    fn of_clear(keys: &Keys, ring: Option<&Ring>) -> Result<Self, KeyringError> {
        let mut joining = Self::default();
        for entry in ring.into_iter().flat_map(|ring| &ring.entries) {
            let stored = entry.stored()?;
            if let Some(tenant) = entry.tenant.as_ref().filter(|_| stored.state == RingState::Shredded) {
                joining.close(keys, tenant, stored.at);
                joining.table.put(KeyRow::Ring(Some(tenant.clone()), stored));
            }
        }
        Ok(joining)
    }

    /// Closes a tenant. If it was open in the backup, the restored cluster deletes its rows.
    fn close(&mut self, keys: &Keys, tenant: &Tenant, at: Time) {
        self.closed.insert(tenant.clone());
        if keys.tenants.contains(tenant) || keys.bare.contains(tenant) {
            let closed = Moment { position: Position::default(), at };
            let older_copies_stay = keys.bare.contains(tenant);
            let (destroyed, emptied) = (Some(Position::default()), None);
            let closing = Closing { closed, request_id: None, older_copies_stay, destroyed, emptied };
            self.table.put(KeyRow::Closing(tenant.clone(), closing));
            self.closed_here.insert(tenant.clone());
        }
    }

    /// Merges the ring's rows into the backup's in key order, and strips the keys and tokens of closed tenants.
    pub fn rows<E: Send + 'static>(
        &self,
        rows: impl Iterator<Item = Result<(Bytes, Bytes), E>> + Send + 'static,
    ) -> impl Iterator<Item = Result<(Bytes, Bytes), E>> + Send + 'static {
        let ring = self.table.ring.iter().map(|(of, entry)| KeyRow::Ring(of.clone(), (**entry).clone()));
        let closings = self.table.closings.iter().filter(|(tenant, _)| self.closed_here.contains(*tenant));
        let closings = closings.map(|(tenant, closing)| KeyRow::Closing(tenant.clone(), (**closing).clone()));
        let mut added: BTreeMap<Bytes, Bytes> = ring
            .chain(closings)
            .map(|row| {
                let (key, value) = row.stored();
                (key.encode().into(), value.expect("ring and closing rows always have a value"))
            })
            .collect();
        let sealing_key = StoreKey::Meta(META_SEALING.into()).encode();
        let (closed, sealing) =
            (self.closed.clone(), self.table.sealing.as_ref().map(|sealing| codec::encode(&**sealing)));
        let mut rows = rows.filter_map(move |row| match row {
            // The ring determines which key-encryption keys wrap the root keys, so replace the backup's list.
            Ok((key, _)) if key[..] == sealing_key[..] => sealing.clone().map(|value| Ok((key, value))),
            Ok((key, value)) => still(&closed, key, value).map(Ok),
            Err(error) => Some(Err(error)),
        });
        let mut waiting = None;
        std::iter::from_fn(move || {
            let next: Option<Result<(Bytes, Bytes), E>> = waiting.take().or_else(|| rows.next());
            let is_first = match (&next, added.first_key_value()) {
                (Some(Ok((key, _))), Some((own, _))) => own < key,
                (None, Some(_)) => true,
                _ => false,
            };
            if is_first {
                waiting = next;
                return added.pop_first().map(Ok);
            }
            next
        })
    }
}

/// The key-encryption keys that wrap these root keys, with their check values. `current` is the one that wraps the
/// cluster's own.
fn wrapped_by(
    entries: &BTreeMap<Option<Tenant>, RingEntry>,
    current: u32,
    known: &[&[OuterKey]],
) -> Result<Sealing, KeyringError> {
    let ids: BTreeSet<u32> = entries.values().filter_map(|entry| Some(entry.root.as_ref()?.wrapping_id)).collect();
    let of = |id: u32| known.iter().flat_map(|keys| keys.iter()).find(|key| key.id == id).copied();
    let keys: Result<Vec<OuterKey>, _> = ids.into_iter().map(|id| of(id).ok_or(KeyringError::Unknown(id))).collect();
    Ok(Sealing { current, keys: keys? })
}

/// A row as it is restored, or `None` if it is dropped because its tenant is closed.
fn still(closed: &BTreeSet<Tenant>, key: Bytes, value: Bytes) -> Option<(Bytes, Bytes)> {
    if closed.is_empty() {
        return Some((key, value));
    }
    match StoreKey::decode(&key) {
        Ok(StoreKey::DataKeys(Some(tenant))) if closed.contains(&tenant) => None,
        // Drop a closed tenant's tokens. Their scopes can't be decrypted, so they must not authenticate anyone.
        Ok(StoreKey::Token(_)) => {
            let token = codec::decode::<Token>(&value).ok();
            let is_closed = token.and_then(|token| token.tenant).is_some_and(|tenant| closed.contains(&tenant));
            (!is_closed).then_some((key, value))
        }
        Ok(StoreKey::Tenant(tenant)) if closed.contains(&tenant) => match codec::decode::<TenantState>(&value) {
            Ok(state) => Some((key, codec::encode(&TenantState { closed: true, index_key: no_key(), ..state }))),
            // Verification has already decoded every row, so this doesn't happen.
            Err(_) => Some((key, value)),
        },
        _ => Some((key, value)),
    }
}

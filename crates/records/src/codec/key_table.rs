//! The rows of the store that hold encryption keys, and the table that they are read into.

use std::{collections::BTreeMap, sync::Arc};

use bytes::Bytes;
use semel_core::id::Tenant;

use super::{
    keys::{META_ENABLED, META_SEALING, StoreKey},
    value::{self, CodecError},
};
use crate::data::{Closing, DataKeys, Enabled, RingEntry, Sealing};

/// A value of the key table that is written.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum KeyRow {
    /// The meta value `sealing`.
    Sealing(Sealing),
    /// A place of the key ring: a tenant's, or the cluster's own.
    Ring(Option<Tenant>, RingEntry),
    /// Data keys; none where they are destroyed.
    Data(Option<Tenant>, Option<DataKeys>),
    /// A tenant that is closed.
    Closing(Tenant, Closing),
    /// The meta value `sealing-enabled`.
    Enabled(Enabled),
}

impl KeyRow {
    /// As it stands in the store; no value where it is removed.
    pub fn stored(&self) -> (StoreKey, Option<Bytes>) {
        match self {
            KeyRow::Sealing(sealing) => (StoreKey::Meta(META_SEALING.into()), Some(value::encode(sealing))),
            KeyRow::Ring(of, entry) => (StoreKey::Ring(of.clone()), Some(value::encode(entry))),
            KeyRow::Data(of, keys) => (StoreKey::DataKeys(of.clone()), keys.as_ref().map(value::encode)),
            KeyRow::Closing(of, closing) => (StoreKey::Closing(of.clone()), Some(value::encode(closing))),
            KeyRow::Enabled(enabled) => (StoreKey::Meta(META_ENABLED.into()), Some(value::encode(enabled))),
        }
    }

    /// What stands in the store, where the key is one of these.
    ///
    /// # Errors
    /// [`CodecError`] for a value that can't be read.
    pub fn read(key: &StoreKey, value: &[u8]) -> Result<Option<Self>, CodecError> {
        Ok(match key {
            StoreKey::Meta(name) if name == META_SEALING => Some(KeyRow::Sealing(value::decode(value)?)),
            StoreKey::Meta(name) if name == META_ENABLED => Some(KeyRow::Enabled(value::decode(value)?)),
            StoreKey::Ring(of) => Some(KeyRow::Ring(of.clone(), value::decode(value)?)),
            StoreKey::DataKeys(of) => Some(KeyRow::Data(of.clone(), Some(value::decode(value)?))),
            StoreKey::Closing(of) => Some(KeyRow::Closing(of.clone(), value::decode(value)?)),
            _ => None,
        })
    }
}

/// All keys of the state: few, and read as a whole. The tenant that is none is the cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct KeyTable {
    /// None where nothing is sealed.
    pub sealing: Option<Arc<Sealing>>,
    /// The key ring.
    pub ring: BTreeMap<Option<Tenant>, Arc<RingEntry>>,
    /// Data keys.
    pub data: BTreeMap<Option<Tenant>, Arc<DataKeys>>,
    /// Tenants that are closed.
    pub closings: BTreeMap<Tenant, Arc<Closing>>,
    /// Where the cluster was sealed, if it was formed without keys.
    pub enabled: Option<Enabled>,
}

impl KeyTable {
    /// Takes a value in.
    pub fn put(&mut self, row: KeyRow) {
        match row {
            KeyRow::Sealing(sealing) => self.sealing = Some(Arc::new(sealing)),
            KeyRow::Ring(of, entry) => drop(self.ring.insert(of, Arc::new(entry))),
            KeyRow::Data(of, Some(keys)) => drop(self.data.insert(of, Arc::new(keys))),
            KeyRow::Data(of, None) => drop(self.data.remove(&of)),
            KeyRow::Closing(of, closing) => drop(self.closings.insert(of, Arc::new(closing))),
            KeyRow::Enabled(enabled) => self.enabled = Some(enabled),
        }
    }

    /// All of it, as it stands in the store.
    pub fn rows(&self) -> impl Iterator<Item = KeyRow> {
        let sealing = self.sealing.iter().map(|sealing| KeyRow::Sealing((**sealing).clone()));
        let ring = self.ring.iter().map(|(of, entry)| KeyRow::Ring(of.clone(), (**entry).clone()));
        let data = self.data.iter().map(|(of, keys)| KeyRow::Data(of.clone(), Some((**keys).clone())));
        let closings = self.closings.iter().map(|(of, closing)| KeyRow::Closing(of.clone(), (**closing).clone()));
        let enabled = self.enabled.into_iter().map(KeyRow::Enabled);
        sealing.chain(ring).chain(data).chain(closings).chain(enabled)
    }
}

//! The keys for encryption at rest, and the arguments of their commands. The state holds keys only in wrapped form.

use bincode::{Decode, Encode};
use semel_core::id::{Position, Tenant, Time};

use super::{
    cluster::{Init, TenantOpened},
    encoding::tagged_words,
    fields::{Sealed, Wrapped},
};

/// A key-encryption key as it is known without being known: its id, and the first 8 bytes of a keyed hash under it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub struct OuterKey {
    /// Its id, never used again.
    pub id: u32,
    /// HMAC of `semel-kek-check-v1` under it, cut to 8 bytes.
    pub check: [u8; 8],
}

/// The meta value `sealing`: there only in a sealed cluster.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct Sealing {
    /// The key that wraps root keys from now on.
    pub current: u32,
    /// Every key that something may still be wrapped with, by id.
    pub keys: Vec<OuterKey>,
}

tagged_words! {
    /// Whether a place of the key ring can still be opened.
    RingState {
        /// Its root key is there.
        Open = 1 "open",
        /// Its keys were destroyed.
        Shredded = 2 "shredded",
    }
}

/// A place of the key ring: a tenant's, or the cluster's own.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct RingEntry {
    /// Whether it can still be opened.
    pub state: RingState,
    /// Since when.
    pub at: Time,
    /// The root key, wrapped by a key-encryption key.
    pub root: Option<Wrapped>,
}

/// A data key, wrapped by the root key.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct DataKey {
    /// Its id, from 1.
    pub id: u32,
    /// The key.
    pub key: Wrapped,
}

/// The data keys of a tenant, or of the cluster.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct DataKeys {
    /// The one that seals from now on.
    pub current: u32,
    /// All that something may be sealed with, by id.
    pub keys: Vec<DataKey>,
}

/// Where a cluster that was formed without keys was sealed. What is older may stand in older copies in clear.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub struct Enabled {
    /// The position.
    pub position: Position,
    /// The cluster time.
    pub at: Time,
}

/// Init of a cluster that is sealed from its first command on.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct SealedInit {
    /// As without sealing; its downstream secret is wrapped by the cluster's own root key, and its token's scope sealed.
    pub init: Init,
    /// The key that wraps the root key.
    pub outer: OuterKey,
    /// The cluster's own root key.
    pub root: Wrapped,
    /// The cluster's own data key 1.
    pub data_key: Wrapped,
}

/// The first use of a tenant in a sealed cluster.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct SealedTenantOpened {
    /// As without sealing; the index key is wrapped by the root key.
    pub opened: TenantOpened,
    /// The tenant's root key.
    pub root: Wrapped,
    /// Its data key 1.
    pub data_key: Wrapped,
}

/// Another key-encryption key wraps root keys from now on.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct KeyRotated {
    /// The key.
    pub outer: OuterKey,
    /// Who, sealed by the cluster's key.
    pub actor: Sealed,
    /// Which, as JSON text, sealed by the cluster's key.
    pub detail: Sealed,
}

/// A root key under another key.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct Rewrapped {
    /// Whose; none for the cluster's own.
    pub of: Option<Tenant>,
    /// The same root key, wrapped by the current key.
    pub root: Wrapped,
}

/// Root keys under the key that wraps them now.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct RootsRewrapped {
    /// So many at once as the proposer's limit says.
    pub roots: Vec<Rewrapped>,
}

/// Another data key seals a tenant's fields (the cluster's own: none) from now on. Its bound comes along, so that every
/// replica judges by the same.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct DataKeyAdded {
    /// Whose.
    pub of: Option<Tenant>,
    /// The key: its id is one above the last.
    pub key: DataKey,
    /// Data keys that there may be at once.
    pub keys_max: u32,
    /// Who, sealed by the cluster's key.
    pub actor: Sealed,
    /// Which, as JSON text, sealed by the cluster's key.
    pub detail: Sealed,
}

/// A data key that nothing is sealed with any more.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct DataKeyRemoved {
    /// Whose.
    pub of: Option<Tenant>,
    /// Its id.
    pub id: u32,
    /// Who, sealed by the cluster's key.
    pub actor: Sealed,
    /// Which, as JSON text, sealed by the cluster's key.
    pub detail: Sealed,
}

/// Seals a cluster that was formed without keys: what comes after it is sealed.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct SealingEnabled {
    /// The key that wraps root keys.
    pub outer: OuterKey,
    /// The cluster's own root key.
    pub root: Wrapped,
    /// The cluster's own data key 1.
    pub data_key: Wrapped,
    /// The secret behind downstream keys, the same as before, under the cluster's root key.
    pub downstream_secret: Wrapped,
    /// Who, sealed by that data key.
    pub actor: Sealed,
    /// Which key, as JSON text, sealed by that data key.
    pub detail: Sealed,
}

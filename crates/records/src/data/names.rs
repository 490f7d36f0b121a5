//! The names under which a request is known, such as those before and after its operation was renamed.

use bincode::{Decode, Encode};
use semel_core::id::{KeyedHash, Tenant, Uuid};

use super::fields::{Fingerprints, KeyedDigest, RecordRef};

/// A record's place within its tenant. It is hashed, because a former principal may be a secret.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Encode, Decode)]
pub struct Name {
    pub(crate) operation: KeyedHash,
    record: KeyedHash,
}

impl Name {
    /// The name of a record.
    pub fn of(record: &RecordRef) -> Self {
        Self { operation: record.operation, record: record.record }
    }

    /// The record of this name in a tenant.
    pub fn within(self, tenant: &Tenant) -> RecordRef {
        RecordRef { tenant: tenant.clone(), operation: self.operation, record: self.record }
    }
}

/// R28: whose name it is. Only the service sees principals, so it tells. A record or a reservation keeps the value of
/// the name that made it. The order of the variants is part of the format.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub enum NameOwner {
    /// The principal in the name is the caller.
    #[default]
    Named,
    /// The same, but that principal is a readable id which looks like a hash, so it may be another user's hashed id too.
    Readable,
    /// The name has another principal or none, so other users may list it too. This is a keyed hash of the caller.
    User([u8; 8]),
    /// The principal is the hash of the caller's id, and so not the user who has that hash as an id. Needs level 9.
    Hashed,
    /// The principal is the hash of one that may be a hashed id already. If it is not, the caller's cancellations are
    /// stored under this name. Nothing else counts here, so this value is never stored. Needs level 9.
    Rehashed,
}

impl NameOwner {
    /// Whether the name is the caller's alone.
    pub(crate) fn is_exclusive(self) -> bool {
        matches!(self, Self::Named | Self::Hashed)
    }

    /// R39: whether what `maker` has put under a name is certainly another user's.
    pub fn disowns(self, maker: Self) -> bool {
        (self, maker) == (Self::Readable, Self::Hashed)
    }
}

/// One name of a request.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct Identity {
    /// The name.
    pub name: Name,
    /// The request as older code fingerprinted it under this name.
    pub fingerprints: Vec<(u32, KeyedDigest)>,
    /// Whether a grant reserves the name.
    pub reserve: bool,
    /// Unrelated requests have this name too, so their reservations don't count.
    pub shared: bool,
    /// How long after its completion a record is still found by this name, s. None: while it exists.
    pub window_s: Option<u32>,
    /// Whose name it is. Needs level 6.
    pub owner: NameOwner,
    /// The application says that it used to run the request under this name. Needs level 6.
    pub is_renamed: bool,
}

impl Identity {
    /// A claim's current name.
    pub fn current(record: &RecordRef) -> Self {
        Self::named(Name::of(record))
    }

    pub(crate) fn named(name: Name) -> Self {
        let owner = NameOwner::Named;
        Self { name, fingerprints: Vec::new(), reserve: true, shared: false, window_s: None, owner, is_renamed: false }
    }
}

/// All names of a claim.
#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct Identities {
    /// The attempt that the caller runs inside of. If it owns the record, the claim gets its grant and changes nothing.
    pub within: Option<Uuid>,
    /// Distinct names. A new record gets the first. Empty: the claim's record is its only name.
    pub all: Vec<Identity>,
    /// Schemes among the claim's fingerprints that are stored for older code, but not compared.
    pub kept_schemes: Vec<u32>,
    /// The caller could not report on the addressed record, so it must not become its owner.
    pub read_only: bool,
}

impl Identities {
    /// The name that a new record gets. `addressed` is the claim's own record.
    pub(crate) fn first(&self, addressed: &RecordRef) -> Name {
        self.all.first().map_or(Name::of(addressed), |identity| identity.name)
    }

    /// Whose the name of a record is, as the claim lists it.
    pub(crate) fn owner_of(&self, name: Name) -> NameOwner {
        self.all.iter().find(|identity| identity.name == name).map_or(NameOwner::Named, |identity| identity.owner)
    }

    /// Whether a name has an owner of feature level 9.
    pub(crate) fn tell_hashes(&self) -> bool {
        self.all.iter().any(|identity| matches!(identity.owner, NameOwner::Hashed | NameOwner::Rehashed))
    }

    /// R29: whether the request has a duplicate window or a former name, so that it may run under another downstream key.
    pub(crate) fn has_other_names(&self) -> bool {
        self.all.iter().any(|identity| identity.is_renamed || identity.window_s.is_some())
    }

    /// The same names, of which those with a window find nothing: an outcome belongs to the key that ran.
    pub(crate) fn without_windows(&self) -> Self {
        Self { all: self.all.iter().filter(|one| one.window_s.is_none()).cloned().collect(), ..self.clone() }
    }
}

/// The start of a keyed fingerprint. Nobody without the tenant's key can make two of them collide.
type Prefix = [u8; 8];

fn prefix((_, digest): &(u32, KeyedDigest)) -> Prefix {
    *digest.first_chunk().expect("8 of 32 bytes")
}

/// A record that a name is reserved for.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct Holder {
    /// The record's name.
    pub name: Name,
    /// R28: the record's request. Once the key is freed and used for another, the reservation is void. Empty below level 6.
    request: Vec<Prefix>,
    /// R28: whose name it is.
    pub owner: NameOwner,
}

impl Holder {
    /// The record of this name, while it has one of these fingerprints. Without any, it may be for any request.
    pub(crate) fn new(name: Name, request: &[(u32, KeyedDigest)], owner: NameOwner) -> Self {
        Self { name, request: request.iter().map(prefix).collect(), owner }
    }

    /// Whatever record has this name, as level 5 stored it.
    pub(crate) fn unbound(name: Name) -> Self {
        Self { name, request: Vec::new(), owner: NameOwner::Named }
    }

    pub(crate) fn is_unbound(&self) -> bool {
        self.request.is_empty() && self.owner == NameOwner::Named
    }

    /// Whether a record with these fingerprints is the one that the name was reserved for.
    pub(crate) fn is_for(&self, fingerprints: &Fingerprints) -> bool {
        self.request.is_empty() || fingerprints.keyed.iter().any(|one| self.request.contains(&prefix(one)))
    }
}

//! Notifications of changes, for watchers and waiting claims.

use semel_core::id::Tenant;

use super::fields::{RecordRef, Sealed, StateWord};

/// Something that watchers and waiters want to hear of. Events of one position belong together.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Event {
    /// A record became indeterminate, or one that is changed.
    Indeterminate(RecordRef),
    /// A record is no longer indeterminate: its id, which may be gone with it, and what it is now.
    Gone(RecordRef, Sealed, StateWord),
    /// The quarantine after a restore ended: what it left indeterminate is so no more.
    QuarantineEnded,
    /// A tenant was closed, or its keys destroyed.
    Closed(Tenant),
    /// A tenant's fields (the cluster's own: none) are sealed by another key from now on.
    Rekeyed(Option<Tenant>),
}

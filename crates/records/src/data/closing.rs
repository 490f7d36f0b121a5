//! The state of a closed tenant, and the arguments of the commands that close one.

use bincode::{Decode, Encode};
use semel_core::id::{Position, Tenant, Uuid};

use super::fields::{Moment, Sealed};

/// A tenant on its way out: there from its closing on, for good.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct Closing {
    /// When it was closed.
    pub closed: Moment,
    /// The request that closed it; none where a restore did.
    pub request_id: Option<Uuid>,
    /// Whether it was opened before anything was sealed, so that older logs and backups can still be read.
    pub older_copies_stay: bool,
    /// Where its keys were destroyed.
    pub destroyed: Option<Position>,
    /// Where the last of its rows went, its keys before: what a node keeps from before then must go too.
    pub emptied: Option<Position>,
}

/// Closes a tenant: nothing is taken for it any more, and its name is never used again.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct TenantClosed {
    /// The tenant.
    pub tenant: Tenant,
    /// The request, for repeats.
    pub request_id: Uuid,
    /// The caller accepts that logs and backups from before encryption stay readable.
    pub older_copies_stay: bool,
    /// Who, sealed by the cluster's key.
    pub actor: Sealed,
    /// Which and why, as JSON text, sealed by the cluster's key.
    pub detail: Sealed,
}

/// Destroys the keys of a tenant that is closed.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct TenantKeysDestroyed {
    /// The tenant.
    pub tenant: Tenant,
    /// Who, sealed by the cluster's key.
    pub actor: Sealed,
    /// Which, as JSON text, sealed by the cluster's key.
    pub detail: Sealed,
}

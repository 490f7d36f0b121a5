//! The arguments of the commands that administer the cluster and its tenants.

use bincode::{Decode, Encode};
use semel_core::id::{ClusterId, KeyedHash, LineageId, NodeId, Position, Tenant, Time};

use super::{
    encoding::tagged_words,
    fields::{Sealed, Wrapped},
    policy::{Limits, Policy, PolicyPatch},
    token::Token,
};

/// The first command of a cluster's life.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct Init {
    /// Drawn now, kept by every restore.
    pub lineage_id: LineageId,
    /// Drawn now, and anew by every restore.
    pub cluster_id: ClusterId,
    /// The agreed name, for certificates.
    pub cluster_name: String,
    /// Key of all downstream keys.
    pub downstream_secret: Wrapped,
    /// What all voters understand; 1 is the first.
    pub feature_level: u32,
    /// The numbers that apply uses.
    pub limits: Limits,
    /// The policy under every tenant's.
    pub policy: Policy,
    /// A cluster token, if one is made.
    pub first_token: Option<Token>,
}

/// The first use of a tenant: its index key, which never changes.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct TenantOpened {
    /// The tenant.
    pub tenant: Tenant,
    /// Key of its keyed hashes and digests.
    pub index_key: Wrapped,
}

/// Changes the policy of a tenant or of one of its operations.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct PolicySet {
    /// Whose.
    pub tenant: Tenant,
    /// Which operation's; none for the tenant's own.
    pub operation: Option<KeyedHash>,
    /// The fields that change.
    pub patch: PolicyPatch,
    /// Who, sealed.
    pub actor: Sealed,
    /// The patch as JSON text, sealed: for the audit trail.
    pub detail: Sealed,
}

/// The first command after a restore: starts the quarantine.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct Restored {
    /// The new incarnation, or the current one to quarantine a running cluster.
    pub cluster_id: ClusterId,
    /// Its own position: every fence below it is stale from now on.
    pub first_position: Position,
    /// When the old cluster was surely dead.
    pub gap_end: Option<Time>,
    /// Who, sealed.
    pub actor: Sealed,
}

/// Ends the quarantine.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct QuarantineEnded {
    /// Who, sealed.
    pub actor: Sealed,
}

/// A node was removed: its id is never used again.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct NodeRetired {
    /// Its id.
    pub node_id: NodeId,
}

/// Ends the writes of this incarnation for good: whatever a backup holds from here on is all there is.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct WritesEnded {
    /// Who, sealed.
    pub actor: Sealed,
}

/// All voters understand more than before: commands of this level may be proposed from now on.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct FeatureRaised {
    /// The level.
    pub level: u32,
}

tagged_words! {
    /// What an operator, or the cluster itself, has done that is no command to the records.
    Deed {
        /// A node was added, as learner.
        MemberAdded = 1 "member_added",
        /// A learner votes.
        MemberPromoted = 2 "member_promoted",
        /// A node was taken out for good.
        MemberRemoved = 3 "member_removed",
        /// A node goes on with another disk.
        MemberReplaced = 4 "member_replaced",
        /// Another member was made to lead.
        LeaderTransferred = 5 "leader_transferred",
        /// A backup was made.
        BackupMade = 6 "backup_made",
        /// Calls without a good credential were turned away.
        AuthenticationRefused = 7 "authentication_refused",
        /// A console sign-in.
        ConsoleSignedIn = 8 "console_signed_in",
        /// An operator overrode a guard that blocked the cluster.
        GuardOverridden = 9 "guard_overridden",
    }
}

/// Has a deed stand in the cluster's audit chain: it changes nothing else.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct Noted {
    /// What was done.
    pub deed: Deed,
    /// Who, sealed.
    pub actor: Sealed,
    /// To what, as JSON text, sealed.
    pub detail: Sealed,
}

/// R86: the operator's statement that no call of the backup has acted, finished or been cancelled in the last gap.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct CallsTrusted {
    /// Who states it, sealed.
    pub actor: Sealed,
    /// The audit log's detail, sealed.
    pub detail: Sealed,
}

//! The rows and heads of the hash-chained audit logs.

use bincode::{Decode, Encode};
use semel_core::id::{KeyedHash, Position, Tenant, Time};

use super::{encoding::tagged_words, fields::Sealed};

/// The last row of an audit chain.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub struct ChainHead {
    /// Its sequence; 0 before the first row.
    pub sequence: u64,
    /// SHA-256 of its stored bytes; before the first row, of the chain's name.
    pub hash: [u8; 32],
    /// The oldest row that is still kept; one above the last row where none is.
    pub first_kept: u64,
    /// When that row was written; of no meaning where none is kept.
    pub oldest: Time,
}

impl ChainHead {
    /// Whether any row is kept.
    pub fn has_rows(&self) -> bool {
        self.first_kept <= self.sequence
    }
}

tagged_words! {
    /// Kinds of audit rows.
    AuditKind {
        /// A verdict.
        Resolved = 1 "resolved",
        /// An outcome erased.
        Forgotten = 2 "forgotten",
        /// A release after begin.
        Released = 3 "released",
        /// A fence that was not the current one.
        StaleFence = 4 "stale_fence",
        /// A policy changed.
        PolicySet = 5 "policy_set",
        /// A restore.
        Restored = 6 "restored",
        /// Its quarantine ended.
        QuarantineEnded = 7 "doubt_ended",
        /// A tenant opened.
        TenantOpened = 8 "tenant_opened",
        /// A completed record was reported with another outcome.
        OutcomeImmutable = 9 "outcome_immutable",
        /// The incarnation's writes ended.
        WritesEnded = 10 "writes_ended",
        /// A node was added.
        MemberAdded = 11 "member_added",
        /// A learner votes.
        MemberPromoted = 12 "member_promoted",
        /// A node was taken out.
        MemberRemoved = 13 "member_removed",
        /// A node has another disk.
        MemberReplaced = 14 "member_replaced",
        /// Another member was made to lead.
        LeaderTransferred = 15 "leader_transferred",
        /// A backup was made.
        BackupMade = 16 "backup_made",
        /// A token was made.
        TokenCreated = 17 "token_created",
        /// A token was ended.
        TokenRevoked = 18 "token_revoked",
        /// The cluster was sealed, later than it was formed.
        SealingEnabled = 19 "sealing_enabled",
        /// Another key wraps root keys, or another data key seals.
        KeyRotated = 20 "key_rotated",
        /// A data key went that nothing was sealed with any more.
        DataKeyRemoved = 21 "data_key_removed",
        /// A tenant was closed.
        TenantClosed = 22 "tenant_closed",
        /// Its keys were destroyed.
        TenantKeysDestroyed = 23 "tenant_keys_destroyed",
        /// Calls without a good credential were turned away.
        AuthenticationRefused = 30 "authentication_refused",
        /// A console sign-in.
        ConsoleSignedIn = 31 "console_signed_in",
        /// An operator overrode a guard that blocked the cluster.
        GuardOverridden = 32 "guard_overridden",
        /// The value of a verdict was replaced.
        Corrected = 33 "corrected",
    }
}

/// A row of an audit chain.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct AuditRow {
    /// Where.
    pub position: Position,
    /// When.
    pub at: Time,
    /// What.
    pub kind: AuditKind,
    /// Whose chain; none for the cluster's.
    pub tenant: Option<Tenant>,
    /// Which record.
    pub record: Option<KeyedHash>,
    /// Who, sealed.
    pub actor: Option<Sealed>,
    /// More, sealed.
    pub detail: Option<Sealed>,
    /// SHA-256 of the stored bytes of the row before it in this chain.
    pub previous: [u8; 32],
}

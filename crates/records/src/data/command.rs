//! The commands of the state machine.

use std::borrow::Cow;

use semel_core::id::Time;

use super::{
    claim::{Cancellation, LostReport, Request},
    clocks::Leads,
    closing::{TenantClosed, TenantKeysDestroyed},
    cluster::{
        CallsTrusted, FeatureRaised, Init, NodeRetired, Noted, PolicySet, QuarantineEnded, Restored, TenantOpened,
        WritesEnded,
    },
    encryption::{
        DataKeyAdded, DataKeyRemoved, KeyRotated, RootsRewrapped, SealedInit, SealedTenantOpened, SealingEnabled,
    },
    fields::RecordRef,
    function::Steering,
    outcome::OutcomeDetails,
    owner::{OwnerCommand, OwnerOption},
    reconcile::{Forget, Investigate, Resolve, ResolverOptions},
    recovery::RecoveryPatch,
    reseal::Resealed,
    revocation::RevocationsRepeated,
    stops::ClusterStopped,
    token::{TokenCreated, TokenRevoked, TokensDropped},
};

/// Everything that can change the replicated state. It borrows from its log entry where it can.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Command<'a> {
    /// Asks to run a request, or to learn what became of it.
    Claim(Request<'a>),
    /// R36: makes sure that a key never runs, unless it may have already. Only the request's names matter.
    Cancel(Request<'a>, Box<Cancellation>),
    /// R25: records the success of an attempt whose grant a restore may have lost.
    LateReport(Request<'a>, Box<LostReport>),
    /// Continues or ends an attempt.
    Owner(Cow<'a, OwnerCommand>, Option<OwnerOption>),
    /// Takes a lease on an indeterminate record for a reconciler.
    Investigate(Cow<'a, Investigate>, ResolverOptions),
    /// Gives a verdict on an indeterminate record.
    Resolve(Cow<'a, Resolve>, ResolverOptions, Option<OutcomeDetails>),
    /// R90: replaces the value that a verdict gave a step. Its verdict must be `Completed`.
    Correct(Cow<'a, Resolve>, OutcomeDetails),
    /// R50: continues or stops a request with steps. The version and the verdict are ignored.
    Steer(Cow<'a, Resolve>, Steering),
    /// R62: ends the wait of a call.
    Wake(&'a RecordRef),
    /// Erases an outcome.
    Forget(&'a Forget),
    /// Changes a policy.
    PolicySet(Cow<'a, PolicySet>, RecoveryPatch),
    /// Starts a quarantine. The time is that of the last write that is certainly not lost.
    Restored(Cow<'a, Restored>, Option<Time>),
    /// The same for a restore that has lost nothing. `QuarantineEnded` must follow it.
    Moved(Cow<'a, Restored>, Option<Time>),
    /// R43: states that no receipt from the last gap is missing. The note's deed is ignored.
    ReceiptsTrusted(Cow<'a, Noted>),
    /// R65: states that every request which the last gap has lost is recorded. The note's deed is ignored.
    AllRecorded(Cow<'a, Noted>),
    /// R86: states that no call of the backup went on in the last gap.
    CallsTrusted(&'a CallsTrusted),
    /// R70: repeats what a lost history has revoked.
    RevocationsRepeated(&'a RevocationsRepeated),
    /// R71: grants claims again, although some of that may be missing.
    ClaimsResumed(&'a ()),
    /// Ends the quarantine.
    QuarantineEnded(&'a QuarantineEnded),
    /// R27: records what the members' clocks show.
    ClocksRead(Leads),
    /// R94: records that the cluster was stopped until this entry.
    ClusterStopped(&'a ClusterStopped),
    /// Initializes the cluster.
    Init(&'a Init),
    /// Initializes an encrypted cluster.
    SealedInit(&'a SealedInit),
    /// Creates a tenant.
    TenantOpened(&'a TenantOpened),
    /// Creates a tenant in an encrypted cluster.
    SealedTenantOpened(&'a SealedTenantOpened),
    /// Closes a tenant for good.
    TenantClosed(&'a TenantClosed),
    /// Destroys a closed tenant's keys.
    TenantKeysDestroyed(&'a TenantKeysDestroyed),
    /// Remembers the id of a removed node.
    NodeRetired(&'a NodeRetired),
    /// Raises the feature level.
    FeatureRaised(&'a FeatureRaised),
    /// Makes the cluster read-only.
    WritesEnded(&'a WritesEnded),
    /// Writes a row to the audit log.
    Noted(&'a Noted),
    /// Creates a token.
    TokenCreated(&'a TokenCreated),
    /// Revokes a token.
    TokenRevoked(&'a TokenRevoked),
    /// Removes tokens that ended long ago.
    TokensDropped(&'a TokensDropped),
    /// Turns encryption at rest on.
    SealingEnabled(&'a SealingEnabled),
    /// Switches to another key-encryption key.
    KeyRotated(&'a KeyRotated),
    /// Stores root keys under the current key-encryption key.
    RootsRewrapped(&'a RootsRewrapped),
    /// Switches to another data key.
    DataKeyAdded(&'a DataKeyAdded),
    /// Stores fields under the current data key.
    Resealed(&'a Resealed),
    /// Removes a data key that is no longer used.
    DataKeyRemoved(&'a DataKeyRemoved),
}

impl Command<'_> {
    /// The request of a claim, a cancellation or a late report.
    pub fn request(&self) -> Option<&Request<'_>> {
        match self {
            Self::Claim(request) | Self::Cancel(request, _) | Self::LateReport(request, _) => Some(request),
            _ => None,
        }
    }

    /// The restore that this starts, whether or not it has lost writes.
    pub fn restored(&self) -> Option<&Restored> {
        match self {
            Self::Restored(restored, _) | Self::Moved(restored, _) => Some(restored),
            _ => None,
        }
    }
}

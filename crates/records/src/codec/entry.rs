//! The packed commands of log entries.

use bincode::{Decode, Encode};
use semel_core::id::Tenant;

use super::{bundle, slot};
use crate::data::{
    CallsTrusted, Claim, ClusterStopped, DataKeyAdded, DataKeyRemoved, Deed, Feature, FeatureRaised, Forget, Init,
    Investigate, KeyRotated, NodeRetired, Noted, OwnerAction, OwnerCommand, PolicySet, QuarantineEnded, Resealed,
    Resolve, Restored, RevocationsRepeated, RootsRewrapped, Sealed, SealedInit, SealedTenantOpened, SealingEnabled,
    TenantClosed, TenantKeysDestroyed, TenantOpened, TokenCreated, TokenRevoked, TokensDropped, WritesEnded,
    tagged_values,
};

tagged_values! {
    /// A command as the log stores it.
    Command in super {
        /// Forms the state.
        Init(Box<Init>) = 1,
        /// Opens a tenant.
        TenantOpened(TenantOpened) = 2,
        /// Changes a policy.
        PolicySet(Box<PolicySet>) = 3,
        /// Claims a record.
        Claim(Box<Claim>) = 4,
        /// What an owner does.
        Owner(Box<OwnerCommand>) = 5,
        /// Holds an indeterminate record for a reconciler.
        Investigate(Box<Investigate>) = 6,
        /// Ends an indeterminate record.
        Resolve(Box<Resolve>) = 7,
        /// Erases an outcome.
        Forget(Box<Forget>) = 8,
        /// Starts the quarantine.
        Restored(Box<Restored>) = 9,
        /// Turns it off.
        QuarantineEnded(QuarantineEnded) = 10,
        /// Remembers the id of a removed node.
        NodeRetired(NodeRetired) = 11,
        /// Raises the feature level.
        FeatureRaised(FeatureRaised) = 12,
        /// Ends the writes of this incarnation.
        WritesEnded(WritesEnded) = 13,
        /// A deed that stands in the audit chain.
        Noted(Noted) = 14,
        /// Makes a token.
        TokenCreated(Box<TokenCreated>) = 15,
        /// Ends a token.
        TokenRevoked(Box<TokenRevoked>) = 16,
        /// Removes tokens that ended long ago.
        TokensDropped(TokensDropped) = 17,
        /// A command in the name of a token.
        ByToken(Box<ByToken>) = 18,
        /// Forms the state of a sealed cluster.
        SealedInit(Box<SealedInit>) = 19,
        /// Opens a tenant in a sealed cluster.
        SealedTenantOpened(Box<SealedTenantOpened>) = 20,
        /// Closes a tenant.
        TenantClosed(Box<TenantClosed>) = 21,
        /// Destroys its keys.
        TenantKeysDestroyed(Box<TenantKeysDestroyed>) = 22,
        /// Another key wraps root keys from now on.
        KeyRotated(KeyRotated) = 23,
        /// Root keys under the key that wraps them now.
        RootsRewrapped(RootsRewrapped) = 24,
        /// Another data key seals from now on.
        DataKeyAdded(DataKeyAdded) = 25,
        /// Fields under the data key that seals now.
        Resealed(Box<Resealed>) = 26,
        /// A data key that nothing is sealed with any more.
        DataKeyRemoved(DataKeyRemoved) = 27,
        /// Seals a cluster that was formed without keys.
        SealingEnabled(Box<SealingEnabled>) = 28,
        /// Repeats what a lost history has revoked.
        RevocationsRepeated(RevocationsRepeated) = 34,
        /// Grants claims again, although some of that may be missing.
        ClaimsResumed(()) = 35,
        /// States that no call of the backup went on in the gap.
        CallsTrusted(CallsTrusted) = 39,
        /// Records that the cluster was stopped.
        ClusterStopped(ClusterStopped) = 40,
    }
    // An older release must stop at an extended command, not apply it without its extension.
    prefix 29..=33 | 41 in prefix
}

tagged_values! {
    /// A command that a token can authorize. Tags and values are those of [`Command`].
    CallerCommand in super {
        /// Changes a policy.
        PolicySet(Box<PolicySet>) = 3,
        /// Claims a record.
        Claim(Box<Claim>) = 4,
        /// What an owner does.
        Owner(Box<OwnerCommand>) = 5,
        /// Holds an indeterminate record for a reconciler.
        Investigate(Box<Investigate>) = 6,
        /// Ends an indeterminate record.
        Resolve(Box<Resolve>) = 7,
        /// Erases an outcome.
        Forget(Box<Forget>) = 8,
        /// Makes a token.
        TokenCreated(Box<TokenCreated>) = 15,
        /// Ends a token.
        TokenRevoked(Box<TokenRevoked>) = 16,
    }
}

/// A command in the name of a token: it counts only if the token is good where the command is applied. So nothing that
/// comes after a revocation takes place, through whichever node it came.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub(super) struct ByToken {
    /// The token's id.
    pub token: [u8; 10],
    /// The command.
    pub command: CallerCommand,
}

impl Command {
    /// The same in the name of a token; what no caller asks for stays as it is.
    pub(super) fn by_token(self, token: [u8; 10]) -> Self {
        let command = match self {
            Command::PolicySet(set) => CallerCommand::PolicySet(set),
            Command::Claim(claim) => CallerCommand::Claim(claim),
            Command::Owner(owner) => CallerCommand::Owner(owner),
            Command::Investigate(investigate) => CallerCommand::Investigate(investigate),
            Command::Resolve(resolve) => CallerCommand::Resolve(resolve),
            Command::Forget(forget) => CallerCommand::Forget(forget),
            Command::TokenCreated(created) => CallerCommand::TokenCreated(created),
            Command::TokenRevoked(revoked) => CallerCommand::TokenRevoked(revoked),
            other => return other,
        };
        Command::ByToken(Box::new(ByToken { token, command }))
    }

    /// The feature level that the cluster must have reached before this may be proposed.
    pub(super) fn feature_level(&self) -> u32 {
        let is_in_flight = |owner: &OwnerCommand| matches!(owner.action, OwnerAction::SuspendInFlight(_));
        if let Some(level) = extension_level(self) {
            return level;
        }
        match self {
            Command::Owner(owner) if is_in_flight(owner) => Feature::InFlightSuspend.level(),
            Command::ByToken(by) if matches!(&by.command, CallerCommand::Owner(owner) if is_in_flight(owner)) => {
                Feature::InFlightSuspend.level()
            }
            Command::Init(_)
            | Command::TenantOpened(_)
            | Command::PolicySet(_)
            | Command::Claim(_)
            | Command::Owner(_)
            | Command::Investigate(_)
            | Command::Resolve(_)
            | Command::Forget(_)
            | Command::Restored(_)
            | Command::QuarantineEnded(_)
            | Command::NodeRetired(_)
            | Command::FeatureRaised(_)
            | Command::WritesEnded(_)
            | Command::TokenCreated(_)
            | Command::TokenRevoked(_)
            | Command::TokensDropped(_)
            | Command::ByToken(_)
            | Command::SealedInit(_)
            | Command::SealedTenantOpened(_) => 1,
            Command::Noted(noted) => match noted.deed {
                Deed::AuthenticationRefused | Deed::ConsoleSignedIn => Feature::AccessAudit.level(),
                Deed::GuardOverridden => Feature::Overrides.level(),
                _ => 1,
            },
            Command::TenantClosed(_)
            | Command::TenantKeysDestroyed(_)
            | Command::KeyRotated(_)
            | Command::RootsRewrapped(_)
            | Command::DataKeyAdded(_)
            | Command::Resealed(_)
            | Command::DataKeyRemoved(_)
            | Command::SealingEnabled(_) => Feature::KeyManagement.level(),
            Command::RevocationsRepeated(_) | Command::ClaimsResumed(_) => Feature::LostRevocations.level(),
            Command::CallsTrusted(_) => Feature::TrustedCalls.level(),
            Command::ClusterStopped(_) => Feature::Stops.level(),
        }
    }

    /// The tenant that it is about; none where it is the cluster's own.
    pub(super) fn tenant(&self) -> Option<&Tenant> {
        match self {
            Command::TenantOpened(opened) => Some(&opened.tenant),
            Command::SealedTenantOpened(sealed) => Some(&sealed.opened.tenant),
            Command::PolicySet(set) => Some(&set.tenant),
            Command::Claim(claim) => Some(&claim.record.tenant),
            Command::Owner(owner) => Some(&owner.record.tenant),
            Command::Investigate(investigate) => Some(&investigate.record.tenant),
            Command::Resolve(resolve) => Some(&resolve.record.tenant),
            Command::Forget(forget) => Some(&forget.record.tenant),
            Command::TokenCreated(created) => created.token.tenant.as_ref(),
            Command::TokenRevoked(revoked) => revoked.tenant.as_ref(),
            Command::ByToken(by) => match &by.command {
                CallerCommand::PolicySet(set) => Some(&set.tenant),
                CallerCommand::Claim(claim) => Some(&claim.record.tenant),
                CallerCommand::Owner(owner) => Some(&owner.record.tenant),
                CallerCommand::Investigate(investigate) => Some(&investigate.record.tenant),
                CallerCommand::Resolve(resolve) => Some(&resolve.record.tenant),
                CallerCommand::Forget(forget) => Some(&forget.record.tenant),
                CallerCommand::TokenCreated(created) => created.token.tenant.as_ref(),
                CallerCommand::TokenRevoked(revoked) => revoked.tenant.as_ref(),
            },
            Command::Resealed(resealed) => match &**resealed {
                Resealed::Record(resealed) => Some(&resealed.record.tenant),
                Resealed::Token(resealed) => resealed.of.as_ref(),
            },
            Command::Init(_)
            | Command::SealedInit(_)
            | Command::Restored(_)
            | Command::QuarantineEnded(_)
            | Command::NodeRetired(_)
            | Command::FeatureRaised(_)
            | Command::WritesEnded(_)
            | Command::Noted(_)
            | Command::TokensDropped(_)
            | Command::TenantClosed(_)
            | Command::TenantKeysDestroyed(_)
            | Command::KeyRotated(_)
            | Command::RootsRewrapped(_)
            | Command::DataKeyAdded(_)
            | Command::DataKeyRemoved(_)
            | Command::SealingEnabled(_)
            | Command::RevocationsRepeated(_)
            | Command::CallsTrusted(_)
            | Command::ClusterStopped(_)
            | Command::ClaimsResumed(_) => None,
        }
    }
}

/// The field of a command that holds its slot.
fn slot_field(command: &Command) -> Option<&Sealed> {
    macro_rules! field_of {
        ($Enum:ident, $command:expr) => {
            match $command {
                $Enum::Claim(claim) => claim.labels.as_ref(),
                $Enum::Owner(owner) => Some(&owner.actor),
                $Enum::Investigate(investigate) => Some(&investigate.by.actor),
                $Enum::Resolve(resolve) => Some(&resolve.by.actor),
                $Enum::PolicySet(set) => Some(&set.actor),
                _ => None,
            }
        };
    }
    match command {
        Command::ByToken(by) => field_of!(CallerCommand, &by.command),
        Command::Restored(restored) => Some(&restored.actor),
        Command::Noted(noted) => Some(&noted.actor),
        command => field_of!(Command, command),
    }
}

/// The feature level that a command's extension or [`bundle`] needs, if it has one.
fn extension_level(command: &Command) -> Option<u32> {
    if let Some(level) = slot_field(command).and_then(slot::level) {
        return Some(level);
    }
    let has_bundle = match command {
        Command::Claim(claim) => bundle::is_reference(&claim.actor),
        Command::ByToken(by) => {
            matches!(&by.command, CallerCommand::Claim(claim) if bundle::is_reference(&claim.actor))
        }
        Command::Resealed(resealed) => matches!(&**resealed, Resealed::Record(record)
            if record.fields.iter().any(|one| bundle::is_reference(&one.field))),
        _ => false,
    };
    has_bundle.then_some(Feature::Bundles.level())
}

/// The tag in front of a command that an older release must stop at. Levels from 6 on change the rules for commands
/// without an extension too, so an older release must stop where such a level begins.
fn prefix(command: &Command) -> Option<u8> {
    let tag = |level| match level {
        ..6 => 29,
        6 => 30,
        7 => 31,
        8 => 32,
        9 => 33,
        10.. => 41,
    };
    let reached = match command {
        Command::FeatureRaised(raised) => raised.level,
        Command::Init(init) => init.feature_level,
        Command::SealedInit(sealed) => sealed.init.feature_level,
        _ => return extension_level(command).map(tag),
    };
    (reached >= 6).then(|| tag(reached))
}

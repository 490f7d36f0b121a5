//! Log entries, and the commands in them.

use std::{fmt, sync::Arc};

use bincode::{Decode, Encode};
use semel_core::id::{Tenant, Time};

use super::{
    command::{pack, unpack},
    entry::{CallerCommand, Command as Packed},
};
use crate::data::{ClusterStopped, Command, RecordRef};

/// What one log entry holds: the leader's time and the commands of many callers. Without commands it is a tick.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct Entry {
    /// Cluster time, stamped by the leader.
    pub time: Time,
    /// In this order.
    pub commands: Vec<Arc<Logged>>,
}

impl Entry {
    /// R94: the stop that ends at this entry's time.
    #[inline]
    pub fn stop(&self) -> Option<ClusterStopped> {
        if let Packed::ClusterStopped(stopped) = self.commands.last()?.0 { Some(stopped) } else { None }
    }
}

/// A [`Command`] on its way through the log, with the token that it was sent with.
///
/// It is converted once, by its proposer, so the leader applies exactly what its followers decode. Only
/// [`Self::command`] decodes a claim; the other methods are cheap enough for the path of every write.
#[derive(Clone, PartialEq, Eq, Encode, Decode)]
pub struct Logged(Packed);

impl From<Command<'_>> for Logged {
    #[inline]
    fn from(command: Command<'_>) -> Self {
        Self(pack(command))
    }
}

impl Logged {
    /// The command. It borrows where it can.
    #[inline]
    pub fn command(&self) -> Command<'_> {
        unpack(&self.0)
    }

    /// The command, unless it is about a single [record](Self::record).
    pub fn admin_command(&self) -> Option<Command<'_>> {
        self.record().is_none().then(|| self.command())
    }

    /// The same in the name of a token. A command that no caller asks for stays as it is.
    pub fn by_token(self, token: [u8; 10]) -> Self {
        Self(self.0.by_token(token))
    }

    /// The id of the token that must be valid when the command is applied.
    pub fn token(&self) -> Option<&[u8; 10]> {
        if let Packed::ByToken(by) = &self.0 { Some(&by.token) } else { None }
    }

    /// The feature level that the cluster must have reached before this may be proposed.
    pub fn feature_level(&self) -> u32 {
        self.0.feature_level()
    }

    /// The tenant that it is about; none where it is the cluster's own.
    pub fn tenant(&self) -> Option<&Tenant> {
        self.0.tenant()
    }

    /// The record that a caller's command is addressed to.
    pub fn record(&self) -> Option<&RecordRef> {
        macro_rules! record_of {
            ($Enum:ident, $command:expr) => {
                match $command {
                    $Enum::Claim(claim) => Some(&claim.record),
                    $Enum::Owner(owner) => Some(&owner.record),
                    $Enum::Investigate(investigate) => Some(&investigate.record),
                    $Enum::Resolve(resolve) => Some(&resolve.record),
                    $Enum::Forget(forget) => Some(&forget.record),
                    _ => None,
                }
            };
        }
        match &self.0 {
            Packed::ByToken(by) => record_of!(CallerCommand, &by.command),
            command => record_of!(Packed, command),
        }
    }

    /// Whether the command has a [request](Command::request).
    pub fn has_request(&self) -> bool {
        match &self.0 {
            Packed::ByToken(by) => matches!(by.command, CallerCommand::Claim(_)),
            command => matches!(command, Packed::Claim(_)),
        }
    }

    /// Whether the command can start or settle an effect: any about a record, except the erasure of its outcome.
    pub fn concerns_effect(&self) -> bool {
        match &self.0 {
            Packed::Forget(_) => false,
            Packed::ByToken(by) if matches!(by.command, CallerCommand::Forget(_)) => false,
            _ => self.record().is_some(),
        }
    }

    /// Whether the command is a [restore](Command::restored).
    pub fn is_restore(&self) -> bool {
        matches!(self.0, Packed::Restored(_))
    }
}

impl fmt::Debug for Logged {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.command().fmt(f)?;
        self.token().map_or(Ok(()), |token| write!(f, " by token {token:?}"))
    }
}

//! The arguments of the commands that carry a fence.

use bincode::{Decode, Encode};
use semel_core::id::Fence;

use super::{
    encoding::tagged_values,
    fields::{KeyedDigest, RecordRef, Sealed},
    names::Name,
    outcome::{OutcomeDetails, ProposedOutcome},
    progress::CallEnding,
    waits::Delay,
};

/// A recovery point as it is proposed: sealed under the fence of the command that carries it.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct ProposedPoint {
    /// Name and data, sealed.
    pub sealed: Sealed,
    /// Keyed digest of both.
    pub digest: KeyedDigest,
    /// Plaintext length of the data, bytes.
    pub data_bytes: u32,
}

tagged_values! {
    /// What an owner does with its record.
    OwnerAction {
        /// staged → begun; the lease, ms, is extended where one is given.
        Begin(Option<u32>) = 1,
        /// Extends the lease: by this, ms, or by the length last granted.
        Renew(Option<u32>) = 2,
        /// Keeps a recovery point.
        Checkpoint(ProposedPoint) = 3,
        /// Reports the outcome.
        Complete(ProposedOutcome) = 4,
        /// States that no effect happened; the evidence, sealed.
        Release(Option<Sealed>) = 5,
        /// Does not know what happened; the reason, sealed.
        Suspend(Option<Sealed>) = 6,
        /// Like `Suspend`, but the request may still take effect. Requires feature level 3.
        SuspendInFlight(Option<Sealed>) = 7,
    }
}

/// A command of an owner: every one carries the fence.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct OwnerCommand {
    /// The record.
    pub record: RecordRef,
    /// The fence of the grant.
    pub fence: Fence,
    /// What to do.
    pub action: OwnerAction,
    /// Who does it, sealed.
    pub actor: Sealed,
}

/// What an owner's command may add.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum OwnerOption {
    /// To an in-flight suspend: the handler has stopped. To a release: earlier attempts are fenced off.
    Ended,
    /// To the in-flight suspend of a call: the same, what is to become of the call, and the data of a wait.
    CallEnded(CallEnding, Option<Sealed>),
    /// To a step's release or suspend: when it asks to run again, and whether [`Self::Ended`] holds too.
    Delayed(Delay, bool),
    /// To a step's completion or release: it is the verdict of its check. With whether the outcome is a refusal.
    Checked(bool),
    /// R80, to an in-flight suspend whose handler has stopped: a step is held, or a call ends with `hold` and stays.
    NeedsPerson,
    /// To a completion, or for its labels to a renewal.
    Details(OutcomeDetails),
    /// R92, to the renewal of a call: its attempt has reached these steps. The lease stays as it is.
    Reached(Vec<Name>),
}

impl OwnerOption {
    /// Whether it says what [`Self::Ended`] does.
    pub fn has_ended(&self) -> bool {
        matches!(self, Self::Ended | Self::CallEnded(..) | Self::Delayed(_, true) | Self::NeedsPerson)
    }

    /// What the attempt at a call asks for.
    pub fn call_ending(&self) -> Option<CallEnding> {
        match self {
            Self::CallEnded(ending, _) => Some(*ending),
            Self::NeedsPerson => Some(CallEnding::Hold),
            _ => None,
        }
    }

    /// R53: whether it forbids freeing a call's key.
    pub fn keeps_call(&self) -> bool {
        matches!(self, Self::NeedsPerson) || self.call_ending().is_some_and(|ending| ending != CallEnding::Hold)
    }

    /// R41: whether the command's outcome is a refusal.
    pub fn is_refusal(&self) -> bool {
        matches!(self, Self::Details(OutcomeDetails { is_refusal: true, .. }) | Self::Checked(true))
    }
}

//! Recovery methods (`on_failure`): their settings, and what a record remembers of its attempts.

use bincode::{Decode, Encode};
use semel_core::id::Time;

use super::{encoding::tagged_words, policy::Patch};

pub use semel_core::limits::{KEPT_REQUEST_BYTES_MAX, SERVICE_BYTES_MAX, SERVICES_MAX};

/// Failed attempts after which a record is held, unless the policy says otherwise. Replicas must agree on it.
pub const ATTEMPTS_MAX_DEFAULT: u32 = 50;

/// Failures after which the next attempt still runs without a delay. Replicas must agree on it.
pub(crate) const FAILURES_WITHOUT_BACKOFF: u32 = 3;

tagged_words! {
    /// How a record recovers after an attempt has failed.
    OnFailure {
        /// It stays indeterminate until it is resolved.
        Hold = 1 "hold",
        /// The next claim runs at once, while the provider remembers the downstream key.
        Resend = 2 "resend",
        /// The next claim runs once the failed attempt has ended.
        Retry = 3 "retry",
        /// The next claim runs at once, and reads the receipt first.
        Receipt = 4 "receipt",
    }
}

/// The recovery settings of a tenant or of one operation. None: inherited.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct RecoveryPolicy {
    /// The method of claims that name none.
    pub on_failure: Option<OnFailure>,
    /// How long the provider remembers a key, s.
    pub resend_for_s: Option<u32>,
    /// Failed attempts after which a record is held.
    pub attempts_max: Option<u32>,
    /// Whether the time in a UUIDv7 or ULID key counts as the time at which its request was created.
    pub key_time: Option<bool>,
}

impl RecoveryPolicy {
    /// The value to store. A level that overrides nothing has no row.
    pub fn stored(self) -> Option<Self> {
        (self != Self::default()).then_some(self)
    }
}

/// A change of a [`RecoveryPolicy`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct RecoveryPatch {
    /// See [`RecoveryPolicy::on_failure`].
    pub on_failure: Patch<OnFailure>,
    /// See [`RecoveryPolicy::resend_for_s`].
    pub resend_for_s: Patch<u32>,
    /// See [`RecoveryPolicy::attempts_max`].
    pub attempts_max: Patch<u32>,
    /// See [`RecoveryPolicy::key_time`].
    pub key_time: Patch<bool>,
}

tagged_words! {
    /// What the owner has reported about the end of its attempt.
    Ending {
        /// Nothing: its handler may still be running.
        Unknown = 1 "unknown",
        /// Its handler has stopped, and may have acted.
        Ended = 2 "ended",
        /// It had no effect, but an earlier attempt may have had one.
        Released = 3 "released",
    }
}

/// The declared method, and what it needs to know about the attempts so far.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub struct Recovery {
    /// The method of every attempt (R17).
    pub on_failure: OnFailure,
    /// When the first attempt was granted. If it may be lost: the gap's start, or 0 if that is unknown.
    pub first_at: Time,
    /// The shortest resend window that an attempt declared, s.
    pub resend_for_s: u32,
    /// Earlier attempts that may have acted.
    pub earlier_failures: u32,
    /// The last time at which an earlier attempt or a resolver may have sent the request.
    pub sent_until: Option<Time>,
    /// How the current attempt ended.
    pub ending: Ending,
    /// Whether the current attempt got its method from the policy.
    pub from_policy: bool,
}

impl Recovery {
    /// False if every attempt was released, and no resolver has sent the request.
    pub fn may_have_acted(&self) -> bool {
        self.failures() > 0 || self.sent_until.is_some()
    }

    /// Forgets the attempts so far, after the verdict that none of them has acted.
    pub(crate) fn start_anew(&mut self, now: Time) {
        (self.first_at, self.earlier_failures, self.sent_until, self.ending) = (now, 0, None, Ending::Released);
    }

    /// Attempts that may have acted, including the current one.
    pub(crate) fn failures(&self) -> u32 {
        self.earlier_failures.saturating_add(u32::from(self.ending != Ending::Released))
    }
}

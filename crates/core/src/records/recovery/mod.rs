//! Recovery after a failed attempt (feature level 5): invariants R15 to R21.
//!
//! A failed attempt leaves its record indeterminate under every method, so that resolvers and operators see it. The
//! method only decides whether the next claim may take that record over. A record that declares no method follows its
//! `on_lapse` rule instead.
//!
//! `settings` reads the method from the claim and the policy, `terms` is what a record stores of it, `repeat`
//! decides whether the request may be sent again, and `resolver` limits what a resolver may settle.

mod repeat;
mod resolver;
mod settings;
mod terms;

pub use repeat::{Held, Outlook, next_change, outlook};
pub(super) use repeat::{Sender, check_window};
pub use resolver::{Basis, ResolverOptions};
pub use settings::{ClaimOptions, OnFailure, POLICY_PREFIX, RecoveryPatch, RecoveryPolicy};
pub(super) use settings::{Declared, set_policy};
pub use terms::{Ending, Extras, KEPT_REQUEST, KEPT_REQUEST_FENCE, Recovery, Terms};

pub use crate::{
    limits::{KEPT_REQUEST_BYTES_MAX, SERVICE_BYTES_MAX, SERVICES_MAX},
    services::selects,
};

/// The feature level that adds `on_failure`, services and kept requests.
pub const RECOVERY_LEVEL: u32 = 5;

// Replicas must agree on the numbers below, so changing one takes a new feature level.

/// Failed attempts after which a record is held, unless the policy says otherwise.
pub const ATTEMPTS_MAX_DEFAULT: u32 = 50;
/// The longest resend window, s. A longer one is most likely in the wrong unit.
pub const RESEND_FOR_S_MAX: u32 = 90 * 24 * 3600;
/// The default lease where attempts may overlap, ms.
const SHORT_LEASE_MS: u32 = 5_000;
/// Failures after which the next attempt still runs without a delay.
const FAILURES_WITHOUT_BACKOFF: u32 = 3;
/// How many earlier attempts can still report a success.
const EARLIER_FENCES_MAX: usize = 64;
/// The first delay between the starts of two attempts, ms. It doubles with each failure.
const BACKOFF_MS: u64 = 250;
/// The longest such delay, ms.
const BACKOFF_MS_MAX: u64 = 60_000;

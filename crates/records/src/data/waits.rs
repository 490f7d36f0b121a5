//! What a call keeps of the steps that have asked to run later (R61 and R62).

use bincode::{Decode, Encode};
use semel_core::id::{Fence, Position, Time};

use super::{fields::Sealed, names::Name};

/// The fence that a wait's data is encrypted with. No grant has it, and no other field.
pub const WAIT_DATA_FENCE: Fence = Fence(2);

// Replicas must agree on these numbers.
/// The longest delay, and the longest that a call waits without a new result, ms. Receipts are kept for longer.
pub const WAIT_MS_MAX: u32 = 28 * 24 * 3_600_000;
/// R82: the most label values that wake one call. Further ones are not indexed.
pub const WAKE_TERMS_MAX: usize = 512;
/// A tenant with this many waiting calls gets no new call.
pub const WAITING_CALLS_MAX: u64 = 10_000_000;

/// When a step that ends without a result asks to run again.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub struct Delay {
    /// From now.
    pub ms: u32,
    /// True if it waits for an outcome. False if it has failed, and its provider has asked for a pause.
    pub is_wait: bool,
}

/// A [`Delay`] as the step's call stores it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub struct Delayed {
    /// The step, which may have been freed.
    pub step: Name,
    /// Where it was reported.
    pub reported: Position,
    /// Its end. For a step that waits for an inner call, that is [`WHILE_OPEN`](super::WHILE_OPEN).
    pub until: Time,
    /// As in [`Delay`].
    pub is_wait: bool,
}

/// The waits of a call.
#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct Waits {
    /// The delays of the last attempt.
    pub delayed: Vec<Delayed>,
    /// What that attempt has left for callers, encrypted like an outcome's body with [`WAIT_DATA_FENCE`].
    pub data: Option<Sealed>,
    /// The start of the first wait since a step last got a result.
    pub since: Option<Time>,
    /// A step has asked to wait beyond [`WAIT_MS_MAX`] from then.
    pub is_overdue: bool,
    /// R61: an attempt has ended with a wait, which counts as an effect.
    pub has_waited: bool,
    /// R62: the time of the first wake since the last attempt began.
    pub woken_at: Option<Time>,
    /// R62: that attempt has stored a label, for which a wake may have come too early.
    pub has_new_label: bool,
}

impl Waits {
    /// The steps that wait for an outcome.
    pub fn waiting(&self) -> impl Iterator<Item = &Delayed> {
        self.delayed.iter().filter(|one| one.is_wait)
    }

    pub(crate) fn restart_limit(&mut self) {
        (self.since, self.is_overdue) = (None, false);
    }
}

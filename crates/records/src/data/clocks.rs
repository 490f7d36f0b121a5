//! Readings of the members' wall clocks.

use bincode::{Decode, Encode};
use semel_core::id::Time;

/// How far the members' wall clocks are ahead of cluster time, ms. Negative if they are behind.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct Leads {
    /// Of the slowest clock.
    pub least_ms: i64,
    /// Of the fastest clock.
    pub most_ms: i64,
}

impl Leads {
    pub(crate) fn union(self, other: Self) -> Self {
        Self { least_ms: self.least_ms.min(other.least_ms), most_ms: self.most_ms.max(other.most_ms) }
    }
}

/// The leads from a cluster time on, until the next reading. Before the first reading they are zero.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct Reading {
    /// When they were logged.
    pub since: Time,
    /// The leads.
    pub leads: Leads,
}

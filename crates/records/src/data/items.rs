//! A step that runs any number of items, and those items. The rules are in `rules/call/items.rs`.

use bincode::{Decode, Encode};
use semel_core::id::{Fence, Position, Time};

use super::names::Name;

// Replicas must agree on these numbers.
/// How many items in a row may begin without an outcome before the next one has to wait.
const UNKNOWN_IN_A_ROW: u32 = 3;
/// That wait, ms. It doubles with each further item.
const PAUSE_MS: u64 = 2_000;
/// The longest such wait, ms.
const PAUSE_MS_MAX: u64 = 3_600_000;
/// How often the sweep looks whether a finished item's step is gone, s.
const RECHECK_S: u32 = 24 * 3600;

/// What a claim is for.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub enum EachClaim {
    /// A step that has items.
    Step,
    /// An item of this step, from its attempt with this fence.
    Item(Name, Fence),
}

/// What a record stores if it is such a step or item.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub enum Each {
    /// It has items.
    Step(Items),
    /// It is one.
    Item(Item),
}

/// A step's counts, which stand in for a list of its items.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct Items {
    /// The step's first grant. It tells this step from a later one under the same name.
    pub origin: Position,
    /// The items that may have acted and have no outcome.
    pub open: u32,
    /// Those that have a result.
    pub done: u32,
    /// Those that have a refusal.
    pub declined: u32,
    /// The items that have begun since the last outcome, less those that were freed.
    pub in_a_row: u32,
    /// When the last one began.
    pub begun_at: Time,
}

impl Items {
    /// The items that have an outcome.
    pub fn finished(&self) -> u32 {
        self.done.saturating_add(self.declined)
    }

    /// R78: how long no further item may begin.
    pub fn pause_ms(&self, now: Time) -> u64 {
        let Some(doublings) = self.in_a_row.checked_sub(UNKNOWN_IN_A_ROW) else { return 0 };
        let pause_ms = PAUSE_MS.saturating_mul(2_u64.saturating_pow(doublings)).min(PAUSE_MS_MAX);
        self.begun_at.plus_ms(pause_ms).since_ms(now)
    }

    /// R77: takes note that an item has changed.
    pub(crate) fn count(&mut self, old: Tally, new: Tally, now: Time) {
        let is_open = |tally| u32::from(matches!(tally, Tally::Begun | Tally::Lost));
        self.open = self.open.saturating_sub(is_open(old)).saturating_add(is_open(new));
        match (old, new) {
            (_, Tally::Finished) => (self.done, self.in_a_row) = (self.done.saturating_add(1), 0),
            (Tally::None, Tally::Begun) => (self.in_a_row, self.begun_at) = (self.in_a_row.saturating_add(1), now),
            (Tally::Begun, Tally::None) => self.in_a_row = self.in_a_row.saturating_sub(1),
            _ => {}
        }
    }
}

/// How a record counts in its step.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Tally {
    /// It is absent or staged.
    None,
    Begun,
    /// It stands for an attempt that a restore may have lost.
    Lost,
    Finished,
}

/// What an item stores of its step.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub struct Item {
    /// The step's record.
    pub step: Name,
    /// The step's [`Items::origin`].
    pub origin: Position,
    /// When the item was claimed, or the sweep last found its step.
    pub checked_at: Time,
}

impl Item {
    /// R76: when the sweep looks at the finished item next.
    pub(crate) fn recheck_at(&self) -> Time {
        self.checked_at.plus_s(RECHECK_S)
    }
}

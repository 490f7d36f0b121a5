//! A step that runs any number of items, and those items. The rules are in `rules/call/items.rs`.

use bincode::{
    Decode, Encode,
    de::Decoder,
    enc::Encoder,
    error::{DecodeError, EncodeError},
};
use semel_core::id::{Position, Time};

use super::{encoding::unknown_tag, names::Name};

// Replicas must agree on these numbers.
/// The most items of one step that run side by side. Their reports and the next claims then fit into one batch.
pub const ITEMS_LIMIT_MAX: u32 = 128;
/// How many more items in a row than run side by side may begin without an outcome, before the next one has to wait.
const FAILURES_IN_A_ROW: u32 = 2;
/// That wait, ms. It doubles with each further item.
const PAUSE_MS: u64 = 2_000;
/// The longest such wait, ms.
const PAUSE_MS_MAX: u64 = 3_600_000;
/// The longest wait that released items cause, ms. None of them is held, and they may be no outage but neighbours in
/// the list that always fail.
const RELEASED_PAUSE_MS_MAX: u64 = 30_000;
/// How often the sweep looks whether a finished item's step is gone, s.
const RECHECK_S: u32 = 24 * 3600;

/// R79: what becomes of the items of a call that a restore may have lost.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub enum UnknownItems {
    /// A worker has reached one, and the call waits for an operator.
    Asked,
    /// They run, perhaps for the second time.
    Run,
    /// Each of them is held.
    Hold,
}

/// What a record stores if it is such a step or item.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Each {
    /// It has items.
    Step(Items),
    /// It is one.
    Item(Item),
}

// Tags 0 and 1 are those of feature level 9, and stand for values whose later fields have their defaults.
impl Encode for Each {
    fn encode<E: Encoder>(&self, to: &mut E) -> Result<(), EncodeError> {
        match *self {
            Self::Step(Items { origin, open, done, declined, in_a_row, begun_at, limit, released, is_accepted }) => {
                let counts = (origin, open, done, declined, in_a_row, begun_at);
                let later = (limit, released, is_accepted);
                if later == (0, 0, false) { (0_u8, counts).encode(to) } else { (2_u8, counts, later).encode(to) }
            }
            Self::Item(Item { step, origin, checked_at, is_first_try }) => {
                (if is_first_try { 3_u8 } else { 1 }, step, origin, checked_at).encode(to)
            }
        }
    }
}

impl<C> Decode<C> for Each {
    fn decode<D: Decoder<Context = C>>(from: &mut D) -> Result<Self, DecodeError> {
        match u8::decode(from)? {
            tag @ (0 | 2) => {
                let (origin, open, done, declined, in_a_row, begun_at) = Decode::decode(from)?;
                let (limit, released, is_accepted) = if tag == 2 { Decode::decode(from)? } else { (0, 0, false) };
                Ok(Self::Step(Items { origin, open, done, declined, in_a_row, begun_at, limit, released, is_accepted }))
            }
            tag @ (1 | 3) => {
                let (step, origin, checked_at) = Decode::decode(from)?;
                Ok(Self::Item(Item { step, origin, checked_at, is_first_try: tag == 3 }))
            }
            tag => Err(unknown_tag("Each", tag)),
        }
    }
}

/// A step's counts, which stand in for a list of its items.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Items {
    /// The step's first grant. It tells this step from a later one under the same name.
    pub origin: Position,
    /// The items that may have acted and have no outcome.
    pub open: u32,
    /// Those that have a result.
    pub done: u32,
    /// Those that have a refusal.
    pub declined: u32,
    /// R78: the items that have begun since the last outcome, less those that a verdict has freed.
    pub in_a_row: u32,
    /// When the last one began.
    pub begun_at: Time,
    /// The largest limit under which one of them began, or 0. A deploy that lowers it must not cause a long pause.
    pub limit: u32,
    /// How many of them were released.
    pub released: u32,
    /// R96: whether an operator has answered the step's question, and no new item has begun since.
    pub is_accepted: bool,
}

impl Items {
    /// The items that have an outcome.
    pub fn finished(&self) -> u32 {
        self.done.saturating_add(self.declined)
    }

    /// R78: how long no further item may begin in an attempt that runs up to `limit` side by side.
    pub fn pause_ms(&self, limit: u32, now: Time) -> u64 {
        let allowed = limit.max(self.limit).saturating_add(FAILURES_IN_A_ROW);
        let after = |failures: u32| {
            failures.checked_sub(allowed).map_or(0, |beyond| PAUSE_MS.saturating_mul(2_u64.saturating_pow(beyond)))
        };
        let unknown = self.in_a_row.saturating_sub(self.released);
        let pause_ms = after(self.in_a_row).min(RELEASED_PAUSE_MS_MAX).max(after(unknown).min(PAUSE_MS_MAX));
        if pause_ms == 0 {
            return 0;
        }
        self.begun_at.plus_ms(pause_ms).since_ms(now)
    }

    /// R78: takes note that a further item has begun.
    pub(crate) fn note_start(&mut self, now: Time) {
        (self.in_a_row, self.begun_at) = (self.in_a_row.saturating_add(1), now);
    }

    /// R78: takes note that the provider has answered, so the failures before that were no outage.
    pub(crate) fn end_row(&mut self) {
        (self.in_a_row, self.limit, self.released) = (0, 0, 0);
    }

    /// R77: takes note that an item has changed.
    pub(crate) fn count(&mut self, old: Tally, new: Tally, now: Time) {
        let is_open = |tally| u32::from(matches!(tally, Tally::Begun | Tally::Lost));
        self.open = self.open.saturating_sub(is_open(old)).saturating_add(is_open(new));
        match (old, new) {
            (_, Tally::Finished) => {
                self.done = self.done.saturating_add(1);
                self.end_row();
            }
            (Tally::None | Tally::Released { .. }, Tally::Begun) => self.note_start(now),
            (Tally::Begun, Tally::None) => self.in_a_row = self.in_a_row.saturating_sub(1),
            (Tally::Begun, Tally::Released { is_first_try: true }) => self.released = self.released.saturating_add(1),
            // An item that fails in every attempt must not use up the one try that each pause allows.
            (Tally::Begun, Tally::Released { is_first_try: false }) => {
                (self.in_a_row, self.begun_at) = (self.in_a_row.saturating_sub(1), Time(0))
            }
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
    /// R95: its owner has reported that it had no effect.
    Released {
        is_first_try: bool,
    },
    /// It stands for an attempt that a restore may have lost.
    Lost,
    Finished,
}

/// What an item stores of its step.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Item {
    /// The step's record.
    pub step: Name,
    /// The step's [`Items::origin`].
    pub origin: Position,
    /// When the item was claimed, or the sweep last found its step.
    pub checked_at: Time,
    /// R78: false if it has been released before, and for a staged item.
    pub is_first_try: bool,
}

impl Item {
    /// R76: when the sweep looks at the finished item next.
    pub(crate) fn recheck_at(&self) -> Time {
        self.checked_at.plus_s(RECHECK_S)
    }
}

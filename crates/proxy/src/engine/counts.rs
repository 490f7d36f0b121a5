//! Counters for the metrics of the proxy and the tower middleware.

use std::sync::atomic::{AtomicU64, Ordering};

use crate::protocol::verdict::Verdict;

/// Counts since the proxy was made.
#[derive(Debug, Default)]
pub(crate) struct Counts {
    completed: AtomicU64,
    released: AtomicU64,
    indeterminate: AtomicU64,
    unkept: AtomicU64,
    pub guessable_keys: AtomicU64,
}

/// What a proxy has done and is doing.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Doings {
    /// Requests with a key whose answer was recorded.
    pub completed: u64,
    /// Of which it is known that nothing happened.
    pub released: u64,
    /// Of which nobody knows.
    pub indeterminate: u64,
    /// Answers that were too large to be kept with their body.
    pub unkept: u64,
    /// Responses that are queued until the store takes them.
    pub late: u64,
    /// Requests with a key that are being answered or worked at.
    pub at_work: u64,
    /// Bytes of such requests that are held, in whole KiB.
    pub held_bytes: u64,
}

impl Counts {
    /// This came of a request.
    pub(crate) fn ended(&self, verdict: Verdict) {
        let count = match verdict {
            Verdict::Completed => &self.completed,
            Verdict::Released => &self.released,
            Verdict::Failed | Verdict::InFlight => &self.indeterminate,
        };
        count.fetch_add(1, Ordering::Relaxed);
    }

    /// An answer was too large.
    pub(crate) fn unkept(&self) {
        self.unkept.fetch_add(1, Ordering::Relaxed);
    }

    /// All of them, and nothing of what the proxy knows otherwise.
    pub(crate) fn doings(&self) -> Doings {
        let of = |count: &AtomicU64| count.load(Ordering::Relaxed);
        Doings {
            completed: of(&self.completed),
            released: of(&self.released),
            indeterminate: of(&self.indeterminate),
            unkept: of(&self.unkept),
            ..Doings::default()
        }
    }
}

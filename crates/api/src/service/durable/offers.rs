//! Remembers the calls that waiting workers have just been given, so that one call wakes one worker.
//!
//! An offer is no lock. Every node keeps its own, in memory, and the log still decides every claim.

use std::{
    collections::{BTreeMap, VecDeque},
    time::Duration,
};

use semel_core::id::{Position, Time};
use semel_records::data::{Head, RecordRef};
use tokio::time::Instant;

/// A call that its worker has not claimed by then goes to another.
pub(super) const OFFER_LIFETIME: Duration = Duration::from_millis(500);
/// Beyond this many, the oldest offer ends early.
const OFFERS_MAX: usize = 65_536;

/// A call with its version and its place in the queue. One that is due again after an attempt is a new offer.
type Offer = (RecordRef, Position, Option<Time>);

#[derive(Default)]
pub(super) struct Offers {
    ends: BTreeMap<Offer, Instant>,
    oldest_first: VecDeque<Offer>,
}

fn offer(call: &RecordRef, head: &Head) -> Offer {
    (call.clone(), head.version, head.terms.function.as_ref().and_then(|function| function.queued_at))
}

impl Offers {
    pub(super) fn has(&self, call: &RecordRef, head: &Head) -> bool {
        self.ends.get(&offer(call, head)).is_some_and(|end| Instant::now() < *end)
    }

    /// Adds a call that is not on offer.
    pub(super) fn add(&mut self, call: &RecordRef, head: &Head) {
        let now = Instant::now();
        while let Some(oldest) = self.oldest_first.front()
            && (self.oldest_first.len() >= OFFERS_MAX || self.ends.get(oldest).is_none_or(|end| *end <= now))
        {
            self.ends.remove(oldest);
            self.oldest_first.pop_front();
        }
        self.ends.insert(offer(call, head), now + OFFER_LIFETIME);
        self.oldest_first.push_back(offer(call, head));
    }
}

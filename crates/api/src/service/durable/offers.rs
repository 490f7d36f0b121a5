//! Remembers the calls that waiting workers have just been given, so that one call wakes one worker.
//!
//! A worker can vanish without closing its connection, and only an unclaimed offer shows that. So each further offer of
//! a call goes to more workers at once. Only those that have waited since before its first offer are added, which means
//! that a call that nobody can claim does not wake all workers again and again.
//!
//! An offer is no lock. Every node keeps its own, in memory, and the log still decides every claim.

use std::{
    collections::{BTreeMap, VecDeque},
    time::Duration,
};

use semel_core::id::{Position, Time};
use semel_records::data::{Head, RecordRef};
use tokio::time::Instant;

/// A call that nobody has claimed by then goes to other workers.
pub(super) const OFFER_LIFETIME: Duration = Duration::from_millis(500);
/// Each further offer is for this many times the workers of the one before. The third passes 72 that have vanished.
const WIDENING: u32 = 8;
/// An offer is remembered for this long after its end. Workers that wait get the next one well before that.
const REMEMBERED: Duration = Duration::from_secs(2);
/// Beyond this many, the oldest offer is forgotten early.
const OFFERS_MAX: usize = 65_536;

/// A call with its version and its place in the queue. One that is due again after an attempt begins anew.
type Key = (RecordRef, Position, Option<Time>);

/// A call's latest offer.
struct Offer {
    /// When the call was first offered.
    first_at: Instant,
    end: Instant,
    workers: u32,
    workers_max: u32,
}

/// What a waiting worker would do by taking a call.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Turn {
    /// Begin an offer.
    Opens,
    /// Share the offer that another worker has begun.
    Joins,
}

#[derive(Default)]
pub(super) struct Offers {
    latest: BTreeMap<Key, Offer>,
    ends: VecDeque<(Instant, Key)>,
}

pub(super) fn key(call: &RecordRef, head: &Head) -> Key {
    (call.clone(), head.version, head.terms.function.as_ref().and_then(|function| function.queued_at))
}

impl Offers {
    /// None if the call is hidden from a worker that has waited since then.
    pub(super) fn turn(&self, call: &Key, waits_since: Instant, now: Instant) -> Option<Turn> {
        let Some(offer) = self.latest.get(call).filter(|offer| now < offer.end) else { return Some(Turn::Opens) };
        (offer.workers < offer.workers_max && waits_since < offer.first_at).then_some(Turn::Joins)
    }

    /// Notes that a worker has taken its [turn](Self::turn), at the same `now`.
    pub(super) fn add(&mut self, call: Key, now: Instant) {
        self.forget_old(now);
        let (first_at, workers_max) = match self.latest.get_mut(&call) {
            Some(offer) if now < offer.end => return offer.workers += 1,
            Some(unclaimed) => (unclaimed.first_at, unclaimed.workers_max.saturating_mul(WIDENING)),
            None => (now, 1),
        };
        let end = now + OFFER_LIFETIME;
        self.latest.insert(call.clone(), Offer { first_at, end, workers: 1, workers_max });
        self.ends.push_back((end, call));
    }

    fn forget_old(&mut self, now: Instant) {
        while let Some((end, call)) = self.ends.front()
            && (self.ends.len() >= OFFERS_MAX || *end + REMEMBERED <= now)
        {
            if self.latest.get(call).is_some_and(|offer| offer.end == *end) {
                self.latest.remove(call);
            }
            self.ends.pop_front();
        }
    }
}

#[cfg(test)]
mod tests {
    use semel_core::id::{KeyedHash, Tenant};

    use super::*;

    fn call(number: u8) -> Key {
        let (tenant, hash) = (Tenant::parse("acme").unwrap(), KeyedHash([number; 16]));
        (RecordRef { tenant, operation: hash, record: hash }, Position(1), None)
    }

    /// How many of 100 workers get the call now.
    fn takers(offers: &mut Offers, call: &Key, waits_since: Instant, now: Instant) -> usize {
        (0..100).filter_map(|_| offers.turn(call, waits_since, now).map(|_| offers.add(call.clone(), now))).count()
    }

    #[test]
    fn an_unclaimed_call_goes_to_ever_more_of_the_workers_that_waited_before_it() {
        let (mut offers, start) = (Offers::default(), Instant::now());
        let mut at = |call: &Key, since, round| takers(&mut offers, call, since, start + OFFER_LIFETIME * round);
        assert_eq!([1, 1, 2, 3, 4].map(|round| at(&call(1), start, round)), [1, 0, 8, 64, 100]);
        // Later requests get it one by one, however long that goes on.
        assert!((5..40).all(|round| at(&call(1), start + OFFER_LIFETIME, round) == 1));
        assert_eq!(at(&call(2), start, 40), 1);
        assert_eq!(at(&call(1), start, 50), 1);
        assert_eq!((offers.latest.len(), offers.ends.len()), (1, 1));
    }
}

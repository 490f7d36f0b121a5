//! What is due. Every entry asks, and on a node that is older than its windows nearly every entry finds a little. To begin a scan
//! takes a search in each of the engine's runs, far longer than those few take: so its part of the deadline index is read ahead.

use std::{collections::VecDeque, iter};

use semel_core::{id::Time, limits};
use semel_records::{
    codec::keys::{self, StoreKey},
    data::{Deadline, RecordRef},
};

use super::{Overlay, ScanChunk, end, ordered::newest};
use crate::store::engine::KeyRange;

type Place = (Time, RecordRef);

/// How far the deadline index has been looked through. It differs between replicas, and what is found does not.
pub(super) struct Frontier {
    /// No entry stands before this time: those that the engine has there, a layer has removed.
    pub from: Time,
    /// The engine's next entries, in order, whatever the layers say of them.
    ahead: VecDeque<(Place, Deadline)>,
    unread: Unread,
}

/// What of the engine's part is still to be read.
enum Unread {
    All,
    Behind(Place),
    Nothing,
}

impl Frontier {
    /// With nothing read ahead.
    pub(crate) fn at(from: Time) -> Self {
        Self { from, ahead: VecDeque::new(), unread: Unread::All }
    }

    fn advance(&mut self, to: Time) {
        self.from = self.from.max(to);
        let passed = self.ahead.partition_point(|((at, _), _)| *at < self.from);
        self.ahead.drain(..passed);
    }

    /// The keys that were not read yet, unless all of them are later than `now`.
    fn unread_by(&self, now: Time) -> Option<KeyRange> {
        let range = || {
            let start = [&[keys::DEADLINES][..], &self.from.0.to_be_bytes()].concat();
            KeyRange::new(start, vec![keys::DEADLINES + 1])
        };
        match &self.unread {
            Unread::Behind((at, record)) if *at >= self.from => {
                (*at <= now).then(|| range().after(&StoreKey::Deadline(*at, record.clone()).encode()))
            }
            Unread::Behind(_) | Unread::All => (self.from <= now).then(range),
            Unread::Nothing => None,
        }
    }

    /// The engine's entries up to `now`.
    fn stored<'a>(&'a mut self, of: &'a Overlay, now: Time) -> impl Iterator<Item = (Place, Option<Deadline>)> + 'a {
        (0..).map_while(move |next| {
            while next == self.ahead.len() {
                let ScanChunk { found, reached } = of.stored_deadlines(&self.unread_by(now)?);
                self.ahead.extend(found);
                self.unread = reached.map_or(Unread::Nothing, Unread::Behind);
            }
            let (place, deadline) = self.ahead.get(next)?;
            (place.0 <= now).then(|| (place.clone(), Some(*deadline)))
        })
    }
}

impl Overlay {
    /// The first time at which something is due, unless that is later than `now`.
    pub fn due_by(&self, now: Time) -> Option<Time> {
        self.first_due(now, 1).pop().map(|(at, ..)| at)
    }

    /// The entries of the deadline index up to `now`, oldest first, at most `max`. The next look begins at the time of the last of
    /// `max`, else at `now`, so as not to step over all that was swept: whoever asks for several removes them.
    pub(super) fn first_due(&self, now: Time, max: usize) -> Vec<(Time, RecordRef, Deadline)> {
        let mut frontier = self.frontier.lock();
        let from = frontier.from;
        let [active, flushing] = [Some(&self.active), self.flushing.as_deref()].map(|layer| {
            let changed = layer.into_iter().flat_map(|layer| layer.deadlines.between(from, now));
            changed.map(|(at, record, deadline)| ((at, record.clone()), deadline))
        });
        let all = newest(newest(active, flushing), frontier.stored(self, now));
        let due: Vec<_> = all.filter_map(|((at, record), deadline)| Some((at, record, deadline?))).take(max).collect();
        frontier.advance(if due.len() < max { now } else { due.last().map_or(from, |(at, ..)| *at) });
        due
    }

    fn stored_deadlines(&self, range: &KeyRange) -> ScanChunk<Place, Deadline> {
        let stored = self.stored_in(range).map(|(key, deadline)| match key {
            StoreKey::Deadline(at, record) => ((at, record), deadline),
            _ => end("the store can't be read", "unexpected key in the deadline index"),
        });
        ScanChunk::of(iter::empty(), stored, limits::DEADLINES_READ_AHEAD)
    }
}

#[cfg(test)]
mod tests {
    use semel_core::id::{KeyedHash, Tenant};

    use super::*;

    /// Else one look would step over all removed leases that lie ahead, in search of an entry that is not due anyway.
    #[test]
    fn nothing_is_read_behind_a_place_that_is_not_due_yet() {
        let hash = KeyedHash([0; 16]);
        let record = RecordRef { tenant: Tenant::parse("acme").unwrap(), operation: hash, record: hash };
        let frontier = Frontier { unread: Unread::Behind((Time(10), record)), ..Frontier::at(Time(0)) };
        assert!(frontier.unread_by(Time(9)).is_none() && frontier.unread_by(Time(10)).is_some());
    }
}

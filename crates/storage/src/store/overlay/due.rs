//! Read-ahead for the deadline index.
//!
//! Every log entry asks which deadlines are due. Once a node has run for longer than its retention windows, nearly
//! every entry finds a few. Starting a scan takes a seek in each of the engine's runs, which costs far more than
//! reading those few. So the engine's part of the index is read ahead and buffered.

use std::{collections::VecDeque, iter};

use semel_core::{id::Time, limits};
use semel_records::{
    codec::keys::{self, StoreKey},
    data::{Deadline, RecordRef},
};

use super::{Overlay, ScanChunk, end, ordered::newest};
use crate::store::engine::KeyRange;

type Place = (Time, RecordRef);

/// A cursor into the deadline index. Its position differs between replicas, but the deadlines that it finds don't.
pub(super) struct Frontier {
    /// No live entry is earlier than this. The engine may still have some, but a layer has removed them.
    pub from: Time,
    /// The engine's next entries, in order, including any that a layer has changed or removed.
    ahead: VecDeque<(Place, Deadline)>,
    unread: Unread,
}

/// Which of the engine's entries have not been read ahead: all, those after a key, or none.
enum Unread {
    All,
    Behind(Place),
    Nothing,
}

impl Frontier {
    /// A cursor at `from` with an empty buffer.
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
    /// The earliest deadline, if it is due by `now`.
    pub fn due_by(&self, now: Time) -> Option<Time> {
        self.first_due(now, 1).pop().map(|(at, ..)| at)
    }

    /// Up to `max` deadlines that are due by `now`, oldest first.
    ///
    /// To avoid skipping the same tombstones again, the next call starts at the time of the last result, or at `now` if
    /// there were fewer than `max`. So a caller that asks for several deadlines must remove them.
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

    /// Otherwise one call would skip the tombstones of all future leases, looking for an entry that isn't due anyway.
    #[test]
    fn read_ahead_stops_at_a_key_that_is_not_due_yet() {
        let hash = KeyedHash([0; 16]);
        let record = RecordRef { tenant: Tenant::parse("acme").unwrap(), operation: hash, record: hash };
        let frontier = Frontier { unread: Unread::Behind((Time(10), record)), ..Frontier::at(Time(0)) };
        assert!(frontier.unread_by(Time(9)).is_none() && frontier.unread_by(Time(10)).is_some());
    }
}

//! A bulkhead for the worker: it decides which due calls start, so that no function or call stops the others.
//!
//! A call whose last attempts have lapsed is a *suspect*, because it may have killed their processes. It runs alone.
//! Any crash gives every running call one lapse, so those with only one start together, apart from the rest.
//! While other calls are due too, suspects get about half of the time.
//!
//! A mailing may run for hours. So a call gives up its slot a moment after it has begun a step with items, and goes on.

use std::time::Duration;

use semel_proto::v1;
use tokio::time::Instant;

pub(super) const SLOTS: usize = 8;
/// If there are several functions, this many slots are kept for those that have none.
const RESERVED: usize = 2;
/// A suspect and another call wait this long for each other, for each lapse after the first, in case one hangs.
const APART: Duration = Duration::from_secs(10);
const APART_MAX: Duration = Duration::from_secs(60);
const APART_FIRST: Duration = Duration::from_secs(2);
/// A step with items keeps its slot for this long, so that short ones stay within [`SLOTS`].
pub(super) const ASIDE_AFTER: Duration = Duration::from_secs(1);
/// How many calls may run without a slot. Further ones keep theirs.
pub(super) const ASIDE_MAX: usize = 64;

#[derive(Clone, Debug)]
pub(super) struct Call {
    pub(super) record: v1::RecordId,
    /// The same for all names of a function.
    pub(super) function: usize,
    pub(super) lapses: u32,
}

impl Call {
    fn apart(&self) -> Duration {
        if self.lapses > 1 { APART.saturating_mul(self.lapses - 1).min(APART_MAX) } else { APART_FIRST }
    }
}

#[derive(Default)]
pub(super) struct Slots {
    /// Each call, with the time at which it started.
    running: Vec<(Call, Instant)>,
    /// The running calls that have offered their slots, in that order.
    aside: Vec<v1::RecordId>,
    /// The suspect that waits for the running calls to end.
    waiting: Option<Call>,
    suspects_since: Option<Instant>,
    others_until: Option<Instant>,
}

impl Slots {
    pub(super) fn is_empty(&self) -> bool {
        self.running.is_empty()
    }

    pub(super) fn free(&self) -> usize {
        SLOTS - self.in_slots().count()
    }

    /// Whether a call of this function, of so many, could start now.
    pub(super) fn is_open_to(&self, function: usize, functions: usize, now: Instant) -> bool {
        self.is_open(now) && self.has_room(function, functions)
    }

    /// Gives slots to the calls that may start.
    pub(super) fn take(&mut self, mut due: Vec<Call>, functions: usize, now: Instant) -> Vec<Call> {
        due.retain(|call| self.running.iter().all(|(other, _)| other.record != call.record));
        let mut chosen = if self.is_open(now) { self.choose(due, now) } else { Vec::new() };
        chosen.retain(|call| {
            let has_room = self.has_room(call.function, functions);
            self.running.extend(has_room.then(|| (call.clone(), now)));
            has_room
        });
        chosen
    }

    pub(super) fn release(&mut self, record: &v1::RecordId) {
        self.running.retain(|(call, _)| call.record != *record);
        self.aside.retain(|other| other != record);
    }

    /// Takes the record of a running call.
    pub(super) fn step_aside(&mut self, record: &v1::RecordId) {
        if !self.aside.contains(record) {
            self.aside.push(record.clone());
        }
    }

    fn in_slots(&self) -> impl Iterator<Item = &Call> {
        let aside = &self.aside[..self.aside.len().min(ASIDE_MAX)];
        self.running.iter().map(|(call, _)| call).filter(|call| !aside.contains(&call.record))
    }

    fn choose(&mut self, due: Vec<Call>, now: Instant) -> Vec<Call> {
        let (others, mut suspects): (Vec<_>, Vec<_>) = due.into_iter().partition(|call| call.lapses == 0);
        let suspect = suspects.iter().min_by_key(|call| call.lapses).cloned();
        let (has_waited, since) = (self.waiting.take().is_some(), self.suspects_since);
        if let Some(suspect) = &suspect {
            let is_their_turn = has_waited || since.is_some_and(|since| now < since + APART);
            if (is_their_turn || others.is_empty()) && self.is_clear_for(suspect, now) {
                self.suspects_since.get_or_insert(now);
                suspects.retain(|call| call.lapses == 1 || call.record == suspect.record);
                return suspects;
            }
            if has_waited {
                self.waiting = Some(suspect.clone());
                return Vec::new();
            }
        }
        if let Some(since) = self.suspects_since.take() {
            self.others_until = Some(now + (now - since).min(APART_MAX));
        }
        if suspect.is_some() && self.others_until.is_none_or(|until| now >= until) {
            (self.waiting, self.suspects_since) = (suspect, Some(now));
        }
        others
    }

    fn is_open(&self, now: Instant) -> bool {
        self.running.iter().all(|(call, started)| call.lapses == 0 || now >= *started + call.apart())
            && self.waiting.as_ref().is_none_or(|suspect| self.is_clear_for(suspect, now))
    }

    fn is_clear_for(&self, suspect: &Call, now: Instant) -> bool {
        self.running.iter().all(|(_, started)| now >= *started + suspect.apart())
    }

    fn has_room(&self, function: usize, functions: usize) -> bool {
        let must_share = functions > 1 && self.in_slots().any(|call| call.function == function);
        self.in_slots().count() < SLOTS - if must_share { RESERVED } else { 0 }
    }
}

//! What is watched of the nodes from outside while they run: none of them comes back with less than it has acknowledged, and
//! cluster time does not run ahead of all good clocks.

use std::{
    collections::{BTreeMap, BTreeSet},
    rc::Rc,
};

use semel_core::id::{DiskId, Time};
use semel_raft::NodeRole;
use semel_records::{data::Feature, rules::State};
use semel_runtime::clock::Clock as _;

use super::{clock_faults::UNCONFIRMED_MS_MAX, host::Slot, interpose};
use crate::log::Log;

/// How often it is noted what the members have acknowledged, ms.
const NOTE_MS: u64 = 50;
/// How often clocks are looked at, ms.
const CLOCKS_MS: u64 = 10;
/// A clock is ahead from so many ms on.
const AHEAD_MS: u64 = 500;
/// For so long a clock that was ahead may be counted on: others remember what it showed, ms.
const REMEMBERED_MS: u64 = 6_000;
/// Cluster time may be ahead by so much where no quorum's clocks were: a leader's clock may run fast, and be found out, ms.
const LEEWAY_MS: u64 = 3_000;
/// What cluster time may gain on wrong clocks outside stops, by slewing and by jumps of under a second, ms.
const SLEWED_MS_MAX: u64 = 30_000;

/// Within this time all that can be reached know what a disk has acknowledged: so late the model has it noted, ms.
const TOLD_MS: u64 = 1_000;

/// What a disk has acknowledged of what is decided: the last entry.
#[derive(Clone, Copy, Default)]
struct Held {
    last: u64,
    /// The last one a while ago, and a while before that.
    before: [u64; 2],
    at: u64,
}

impl Held {
    /// Whoever is down tells nobody: time stands still for it.
    fn note(&mut self, entry: u64, is_up: bool, now: u64) {
        self.last = self.last.max(entry);
        if is_up && now >= self.at + TOLD_MS {
            (self.before, self.at) = ([self.last, self.before[0]], now);
        }
    }
}

/// What was seen of all nodes so far.
#[derive(Default)]
pub struct Watched {
    /// What each disk has acknowledged.
    held: BTreeMap<(u64, DiskId), Held>,
    /// The last life of each node that was looked at.
    lives: BTreeMap<u64, u64>,
    /// When the clock of each was ahead last, ms.
    ahead: BTreeMap<u64, u64>,
    /// A quorum's clocks were ahead at one time, and cluster time rightly followed.
    is_excused: bool,
    /// The most that any clock was ahead, ms. Cluster time may then follow that far.
    most_ahead_ms: u64,
    /// How far cluster time may be ahead by now, ms.
    allowed_ms: u64,
    /// How far it was allowed to be ahead before the cluster could log a stop, ms.
    unlogged_ms: u64,
    /// The length of the stop that the operator confirms, ms.
    pub confirmed_ms: u64,
}

impl Watched {
    /// Looks at all nodes at this simulated time, ms; what is wrong.
    pub fn look(&mut self, slots: &[Rc<Slot>], founders: usize, log: &Log, now: u64) -> Option<(&'static str, String)> {
        if now.is_multiple_of(NOTE_MS) {
            self.note(slots, now);
        }
        if now.is_multiple_of(CLOCKS_MS)
            && let Some(problem) = self.clocks(slots, founders, log, now)
        {
            return Some(("time", problem));
        }
        slots.iter().find_map(|slot| self.comes_back(slot)).map(|problem| ("kept", problem))
    }

    /// What leaders say that members have acknowledged, as far as it is decided: nothing can undo that.
    fn note(&mut self, slots: &[Rc<Slot>], now: u64) {
        let statuses = slots.iter().filter_map(|slot| {
            let status = slot.status();
            if status.as_ref().is_none_or(|status| status.applied.is_none()) {
                slot.absent_ms.set(now);
            }
            status
        });
        for leader in statuses.filter(|status| status.role == NodeRole::Leader) {
            for member in leader.members {
                let Some(entry) = member.matched.min(leader.committed) else { continue };
                let is_up = slots.iter().any(|slot| slot.id == member.node_id && slot.node.borrow().is_some());
                self.held.entry((member.node_id, member.member.disk_id)).or_default().note(entry, is_up, now);
            }
        }
    }

    /// A node that has just started under a disk still has what that disk has acknowledged. One with the disk of a time before
    /// has less: the others find that out before it takes part.
    fn comes_back(&mut self, slot: &Slot) -> Option<String> {
        if self.lives.get(&slot.id) == Some(&slot.lives.get()) {
            return None;
        }
        let (status, is_old) = (slot.status()?, slot.is_old.get());
        if is_old && status.applied.is_none() {
            return None;
        }
        // Until it has the entries again, it must stay out of Raft, or remember the cut and not lead.
        let is_restrained = status.applied.is_none() || (slot.remembers_cut() && status.role != NodeRole::Leader);
        if slot.has_damaged_tail.get() && is_restrained {
            return None;
        }
        self.lives.insert(slot.id, slot.lives.get());
        let held = *self.held.get(&(slot.id, status.disk_id?))?;
        let held = if is_old { held.before[1] } else { held.last };
        let found = status.last_log.unwrap_or(0);
        let detail = format!("n{} comes back with a log that ends at {found}, and has acknowledged {held}", slot.id);
        (found < held).then_some(detail)
    }

    fn clocks(&mut self, slots: &[Rc<Slot>], founders: usize, log: &Log, now: u64) -> Option<String> {
        let date = interpose::date_ms(now);
        for slot in slots.iter().filter(|slot| slot.clock.wall().0 > date + AHEAD_MS) {
            self.ahead.insert(slot.id, now);
            self.most_ahead_ms = self.most_ahead_ms.max(slot.clock.wall().0.saturating_sub(date));
        }
        let ahead: BTreeSet<u64> =
            self.ahead.iter().filter(|(_, at)| *at + REMEMBERED_MS > now).map(|(id, _)| *id).collect();
        // A single node trusts its wall clock only when it starts.
        let has_just_started = slots[0].lives.get() > 1 && now < slots[0].started_ms.get() + REMEMBERED_MS;
        self.is_excused |= ahead.len() > founders / 2 && (founders > 1 || has_just_started);
        if self.is_excused {
            self.allowed_ms = self.allowed_ms.max(self.most_ahead_ms);
        }
        if log.level() < Feature::Stops.level() {
            self.unlogged_ms = self.allowed_ms;
        }
        let by = log.time().saturating_sub(date);
        if by > LEEWAY_MS + self.allowed_ms {
            return Some(format!("cluster time is {by} ms ahead, and only the clocks of {ahead:?} were of late"));
        }
        slots.iter().find_map(|slot| self.stops(slot, date))
    }

    /// R94: whatever the clocks show, the time that counts toward deadlines is not ahead, unless the operator says so.
    fn stops(&self, slot: &Slot, date: u64) -> Option<String> {
        let records = slot.records()?;
        let state = records.read();
        let (time, stops) = (state.globals().time, &state.globals().stops);
        if let Some(stop) = stops.all().iter().find(|stop| stop.ms > UNCONFIRMED_MS_MAX) {
            return Some(format!("n{} has followed a stop of {} ms without a confirmation", slot.id, stop.ms));
        }
        let by = time.0.saturating_sub(stops.since(Time(0))).saturating_sub(date);
        (by > SLEWED_MS_MAX + self.unlogged_ms + self.confirmed_ms)
            .then(|| format!("deadlines on n{} end {by} ms early, because no stop accounts for that time", slot.id))
    }
}

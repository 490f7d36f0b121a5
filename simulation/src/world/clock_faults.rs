//! Injects clock faults: wrong clocks and paused nodes.

use std::time::Duration;

use rand::{RngExt, seq::IndexedRandom};
use semel_core::id::Time;
use semel_records::data::Feature;
use semel_storage::disk::fault::Crash;
use turmoil::Sim;

use super::{
    clock::DRIFT_PPM_MAX,
    faults::{Asked, Faults, Undo},
    host::name,
    interpose,
};
use crate::{fault::FaultKind, options::Options};

const CONFIRM_TIME: &str = "POST /v1/admin/confirm_time";
/// The longest stop that must need no confirmation, ms.
pub(super) const UNCONFIRMED_MS_MAX: u64 = 72 * 3_600_000;
/// A confirmation states that the time has passed, so it comes only when every request from before has arrived, ms.
pub(super) const CONFIRMS_AFTER_MS: u64 = 20_000;

impl Faults {
    /// A node's clock jumps, drifts or strobes.
    pub(super) fn clock(&mut self, now: u64, kind: FaultKind) -> bool {
        let node = self.node();
        if !self.may_be_wrong(node) {
            return false;
        }
        let clock = &self.slot(node).clock;
        let scale = *[50, 2_000, 60_000, 3_600_000, 86_400_000].choose(&mut self.rng).expect("not empty");
        let by = self.rng.random_range(-scale..=scale);
        match kind {
            FaultKind::ClockJump => clock.jump(by),
            FaultKind::ClockDrift => clock.drift(self.rng.random_range(-DRIFT_PPM_MAX..=DRIFT_PPM_MAX)),
            _ => clock.strobe(Some((self.rng.random_range(20..=500), by))),
        }
        self.later(now, 2_000..=20_000, Undo::Clock(node));
        true
    }

    /// One node stands still. Its wall clock is late for a while afterwards.
    pub(super) fn pause(&mut self, sim: &mut Sim<'_>, now: u64) -> bool {
        let node = self.node();
        if self.down.contains(&node) || !self.may_be_wrong(node) {
            return false;
        }
        self.stop(sim, node);
        self.later(now, 200..=6_000, Undo::Resume(node, now));
        true
    }

    /// All nodes stand still, as when their virtual machines are suspended.
    pub(super) fn freeze(&mut self, sim: &mut Sim<'_>, now: u64) -> bool {
        if self.log.level() < Feature::ClockReadings.level() || self.slots.iter().any(|slot| !slot.clock.is_right()) {
            return false;
        }
        let for_ms = self.rng.random_range(1_000..=9_000);
        for node in self.members.ids().collect::<Vec<_>>() {
            self.stop(sim, node);
            self.later(now, for_ms..=for_ms, Undo::Thaw(node, now));
        }
        true
    }

    /// All nodes are switched off, and start again with their wall clocks so many hours ahead. Requests that are on their
    /// way still arrive afterwards, as they would if the clocks were wrong.
    pub(super) fn idle(&mut self, sim: &mut Sim<'_>, now: u64, options: &Options) {
        let idle_ms = u64::from(options.idle_hours) * 3_600_000;
        for node in self.members.ids().collect::<Vec<_>>() {
            self.crash(sim, now, node, Crash::KeepUnsynced);
            self.slot(node).clock.jump(idle_ms.cast_signed());
        }
        if !options.idle_is_real {
            for node in self.members.ids().collect::<Vec<_>>() {
                self.later(now, 4_000..=10_000, Undo::Clock(node));
            }
        } else if idle_ms > UNCONFIRMED_MS_MAX {
            self.confirmation = Some((now + CONFIRMS_AFTER_MS, idle_ms));
        }
    }

    /// The operator confirms a long stop until cluster time has followed it. Nobody confirms a shorter one, so the run
    /// fails if that blocks the cluster. Nobody confirms a wrong clock either.
    pub(super) fn confirm_time(&mut self, now: u64) {
        let date = interpose::date_ms(now);
        if let Some((_, idle_ms)) = self.confirmation.filter(|(at, ms)| now >= *at && self.log.time() < date + ms / 2) {
            let body = format!(r#"{{"time":"{}"}}"#, Time(date + idle_ms).text());
            let running = self.members.ids().find(|node| !self.down.contains(node));
            self.asked.extend(running.map(|node| Asked::of(node, CONFIRM_TIME, body)));
        }
    }

    /// A node goes on that has stood still for so long.
    pub(super) fn resume(&mut self, sim: &mut Sim<'_>, node: u64, after_ms: u64) {
        let slot = self.slot(node);
        slot.go_on(Duration::from_millis(after_ms));
        slot.clock.freeze(false);
        slot.log_delay.set(Duration::ZERO);
        for other in self.hosts().into_iter().filter(|other| *other != name(node)) {
            sim.release(name(node), other);
        }
    }

    /// What the node would say is held, what it would hear waits, and its clocks stand still.
    fn stop(&mut self, sim: &mut Sim<'_>, node: u64) {
        let slot = self.slot(node);
        slot.clock.freeze(true);
        slot.log_delay.set(Duration::from_millis(500));
        for other in self.hosts().into_iter().filter(|other| *other != name(node)) {
            sim.hold(name(node), other);
        }
    }

    /// R27 needs its feature level, and a right clock in every quorum.
    fn may_be_wrong(&self, node: u64) -> bool {
        let are_others_right = self.slots.iter().all(|slot| slot.id == node || slot.clock.is_right());
        !self.keeps_right_clocks
            || (are_others_right
                && self.members.ids().count() > 1
                && self.log.level() >= Feature::ClockReadings.level())
    }
}

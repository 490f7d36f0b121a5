//! Bounds on the real time (R27).
//!
//! Cluster time ignores a step of the wall clocks, so it is late after a freeze, and it later catches up. Neither may
//! cause a second effect. So the leader logs how far the members' clocks lead cluster time whenever that changes. As
//! long as one of those clocks is right, the real time lies between the slowest and the fastest.
//!
//! # Rules
//!
//! - R27 Where the clocks leave doubt about how much time has passed, each rule takes the safe side. A window that must
//!   not be exceeded counts the most time that may have passed, and a wait counts the least. Example: the nodes are
//!   frozen for an hour, which cluster time misses. The provider has forgotten keys meanwhile, so that hour counts
//!   toward a resend window.

use semel_core::{id::Time, planted};

use crate::{
    data::{Answer, Command, Feature, Leads, Reading, Stops},
    rules::state::State,
};

/// A smaller change of a lead is not logged, ms. Replicas must agree on it.
pub const TOLERANCE_MS: u64 = 250;

/// Beyond this many readings, two are merged. Replicas must agree on it.
const READINGS_MAX: usize = 32;

/// The most by which one clock can lengthen an evidence window, ms. Replicas must agree on it.
const DISPUTED_LAG_MS_MAX: u64 = 24 * 3600 * 1000;

/// When an evidence window that starts now would start if cluster time caught up. A slow clock can hide the lag, so the
/// fastest counts. It may be wrong too, and must not keep records for years.
pub(crate) fn evidence_start(state: &impl State, now: Time) -> Time {
    let clocks = Clocks::of(state);
    let most_ms = if Feature::DisputedLag.is_on(state.globals()) { clocks.current().leads.most_ms } else { 0 };
    now.plus_ms(positive(most_ms).min(DISPUTED_LAG_MS_MAX).max(clocks.certain_lag_ms()))
}

/// The command that logs these leads, unless the state has them already or the cluster doesn't support it.
pub fn command(state: &impl State, leads: Leads) -> Option<Command<'static>> {
    (is_new(state, leads) && Feature::ClockReadings.is_on(state.globals())).then_some(Command::ClocksRead(leads))
}

fn is_new(state: &impl State, leads: Leads) -> bool {
    let known = Clocks::of(state).current().leads;
    leads.least_ms.abs_diff(known.least_ms).max(leads.most_ms.abs_diff(known.most_ms)) > TOLERANCE_MS
}

/// Stores the first reading once the cluster has reached the level. Its time tells which grants are older.
pub(crate) fn start(state: &mut impl State, now: Time) {
    if Feature::ClockReadings.is_on(state.globals()) && state.clock_readings().is_empty() {
        state.put_clock_readings(vec![Reading { since: now, leads: Leads::default() }]);
    }
}

/// Stores a new reading.
pub(crate) fn note(state: &mut impl State, leads: Leads, now: Time) -> Answer {
    if !is_new(state, leads) {
        return Answer::Done;
    }
    let mut readings = state.clock_readings().to_vec();
    readings.push(Reading { since: now, leads });
    if readings.len() > READINGS_MAX {
        // The two neighbours with the narrowest union become one. The current reading stays exact.
        let union = |at: usize| readings[at].leads.union(readings[at + 1].leads);
        let width = |at: &usize| union(*at).most_ms.abs_diff(union(*at).least_ms);
        let at = (0..readings.len() - 2).min_by_key(width).expect("there are more than two readings");
        readings[at].leads = union(at);
        readings.remove(at + 1);
    }
    state.put_clock_readings(readings);
    Answer::Done
}

/// What the readings say about the real time.
#[derive(Clone, Copy)]
pub(crate) struct Clocks<'a>(&'a [Reading]);

impl<'a> Clocks<'a> {
    pub(crate) fn of(state: &'a impl State) -> Self {
        Self(state.clock_readings())
    }

    /// Whether the cluster was below feature level 6 at that time.
    pub(crate) fn started_after(self, then: Time) -> bool {
        self.0.first().is_none_or(|first| then < first.since)
    }

    /// How much more real time than cluster time may have passed since `then`, ms. A time that all clocks have shown
    /// counts even if they went back afterwards.
    pub(crate) fn uncounted_ms(self, then: Time) -> u64 {
        let later = self.0.iter().filter(|reading| reading.since > then);
        let most_ms = later.map(|reading| reading.leads.least_ms).fold(self.current().leads.most_ms, i64::max);
        let uncounted = most_ms.saturating_sub(self.since(then).least_ms);
        if planted!(LateClockTrusted) { 0 } else { positive(uncounted) }
    }

    /// How much less real time than cluster time may have passed since `then`, ms: what cluster time has gained on the
    /// clocks, and the stops (R94). Nothing was gained after the last of either.
    pub(crate) fn overcounted_ms(self, stops: &Stops, then: Time) -> u64 {
        let current = self.current();
        let gained = positive(self.since(then).most_ms.saturating_sub(current.leads.least_ms));
        let gained = if planted!(CatchUpShortensWait) { 0 } else { gained.min(current.since.since_ms(then)) };
        let last_change = stops.all().last().map_or(current.since, |stop| stop.end.max(current.since));
        gained.saturating_add(stops.since(then)).min(last_change.since_ms(then))
    }

    /// The most that cluster time may have been late at any moment since `then`, ms.
    pub(crate) fn possible_lag_ms(self, then: Time) -> u64 {
        positive(self.since(then).most_ms)
    }

    /// How late cluster time is by every clock, ms.
    pub(crate) fn certain_lag_ms(self) -> u64 {
        positive(self.current().leads.least_ms)
    }

    /// How far cluster time is ahead by every clock, ms.
    pub(crate) fn certain_lead_ms(self) -> u64 {
        positive(self.current().leads.most_ms.saturating_neg())
    }

    fn current(self) -> Reading {
        self.0.last().copied().unwrap_or_default()
    }

    /// The widest leads from `then` until now. A clock that was set later may have been wrong before.
    fn since(self, then: Time) -> Leads {
        let (earlier, later) = self.0.split_at(self.0.partition_point(|reading| reading.since <= then));
        let first = earlier.last().copied().unwrap_or_default();
        later.iter().fold(first.leads, |leads, reading| leads.union(reading.leads))
    }
}

fn positive(ms: i64) -> u64 {
    u64::try_from(ms).unwrap_or(0)
}

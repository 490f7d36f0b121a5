//! Cluster time: the replicated clock for leases and deadlines. The leader keeps it, and stamps it into every log
//! entry, so that all nodes apply the entry at the same time whatever their own clocks show.
//!
//! The leader starts from the last applied time and advances it by its monotonic clock. It compares the result with the
//! *quorum time*, the highest time that a quorum of wall clocks has reached: before its first grant, once a second while
//! it writes, and whenever its own wall clock moves.
//!
//! - A small difference is slewed away: time runs at half rate when ahead, and 5 % fast when behind. The first
//!   comparison of a term jumps forward instead, to account for the time without a leader.
//! - A large difference is followed only as far as the *reference time* confirms it. That is a clock which cannot be
//!   stepped while the node runs ([`ReferenceClock`]).
//! - What remains is a clock step. It is reported, and followed at 0.1 %.
//!
//! # Invariants
//!
//! - T1. Time never decreases, and is never below the last applied time.
//! - T2. Between two comparisons time advances by at least half and at most 1.05 times what the monotonic clock did.
//! - T3. Time jumps only to a time that a quorum of wall clocks has reached.
//! - T4. After the first comparison of a term, time never jumps past the reference time.
//! - T5. A jump past the [measured time](super::measured_time) is a stop, and time follows it only once the log has it
//!   (R94). A [long stop](crate::base::long_stop) waits for an operator's confirmation. Until then the leader discards
//!   the comparison, and neither changes nor reads a record.
//!
//! Nothing here reads a clock: every reading is an argument.

use std::time::Duration;

use semel_core::{id::Time, limits};
use semel_runtime::clock::Monotonic;

/// Rates of cluster time, in thousandths of the monotonic clock's.
const RATE_EVEN: u64 = 1000;
const RATE_SLOW: u64 = 500;
const RATE_FAST: u64 = 1050;
/// After the wall clocks have stepped, cluster time runs faster or slower by this many thousandths to approach them.
/// That closes the difference by 86 s a day.
const RATE_STEP_CORRECTION: u64 = 1;
/// How long the rate stays changed by `RATE_STEP_CORRECTION`, ms. It then returns to normal, unless a new comparison
/// has shown that the wall clocks still differ.
const STEP_CORRECTION_MS: u64 = 10_000;
/// The largest difference from the quorum time that is treated as drift rather than as a step, ms.
const DRIFT_MS_MAX: u64 = 5000;

/// The wall clock as read at start-up, advanced only by clocks that cannot be set.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ReferenceClock {
    pub(crate) wall: Time,
    pub(crate) at: Monotonic,
    pub(crate) uptime: Option<Duration>,
}

impl ReferenceClock {
    /// The reference time. It includes system sleep if the uptime is known.
    pub(crate) fn now(&self, at: Monotonic, uptime: Option<Duration>) -> Time {
        let with_sleep = uptime.zip(self.uptime).map(|(now, start)| now.saturating_sub(start));
        let elapsed = at.saturating_sub(self.at).max(with_sleep.unwrap_or_default());
        self.wall.plus_ms(u64::try_from(elapsed.as_millis()).unwrap_or(u64::MAX))
    }
}

/// The result of comparing cluster time with the wall clocks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Comparison {
    /// Time continues, possibly at another rate. Nothing needs to be logged.
    Runs,
    /// Time has jumped forward. An entry must log the new time before any further grant.
    Jumped {
        /// The size of the jump.
        by_ms: u64,
    },
    /// The wall clocks have stepped and time does not follow. Reported once per step.
    StepIgnored,
}

/// The cluster time of one leader's term.
#[derive(Clone, Debug)]
pub(crate) struct ClusterTime {
    /// Cluster time at `anchored`, in µs.
    at_us: u64,
    anchored: Monotonic,
    /// The rate of cluster time until the monotonic clock reaches `corrected`. After that it is `RATE_EVEN`.
    rate: u64,
    corrected: Monotonic,
    floor: Time,
    compared: Option<Compared>,
    /// Time lost by running slow, µs. It is never made up by a jump, which would shorten leases granted meanwhile.
    lost_us: u64,
    is_stepped: bool,
}

/// What the last comparison saw.
#[derive(Clone, Copy, Debug)]
struct Compared {
    at: Monotonic,
    /// How far the leader's wall clock was ahead of cluster time after the comparison, in ms.
    own_ahead_ms: u64,
}

impl ClusterTime {
    /// Starts a new leader's time from `applied`, the time of the last entry before its term. It needs a comparison
    /// before the first grant.
    pub(crate) fn new(applied: Time, at: Monotonic) -> Self {
        let at_us = applied.0.saturating_mul(1000);
        Self {
            at_us,
            anchored: at,
            rate: RATE_EVEN,
            corrected: at,
            floor: applied,
            compared: None,
            lost_us: 0,
            is_stepped: false,
        }
    }

    /// Cluster time at the monotonic reading `at`.
    pub(crate) fn now(&self, at: Monotonic) -> Time {
        Time(self.now_us(at) / 1000).max(self.floor)
    }

    /// Raises the lower bound to an applied entry's time (T1).
    pub(crate) fn applied(&mut self, time: Time) {
        self.floor = self.floor.max(time);
    }

    /// Whether a comparison is needed before the next grant: there has been none, the last is a second old, or the
    /// leader's wall clock has since moved by more than a second relative to cluster time.
    ///
    /// The last case detects system sleep, which the monotonic clock doesn't count. A wall clock with a constant error
    /// doesn't trigger it.
    pub(crate) fn wants_comparison(&self, at: Monotonic, own_wall: Time) -> bool {
        let is_old =
            |compared: Compared| at.saturating_sub(compared.at) >= Duration::from_millis(limits::TIME_COMPARE_MS);
        self.compared.is_none_or(is_old) || self.is_left_behind(at, own_wall)
    }

    /// The current rate, in thousandths of the monotonic clock's.
    pub(crate) fn rate(&self, at: Monotonic) -> u64 {
        if at < self.corrected { self.rate } else { RATE_EVEN }
    }

    /// Whether there was no comparison yet.
    pub(crate) fn is_fresh(&self) -> bool {
        self.compared.is_none()
    }

    /// Whether there has been no comparison yet, or the leader's wall clock has since moved by over a second relative
    /// to cluster time.
    pub(crate) fn is_left_behind(&self, at: Monotonic, own_wall: Time) -> bool {
        let Some(compared) = self.compared else { return true };
        own_wall.since_ms(self.now(at)).abs_diff(compared.own_ahead_ms) > limits::TIME_JUMP_MS
    }

    /// Compares with the quorum time and the reference time, and chooses how time runs on.
    pub(crate) fn compare(&mut self, at: Monotonic, own_wall: Time, quorum: Time, reference: Time) -> Comparison {
        let now = self.now(at);
        let elapsed_us = u64::try_from(at.saturating_sub(self.anchored).as_micros()).unwrap_or(u64::MAX);
        self.lost_us = self.lost_us.saturating_add(elapsed_us).saturating_sub(self.now_us(at) - self.at_us);
        self.at_us = self.now_us(at).max(now.0.saturating_mul(1000));
        self.anchored = at;

        let is_near = |a: Time, b: Time| a.0.abs_diff(b.0) <= DRIFT_MS_MAX;
        let target = if is_near(now, quorum) { quorum } else { reference.clamp(now.min(quorum), now.max(quorum)) };
        // Without a quorum of clock readings there is no step to report or to follow.
        let is_stepped = !is_near(target, quorum) && quorum != Time::default();
        let was_stepped = std::mem::replace(&mut self.is_stepped, is_stepped);
        let mut comparison = if is_stepped && !was_stepped { Comparison::StepIgnored } else { Comparison::Runs };

        let jump_ms = target.since_ms(now).saturating_sub(self.lost_us / 1000);
        let (rate, for_ms) = if jump_ms > if self.is_fresh() { 0 } else { DRIFT_MS_MAX } {
            self.at_us = now.plus_ms(jump_ms).0.saturating_mul(1000);
            // The next comparison reports a step that remains.
            (comparison, self.is_stepped) = (Comparison::Jumped { by_ms: jump_ms }, was_stepped);
            (RATE_EVEN, 0)
        } else if is_stepped && is_near(now, target) {
            let rate = if quorum > now { RATE_EVEN + RATE_STEP_CORRECTION } else { RATE_EVEN - RATE_STEP_CORRECTION };
            (rate, STEP_CORRECTION_MS)
        } else if now > target {
            // At half rate, the gap to the target shrinks by half a ms per ms.
            (RATE_SLOW, now.since_ms(target).saturating_mul(2))
        } else {
            (RATE_FAST, target.since_ms(now).saturating_mul(RATE_EVEN / (RATE_FAST - RATE_EVEN)))
        };
        self.rate = rate;
        self.corrected = at.saturating_add(Duration::from_millis(for_ms));
        self.compared = Some(Compared { at, own_ahead_ms: own_wall.since_ms(self.now(at)) });
        comparison
    }

    fn now_us(&self, at: Monotonic) -> u64 {
        let us = |span: Duration| u64::try_from(span.as_micros()).unwrap_or(u64::MAX);
        let corrected = us(at.min(self.corrected).saturating_sub(self.anchored));
        let even = us(at.saturating_sub(self.corrected.max(self.anchored)));
        self.at_us.saturating_add(corrected.saturating_mul(self.rate) / RATE_EVEN).saturating_add(even)
    }
}

/// The highest time that a majority of the wall clocks has reached in every voter set (there are two during joint
/// consensus). A member without a reading counts as time 0.
pub(crate) fn quorum_time(voter_sets: &[Vec<Option<Time>>]) -> Time {
    let reached = |clocks: &Vec<Option<Time>>| {
        let mut times: Vec<Time> = clocks.iter().map(|clock| clock.unwrap_or_default()).collect();
        times.sort_unstable_by(|a, b| b.cmp(a));
        times.get(clocks.len() / 2).copied().unwrap_or_default()
    };
    voter_sets.iter().map(reached).min().unwrap_or_default()
}

#[cfg(test)]
mod tests;

//! Decides when a stop needs an operator's confirmation.
//!
//! Only the wall clocks say how long a cluster was stopped. If they are ahead, following them forgets keys for good. So the
//! time that is taken from them alone is counted, and has a limit that depends on the shortest evidence window.

use std::fmt;

use semel_core::id::Time;

const MINUTE_MS: u64 = 60_000;
const HOUR_MS: u64 = 60 * MINUTE_MS;
const DAY_MS: u64 = 24 * HOUR_MS;

/// The limit is this fraction of the shortest window, and running time pays the same fraction back. So a key loses less
/// than a fifth of its window, however often the cluster restarts.
const WINDOW_DIVISOR: u64 = 10;
/// The lowest limit, which leaves time for a reboot, ms.
const LIMIT_MS_MIN: u64 = 5 * MINUTE_MS;
/// The highest limit, which is that of the default window, ms.
const LIMIT_MS_MAX: u64 = 3 * DAY_MS;
/// A shorter stop is counted but never questioned, so that an election or a quick restart doesn't need an operator, ms.
const STOP_MS_MIN: u64 = MINUTE_MS;
/// How far a confirmed time may be from the clocks, ms.
const CONFIRMED_MS_MAX: u64 = 15 * MINUTE_MS;

/// Cluster time as far as a node knows it without a wall clock.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Measured {
    /// The last cluster time that the node knew, plus its running time since.
    pub time: Time,
    /// How much of that time only wall clocks have shown, and is neither confirmed nor paid back, ms.
    pub skipped_ms: u64,
}

impl Measured {
    /// A time that is not in question.
    pub(crate) fn at(time: Time) -> Self {
        Self { time, skipped_ms: 0 }
    }

    /// After so much running time.
    pub(crate) fn after(self, ms: u64) -> Self {
        Self { time: self.time.plus_ms(ms), skipped_ms: self.skipped_ms.saturating_sub(ms / WINDOW_DIVISOR) }
    }

    /// After cluster time has moved from `now` to `shown`, unless that needs a confirmation. `window_s` gives the shortest
    /// evidence window, and is called only after a stop.
    pub(crate) fn follow(self, now: Time, shown: Time, window_s: impl FnOnce() -> u32) -> Result<Self, Unconfirmed> {
        let skipped_ms = self.skipped_ms.saturating_add(shown.since_ms(self.time));
        let limit_ms = || (u64::from(window_s()) * 1000 / WINDOW_DIVISOR).clamp(LIMIT_MS_MIN, LIMIT_MS_MAX);
        let is_stop = shown.since_ms(self.time.max(now)) > STOP_MS_MIN;
        if is_stop && skipped_ms > limit_ms() && !semel_core::planted!(LongStopTrusted) {
            return Err(Unconfirmed { shown, skipped_ms });
        }
        Ok(Self { time: shown, skipped_ms })
    }
}

/// A time that the clocks show, and that cluster time does not follow yet.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Unconfirmed {
    pub(crate) shown: Time,
    pub(crate) skipped_ms: u64,
}

impl Unconfirmed {
    /// The time to confirm. It has whole minutes, so that a message doesn't change with every request.
    pub(crate) fn time_text(self) -> String {
        Time(self.shown.0 - self.shown.0 % MINUTE_MS).text().replace(".000Z", "Z")
    }
}

impl fmt::Display for Unconfirmed {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (unit_ms, unit) = match self.skipped_ms {
            ms if ms >= 2 * DAY_MS => (DAY_MS, "days"),
            ms if ms >= 2 * HOUR_MS => (HOUR_MS, "hours"),
            _ => (MINUTE_MS, "minutes"),
        };
        let (time, count) = (self.time_text(), self.skipped_ms.saturating_add(unit_ms / 2) / unit_ms);
        write!(
            f,
            "the time needs confirmation: the clocks show {time}, as if the cluster had been stopped for {count} {unit}. \
             If they are wrong, correct them, or keys would be forgotten early"
        )
    }
}

/// Whether an operator who states the time `stated` confirms clocks that show `shown`.
pub(crate) fn confirms(stated: Time, shown: Time) -> bool {
    stated.0.abs_diff(shown.0) <= CONFIRMED_MS_MAX
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const START: Time = Time(1_800_000_000_000);
    const DAY_S: u32 = 86_400;

    fn asks(measured: Measured, stop_ms: u64, window_s: u32) -> bool {
        measured.follow(measured.time, measured.time.plus_ms(stop_ms), || window_s).is_err()
    }

    #[test]
    fn the_limit_is_a_tenth_of_the_shortest_window_within_its_bounds() {
        let limits = [(30 * DAY_S, 3 * DAY_MS), (u32::MAX, 3 * DAY_MS), (36_000, HOUR_MS), (60, 5 * MINUTE_MS)];
        for (window_s, limit_ms) in limits {
            assert!(!asks(Measured::at(START), limit_ms, window_s), "{window_s}");
            assert!(asks(Measured::at(START), limit_ms + 1, window_s), "{window_s}");
        }
    }

    #[test]
    fn stops_add_up_and_running_time_pays_them_back() {
        let once = Measured::at(START).follow(START, START.plus_ms(2 * DAY_MS), || 30 * DAY_S).unwrap();
        assert!(asks(once, 2 * DAY_MS, 30 * DAY_S));
        assert!(asks(once.after(10 * DAY_MS - 10), 2 * DAY_MS, 30 * DAY_S));
        assert!(!asks(once.after(10 * DAY_MS), 2 * DAY_MS, 30 * DAY_S));
    }

    #[test]
    fn an_election_never_asks_and_neither_does_idle_time() {
        let indebted = Measured { time: START, skipped_ms: 2 * DAY_MS };
        assert!(!asks(indebted, MINUTE_MS, 60) && asks(indebted, MINUTE_MS + 1, 60));
        let idle = Measured::at(START).after(365 * DAY_MS);
        assert_eq!(idle.follow(START, idle.time, || 60), Ok(idle));
    }

    #[test]
    fn a_stop_counts_even_if_only_the_log_has_it() {
        let (applied, shown) = (START.plus_ms(2 * DAY_MS), START.plus_ms(4 * DAY_MS));
        let unconfirmed = Measured::at(START).follow(applied, shown, || 30 * DAY_S).unwrap_err();
        assert!(
            unconfirmed.to_string().contains("2027-01-19T08:00:00Z, as if the cluster had been stopped for 4 days")
        );
    }

    proptest! {
        #[test]
        fn no_series_of_wrong_starts_takes_a_fifth_of_a_window(
            window_s in 3000..60 * DAY_S,
            starts in proptest::collection::vec((0.0..0.2, 0.0..0.15), 1..200),
        ) {
            let window_ms = u64::from(window_s) * 1000;
            let (mut measured, mut real_ms) = (Measured::at(START), 0);
            for (running, ahead) in starts {
                let part = |share: f64| (window_ms as f64 * share) as u64;
                let shown = measured.time.plus_ms(part(ahead).max(STOP_MS_MIN + 1));
                // A start that is refused ends with a corrected clock.
                measured = measured.follow(measured.time, shown, || window_s).unwrap_or(measured);
                let running_ms = part(running).min(START.plus_ms(window_ms).since_ms(measured.time));
                (measured, real_ms) = (measured.after(running_ms), real_ms + running_ms);
                if measured.time >= START.plus_ms(window_ms) {
                    prop_assert!(real_ms >= window_ms / 5 * 4, "forgotten after {real_ms} of {window_ms} ms");
                    break;
                }
            }
        }
    }
}

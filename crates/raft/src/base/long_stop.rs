//! Long-stop guard: decides when the downtime of a whole cluster (a *stop*) needs an operator's confirmation.
//!
//! Only the wall clocks can tell how long a cluster was stopped. If they are wrong, no key runs again, because a stop
//! doesn't count toward the deadlines that allow that (R94). But cluster time never goes back, and results are deleted
//! by it. So a cluster that starts with its clocks a year ahead must not follow them without confirmation.

use std::fmt;

use semel_core::{id::Time, planted};

const MINUTE_MS: u64 = 60_000;
const DAY_MS: u64 = 24 * 60 * MINUTE_MS;

/// The longest stop that needs no confirmation, which covers a weekend, ms.
const STOP_MS_MAX: u64 = 3 * DAY_MS;
/// How far a confirmed time may be from the clocks, ms.
const CONFIRMED_MS_MAX: u64 = 15 * MINUTE_MS;

/// Returns the length of the stop in ms, if cluster time moves from the `measured` time to the time `shown` by the wall
/// clocks.
///
/// # Errors
/// If the stop is long enough to need a confirmation.
pub(crate) fn check(measured: Time, shown: Time) -> Result<u64, Unconfirmed> {
    let stop_ms = shown.since_ms(measured);
    let limit_ms = if planted!(NightAsks) { DAY_MS / 24 } else { STOP_MS_MAX };
    if stop_ms > limit_ms && !planted!(LongStopTrusted) { Err(Unconfirmed { shown, stop_ms }) } else { Ok(stop_ms) }
}

/// A time that the clocks show, and that cluster time does not follow yet.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Unconfirmed {
    pub(crate) shown: Time,
    stop_ms: u64,
}

impl Unconfirmed {
    /// The time to confirm. It has whole minutes, so that a message doesn't change with every request.
    pub(crate) fn time_text(self) -> String {
        Time(self.shown.0 - self.shown.0 % MINUTE_MS).text().replace(".000Z", "Z")
    }
}

impl fmt::Display for Unconfirmed {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (time, days) = (self.time_text(), self.stop_ms.saturating_add(DAY_MS / 2) / DAY_MS);
        write!(
            f,
            "the time needs confirmation: the clocks show {time}, as if the cluster had been stopped for {days} days. \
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
    use super::*;

    const START: Time = Time(1_800_000_000_000);

    #[test]
    fn only_a_stop_of_over_three_days_needs_confirmation() {
        assert_eq!(check(START.plus_ms(1), START), Ok(0));
        assert_eq!(check(START, START.plus_ms(3 * DAY_MS)), Ok(3 * DAY_MS));
        assert!(check(START, START.plus_ms(3 * DAY_MS + 1)).is_err());
        let unconfirmed = check(START, START.plus_ms(4 * DAY_MS)).unwrap_err();
        assert!(
            unconfirmed.to_string().contains("2027-01-19T08:00:00Z, as if the cluster had been stopped for 4 days")
        );
    }
}

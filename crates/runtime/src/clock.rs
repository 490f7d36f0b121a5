//! Injectable wall and monotonic clocks. Code that needs the time is given a [`Clock`], so that a test or the
//! simulation can set it, stop it or make it jump.

use std::{
    sync::Mutex,
    time::{Duration, SystemTime, UNIX_EPOCH},
};

use semel_core::id::Time;

/// A monotonic clock reading: the time since an arbitrary origin. Only differences between readings are meaningful.
pub type Monotonic = Duration;

/// A source of time.
pub trait Clock: Send + Sync + 'static {
    /// The monotonic time, which never goes backwards.
    fn monotonic(&self) -> Monotonic;

    /// This node's wall-clock time, which may jump in either direction.
    fn wall(&self) -> Time;

    /// Time since boot, if known. Unlike the monotonic clock it includes system sleep, and unlike the wall clock it
    /// cannot be set, so it tells a sleep from a clock step.
    fn uptime(&self) -> Option<Duration> {
        None
    }
}

/// The clocks of the operating system.
#[derive(Debug)]
pub struct SystemClock {
    // Tokio's `Instant` reads the same clock as the standard library's, but also follows a paused runtime.
    origin: tokio::time::Instant,
}

impl Default for SystemClock {
    fn default() -> Self {
        Self { origin: tokio::time::Instant::now() }
    }
}

impl Clock for SystemClock {
    fn monotonic(&self) -> Monotonic {
        self.origin.elapsed()
    }

    fn wall(&self) -> Time {
        // A time before 1970 becomes 1970. Both are wrong, and cluster time follows neither.
        let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
        Time(u64::try_from(since.as_millis()).unwrap_or(u64::MAX))
    }

    fn uptime(&self) -> Option<Duration> {
        let text = std::fs::read_to_string("/proc/uptime").ok()?;
        Duration::try_from_secs_f64(text.split(' ').next()?.parse().ok()?).ok()
    }
}

/// A fake clock for tests, which moves only when told to.
#[derive(Debug)]
pub struct ManualClock {
    reading: Mutex<(Monotonic, Time)>,
}

impl ManualClock {
    /// Creates a clock at this wall-clock time.
    pub fn at(wall: Time) -> Self {
        Self { reading: Mutex::new((Monotonic::ZERO, wall)) }
    }

    /// Advances both the monotonic and the wall clock.
    pub fn advance(&self, by: Duration) {
        let mut reading = self.lock();
        reading.0 += by;
        reading.1 = reading.1.plus_ms(u64::try_from(by.as_millis()).unwrap_or(u64::MAX));
    }

    /// Sets only the wall clock, forwards or backwards.
    pub fn set_wall(&self, wall: Time) {
        self.lock().1 = wall;
    }

    fn lock(&self) -> std::sync::MutexGuard<'_, (Monotonic, Time)> {
        self.reading.lock().expect("nothing panics while holding the clock's lock")
    }
}

impl Clock for ManualClock {
    fn monotonic(&self) -> Monotonic {
        self.lock().0
    }

    fn wall(&self) -> Time {
        self.lock().1
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_system_clock_is_plausible_and_monotonic() {
        let clock = SystemClock::default();
        assert!(clock.wall() > Time(1_700_000_000_000));
        let first = clock.monotonic();
        assert!(clock.monotonic() >= first);
    }

    #[test]
    fn a_manual_clock_moves_when_told() {
        let clock = ManualClock::at(Time(5_000));
        clock.advance(Duration::from_millis(250));
        assert_eq!((clock.monotonic(), clock.wall()), (Duration::from_millis(250), Time(5_250)));
        clock.set_wall(Time(1));
        assert_eq!((clock.monotonic(), clock.wall()), (Duration::from_millis(250), Time(1)));
    }
}

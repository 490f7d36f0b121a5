//! Long work (merges, snapshots, backups) shares processors and disk with calls. It offers its processor as it goes; and where it has
//! time it is spread out, so that calls meet a little of it for long instead of all of it at once (on such stalls: Luo and Carey, "On
//! Performance Stability in LSM-based Storage Systems", 2019).
//!
//! What is known here is the whole process's, as processors and disk are.

use std::{
    cell::Cell,
    sync::atomic::{AtomicU64, Ordering},
    thread,
    time::{Duration, Instant},
};

use semel_core::limits;

use super::SIMULATED;

/// Bytes that logs and overlays have taken in.
static TAKEN_IN: AtomicU64 = AtomicU64::new(0);

thread_local! {
    /// Bytes since the last look at the clock.
    static DONE: Cell<usize> = const { Cell::new(0) };
    /// When the processor is offered next.
    static NEXT: Cell<Option<Instant>> = const { Cell::new(None) };
    static THROTTLE: Cell<Option<Throttle>> = const { Cell::new(None) };
}

/// Work that no call waits for. Its figures may be rough: only its pace hangs on them.
#[derive(Clone, Copy, Debug)]
pub struct BackgroundJob {
    /// Bytes that it writes.
    pub bytes: u64,
    /// How often it tells [`give_way`] of each.
    pub passes: u64,
    /// It is to be done by the time that logs and overlays have taken in so many bytes more.
    pub within: u64,
}

impl BackgroundJob {
    /// Does the work on a disk with so many bytes `free`. It rests in [`give_way`] while somebody writes, unless it is behind, or
    /// the disk could fill meanwhile. So it must hold nothing that a call waits for.
    pub fn run_throttled<T>(self, free: u64, work: impl FnOnce() -> T) -> T {
        /// Also behind a panic the thread goes on to other work.
        struct Ends;
        impl Drop for Ends {
            fn drop(&mut self) {
                THROTTLE.set(None);
            }
        }
        let _ends = Ends;
        let has_room = free / limits::LEISURE_ROOM >= self.bytes.saturating_add(self.within);
        let has_time = has_room && SIMULATED.get().is_none();
        THROTTLE.set(has_time.then(|| Throttle::begin(self, TAKEN_IN.load(Ordering::Relaxed), Instant::now())));
        work()
    }
}

/// Bytes that the work at leisure on this thread has got through, in all its passes.
#[cfg(any(test, feature = "test-util"))]
pub fn throttled_bytes_done() -> Option<u64> {
    THROTTLE.get().map(|throttle| throttle.done)
}

/// How far such work is.
#[derive(Clone, Copy)]
struct Throttle {
    work: BackgroundJob,
    done: u64,
    /// What had been taken in when it began, and at the end of its last stretch.
    first: u64,
    last: u64,
    works_since: Instant,
}

impl Throttle {
    fn begin(work: BackgroundJob, taken_in: u64, now: Instant) -> Self {
        Self { work, done: 0, first: taken_in, last: taken_in, works_since: now }
    }

    /// So many bytes more are done: for how long it rests now.
    fn rest(&mut self, bytes: u64, taken_in: u64, now: Instant) -> Duration {
        self.done += bytes;
        let worked = now - self.works_since;
        if worked < limits::LEISURE_STRETCH {
            return Duration::ZERO;
        }
        self.works_since = now;
        let is_anybody_writing = std::mem::replace(&mut self.last, taken_in) != taken_in;
        let BackgroundJob { bytes, passes, within } = self.work;
        let share_done = (self.done as f64 / (bytes as f64 * passes as f64)).min(1.0);
        let is_ahead = share_done * within as f64 > (taken_in - self.first) as f64;
        match is_anybody_writing && is_ahead {
            true => (worked * limits::LEISURE_RESTS).min(limits::LEISURE_REST_MAX),
            false => Duration::ZERO,
        }
    }
}

/// A log or an overlay has taken in so many bytes more.
pub fn taken_in(bytes: usize) {
    TAKEN_IN.fetch_add(bytes as u64, Ordering::Relaxed);
}

/// Long work has got through so many bytes more: now and then it offers its processor to other threads. One that is woken for a
/// call would else wait for the end of this one's time slice, for milliseconds, even where another processor is idle.
///
/// It goes on for at least as long as it had to wait, so that on a busy machine it keeps half of its speed. Only
/// [at leisure](BackgroundJob::run_throttled) it rests besides.
pub fn give_way(bytes: usize) {
    DONE.set(DONE.get() + bytes);
    if DONE.get() < limits::GIVE_WAY_BYTES {
        return;
    }
    let (done, now) = (DONE.take() as u64, Instant::now());
    if let Some(mut throttle) = THROTTLE.get() {
        let rest = throttle.rest(done, TAKEN_IN.load(Ordering::Relaxed), now);
        if !rest.is_zero() {
            thread::sleep(rest);
            return THROTTLE.set(Some(Throttle { works_since: Instant::now(), ..throttle }));
        }
        THROTTLE.set(Some(throttle));
    }
    if NEXT.get() <= Some(now) {
        thread::yield_now();
        let waited = now.elapsed();
        NEXT.set(Some(now + waited + waited.max(limits::GIVE_WAY_AFTER)));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const STRETCH: Duration = limits::LEISURE_STRETCH;
    const WORK: BackgroundJob = BackgroundJob { bytes: 10_000_000, passes: 2, within: 5_000_000 };
    /// Of [`WORK`] in a stretch, and the stretches of all of it.
    const PIECE: u64 = 10_000;
    const STRETCHES: u32 = 2000;

    /// Does `work` beside so many bytes taken in for each stretch of time: how long it took, and what was taken in meanwhile.
    fn beside(work: BackgroundJob, per_stretch: f64) -> (Duration, u64) {
        let began = Instant::now();
        let (mut throttle, mut took) = (Throttle::begin(work, 77, began), Duration::ZERO);
        let taken_in = |took: Duration| (took.div_duration_f64(STRETCH) * per_stretch) as u64;
        for _ in 0..STRETCHES {
            took += STRETCH;
            took += throttle.rest(PIECE, 77 + taken_in(took), began + took);
            throttle.works_since = began + took;
        }
        (took, taken_in(took))
    }

    #[test]
    fn it_rests_only_while_somebody_writes() {
        assert_eq!(beside(WORK, 0.0).0, STRETCH * STRETCHES);
        assert_eq!(beside(WORK, 10.0).0, STRETCH * STRETCHES * (1 + limits::LEISURE_RESTS));
    }

    #[test]
    fn it_is_spread_over_the_time_that_it_has_and_no_longer() {
        let flat_out = WORK.within as f64 / f64::from(STRETCHES);
        for load in [0.3, 0.5, 0.9] {
            let taken_in = beside(WORK, load * flat_out).1;
            assert!(taken_in.abs_diff(WORK.within) < WORK.within / 100, "{taken_in} at {load}");
        }
        assert_eq!(beside(WORK, 1.1 * flat_out).0, STRETCH * STRETCHES, "behind from the first");
    }

    #[test]
    fn work_that_was_thought_smaller_hurries_once_its_time_is_up() {
        for bytes in [0, 1000] {
            let taken_in = beside(BackgroundJob { bytes, ..WORK }, 2000.0).1;
            assert!(taken_in < WORK.within + 2000 * u64::from(STRETCHES), "{taken_in}");
        }
    }

    #[test]
    fn a_disk_that_hung_is_not_waited_for_again() {
        let began = Instant::now();
        let rest = Throttle::begin(WORK, 0, began).rest(PIECE, 1, began + Duration::from_secs(60));
        assert_eq!(rest, limits::LEISURE_REST_MAX);
    }

    #[test]
    fn there_is_no_leisure_on_a_disk_that_could_fill_nor_behind_the_work() {
        let enough = limits::LEISURE_ROOM * (WORK.bytes + WORK.within);
        assert!(WORK.run_throttled(enough, || THROTTLE.get().is_some()));
        assert!(WORK.run_throttled(enough - 1, || THROTTLE.get().is_none()));
        assert!(std::panic::catch_unwind(|| WORK.run_throttled(enough, || panic!("on purpose"))).is_err());
        assert!(THROTTLE.get().is_none());
    }

    #[test]
    fn giving_way_at_leisure_sleeps() {
        let rested = BackgroundJob { bytes: 1, passes: 1, within: 1 << 60 }.run_throttled(u64::MAX, || {
            let worked = limits::LEISURE_REST_MAX;
            THROTTLE.set(
                THROTTLE.get().map(|throttle| Throttle { works_since: throttle.works_since - worked, ..throttle }),
            );
            taken_in(1);
            let began = Instant::now();
            give_way(limits::GIVE_WAY_BYTES);
            began.elapsed()
        });
        assert!(rested >= limits::LEISURE_REST_MAX);
    }
}

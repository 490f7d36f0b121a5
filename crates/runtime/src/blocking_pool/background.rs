//! Throttling of background jobs (store merges, snapshots and backups), which compete with requests for CPU and disk.
//!
//! A job yields the CPU regularly. If it is ahead of schedule it also sleeps, so that requests see a small slowdown for
//! longer instead of a stall. On such stalls, see Luo and Carey, "On Performance Stability in LSM-based Storage
//! Systems", 2019.
//!
//! The state here is process-wide, because the CPUs and the disk are shared too.

use std::{
    cell::Cell,
    sync::atomic::{AtomicU64, Ordering},
    thread,
    time::{Duration, Instant},
};

use semel_core::limits;

use super::SIMULATED;

/// Total bytes written to write-ahead logs and store overlays. It measures foreground load, and serves as the clock for
/// jobs' deadlines.
static TAKEN_IN: AtomicU64 = AtomicU64::new(0);

thread_local! {
    /// Bytes processed since this thread last read the clock.
    static DONE: Cell<usize> = const { Cell::new(0) };
    /// When this thread next yields the CPU.
    static NEXT: Cell<Option<Instant>> = const { Cell::new(None) };
    static THROTTLE: Cell<Option<Throttle>> = const { Cell::new(None) };
}

/// A job that no request waits for. The figures may be estimates, because they affect only its pace.
#[derive(Clone, Copy, Debug)]
pub struct BackgroundJob {
    /// The number of bytes that the job writes.
    pub bytes: u64,
    /// How many times the job reports each byte to [`give_way`].
    pub passes: u64,
    /// The deadline: the job should finish before this many more bytes of foreground writes have arrived.
    pub within: u64,
}

impl BackgroundJob {
    /// Runs `work` with throttling, on a disk that has `free` bytes left. It sleeps in [`give_way`] while there are
    /// foreground writes, unless it is behind schedule or the disk could fill up meanwhile. So `work` must not hold a
    /// lock that a request needs.
    pub fn run_throttled<T>(self, free: u64, work: impl FnOnce() -> T) -> T {
        /// Clears the throttle even after a panic, because the thread is reused.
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

/// The bytes that this thread's throttled job has processed, over all its passes.
#[cfg(any(test, feature = "test-util"))]
pub fn throttled_bytes_done() -> Option<u64> {
    THROTTLE.get().map(|throttle| throttle.done)
}

/// The progress of a throttled job.
#[derive(Clone, Copy)]
struct Throttle {
    work: BackgroundJob,
    done: u64,
    /// `TAKEN_IN` when the job began, and at the end of its last stretch of work.
    first: u64,
    last: u64,
    works_since: Instant,
}

impl Throttle {
    fn begin(work: BackgroundJob, taken_in: u64, now: Instant) -> Self {
        Self { work, done: 0, first: taken_in, last: taken_in, works_since: now }
    }

    /// Records `bytes` of progress, and returns how long to sleep.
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

/// Records `bytes` of foreground writes to a write-ahead log or store overlay.
pub fn taken_in(bytes: usize) {
    TAKEN_IN.fetch_add(bytes as u64, Ordering::Relaxed);
}

/// Reports `bytes` of progress by a background job, and occasionally yields the CPU. Otherwise a thread that is woken
/// for a request can wait milliseconds for this thread's time slice to end, even if another CPU is idle.
///
/// After yielding, the job runs for at least as long as it waited, so it keeps half its speed on a busy machine. Only a
/// [throttled](BackgroundJob::run_throttled) job also sleeps.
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
    /// The bytes of [`WORK`] done in one stretch, and the number of stretches that it takes.
    const PIECE: u64 = 10_000;
    const STRETCHES: u32 = 2000;

    /// Simulates `work` with `per_stretch` bytes of foreground writes in each stretch of time. Returns how long it
    /// took, and the foreground bytes written meanwhile.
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
    fn a_job_sleeps_only_during_foreground_writes() {
        assert_eq!(beside(WORK, 0.0).0, STRETCH * STRETCHES);
        assert_eq!(beside(WORK, 10.0).0, STRETCH * STRETCHES * (1 + limits::LEISURE_RESTS));
    }

    #[test]
    fn a_job_is_spread_out_until_its_deadline() {
        let flat_out = WORK.within as f64 / f64::from(STRETCHES);
        for load in [0.3, 0.5, 0.9] {
            let taken_in = beside(WORK, load * flat_out).1;
            assert!(taken_in.abs_diff(WORK.within) < WORK.within / 100, "{taken_in} at {load}");
        }
        assert_eq!(
            beside(WORK, 1.1 * flat_out).0,
            STRETCH * STRETCHES,
            "a job that starts behind schedule never sleeps"
        );
    }

    #[test]
    fn an_underestimated_job_stops_sleeping_at_its_deadline() {
        for bytes in [0, 1000] {
            let taken_in = beside(BackgroundJob { bytes, ..WORK }, 2000.0).1;
            assert!(taken_in < WORK.within + 2000 * u64::from(STRETCHES), "{taken_in}");
        }
    }

    #[test]
    fn the_sleep_after_a_disk_stall_is_capped() {
        let began = Instant::now();
        let rest = Throttle::begin(WORK, 0, began).rest(PIECE, 1, began + Duration::from_secs(60));
        assert_eq!(rest, limits::LEISURE_REST_MAX);
    }

    #[test]
    fn throttling_is_off_on_a_nearly_full_disk_and_after_the_job_ends() {
        let enough = limits::LEISURE_ROOM * (WORK.bytes + WORK.within);
        assert!(WORK.run_throttled(enough, || THROTTLE.get().is_some()));
        assert!(WORK.run_throttled(enough - 1, || THROTTLE.get().is_none()));
        assert!(std::panic::catch_unwind(|| WORK.run_throttled(enough, || panic!("on purpose"))).is_err());
        assert!(THROTTLE.get().is_none());
    }

    #[test]
    fn give_way_sleeps_in_a_throttled_job() {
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

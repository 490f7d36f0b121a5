//! What the log costs over the disk: appends of 300 B entries by 1, 16 and 256 waiters, against two loops on a file full of zeros.
//!
//! Each waiter appends again as soon as it's told, so a batch is what arrived while the one before was synced. The **raw** loop is
//! the least that a group commit can be, with the same waiters: a thread that takes what waits, checksums, writes, syncs and
//! tells. The **bare** loop is the disk alone, without waiters: it writes and syncs batches of the sizes that the log had.
//! Runs take turns: the disk's moods hit all. The log is measured once it uses its segments again, as that of a node does that
//! has run for a while; until then it fills new ones with zeros beside the appends.
//!
//! `cargo bench --bench wal_append -- [DIR [SECONDS]]`; the default directory is the system's temporary one, which must
//! not be in memory.

use std::{
    path::{Path, PathBuf},
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
        mpsc,
    },
    time::{Duration, Instant},
};

use bytes::Bytes;
use hdrhistogram::Histogram;
use semel::id::{ClusterId, DiskId, LineageId};
use semel_storage::{
    disk::{Call, Disk, DiskError, File, Lock, Mode, OsDisk},
    wal::{Identity, Options, Purged, Wal, WalEntry},
};

/// As the `semel` binary has it.
#[global_allocator]
static ALLOCATOR: semel::allocator::Allocator = semel::allocator::Allocator;

const ENTRY_BYTES: usize = 300;
/// A frame of such an entry: 40 bytes before it, padded to 8.
const FRAME_BYTES: u64 = 344;
const ROUNDS: usize = 5;
const SEGMENT_BYTES: u64 = 64 << 20;
/// Of the loops' file: as much as the segments that the log goes round in.
const ZEROS_BYTES: u64 = 3 * SEGMENT_BYTES;

struct Outcome {
    appends_per_s: f64,
    latency: Histogram<u64>,
    /// Bytes of each write that a sync followed.
    batches: Vec<u64>,
}

fn main() {
    let mut args = std::env::args().skip(1).filter(|arg| !arg.starts_with("--"));
    let dir =
        args.next().map_or_else(std::env::temp_dir, PathBuf::from).join(format!("semel-wal-{}", std::process::id()));
    let seconds = args.next().and_then(|text| text.parse().ok()).unwrap_or(2.0);
    let time = Duration::from_secs_f64(seconds);
    println!("{ROUNDS} rounds of {seconds} s each, entries of {ENTRY_BYTES} B, in {}", dir.display());
    println!("waiters  log/s (p50/p99 us)    raw/s                 bare/s                log : raw  log : bare  batch");
    for waiters in [1, 16, 256] {
        compare(&dir, waiters, time);
    }
    std::fs::remove_dir_all(&dir).expect("the bench removes what it made");
}

fn compare(dir: &Path, waiters: usize, time: Duration) {
    let run = dir.join(waiters.to_string());
    let mut wal = Log::create(&run.join("log"));
    let file = OsDisk.open(&run.join("zeros"), Mode::CreateNew).expect("a fresh file");
    file.zero_fill(0, ZEROS_BYTES).and_then(|()| file.sync_data()).expect("there is room");
    let (mut log, mut raw, mut bare) = (Vec::new(), Vec::new(), Vec::new());
    for round in 0..ROUNDS {
        log.push(wal.run(waiters, time));
        raw.push(run_raw(&*file, waiters, time));
        bare.push(run_bare(&*file, &log[round].batches, time));
    }
    wal.wal.close();
    let ratio = |others: &[Outcome]| {
        median(
            &mut log.iter().zip(others).map(|(log, other)| log.appends_per_s / other.appends_per_s).collect::<Vec<_>>(),
        )
    };
    let batches: usize = log.iter().map(|outcome| outcome.batches.len()).sum();
    let bytes: u64 = log.iter().flat_map(|outcome| &outcome.batches).sum();
    println!(
        "{waiters:>7}  {:<20}  {:<20}  {:<20}  {:>9.2}  {:>10.2}  {:>5.1}",
        describe(&log),
        describe(&raw),
        describe(&bare),
        ratio(&raw),
        ratio(&bare),
        bytes as f64 / FRAME_BYTES as f64 / batches as f64,
    );
}

fn median(of: &mut [f64]) -> f64 {
    of.sort_unstable_by(f64::total_cmp);
    of[of.len() / 2]
}

fn describe(outcomes: &[Outcome]) -> String {
    let mut rates: Vec<f64> = outcomes.iter().map(|outcome| outcome.appends_per_s).collect();
    let mut all = histogram();
    for outcome in outcomes {
        all.add(&outcome.latency).expect("histograms of one shape");
    }
    format!("{:.0} ({}/{})", median(&mut rates), all.value_at_quantile(0.5), all.value_at_quantile(0.99))
}

fn histogram() -> Histogram<u64> {
    Histogram::new_with_bounds(1, 60_000_000, 3).expect("bounds that make sense")
}

fn identity() -> Identity {
    Identity { lineage_id: LineageId([1; 16]), cluster_id: ClusterId([1; 16]), node_id: 1, disk_id: DiskId([1; 16]) }
}

/// Tells a waiter that its entry is durable.
type Tell = Box<dyn FnOnce() + Send>;

/// So many waiters append, each again as soon as it's told.
fn wait_in_turn(waiters: usize, time: Duration, mut append: impl FnMut(Tell)) -> Outcome {
    let (tell, told) = mpsc::sync_channel::<Instant>(waiters);
    let mut ask = || {
        let (tell, asked) = (tell.clone(), Instant::now());
        append(Box::new(move || tell.send(asked).expect("the bench waits for everyone")));
    };
    let (began, mut latency) = (Instant::now(), histogram());
    (0..waiters).for_each(|_| ask());
    while began.elapsed() < time {
        let asked = told.recv().expect("everyone is told");
        latency.record(asked.elapsed().as_micros() as u64).expect("within a minute");
        ask();
    }
    let appends_per_s = latency.len() as f64 / began.elapsed().as_secs_f64();
    told.iter().take(waiters).for_each(drop);
    Outcome { appends_per_s, latency, batches: Vec::new() }
}

/// The log, and what it was given.
struct Log {
    wal: Wal,
    batches: Arc<Batches>,
    next: u64,
}

impl Log {
    fn create(dir: &Path) -> Self {
        let batches = Arc::new(Batches::default());
        let disk = Arc::new(Watched { batches: batches.clone() });
        let options = Options::new(SEGMENT_BYTES).expect("a size that fits");
        let wal = Wal::create(disk, dir, identity(), &options).expect("a fresh directory takes a log");
        let mut log = Self { wal, batches, next: 0 };
        while log.next * FRAME_BYTES < ZEROS_BYTES {
            log.run(1024, Duration::from_millis(100));
        }
        log
    }

    fn run(&mut self, waiters: usize, time: Duration) -> Outcome {
        let payload = Bytes::from_static(&[7; ENTRY_BYTES]);
        let outcome = wait_in_turn(waiters, time, |tell| {
            let index = self.next;
            self.next += 1;
            self.wal.append(vec![WalEntry { index, term: 1, payload: payload.clone() }], move |done| {
                done.expect("the disk works");
                tell();
            });
            // As a node does: what is old enough goes, and its segments are used again.
            if index % 100_000 == 99_999 {
                self.wal.purge(Purged { index: index - 50_000, term: 1, payload: Bytes::new() }, |_| {});
            }
        });
        Outcome { batches: std::mem::take(&mut *self.batches.bytes.lock().expect("nobody panics")), ..outcome }
    }
}

/// Writes and syncs at `at`, or at the beginning where the zeros end; answers where the next batch goes.
fn write_synced(file: &dyn File, bytes: &[u8], at: u64) -> u64 {
    let at = if at + bytes.len() as u64 > ZEROS_BYTES { 0 } else { at };
    file.write_at(bytes, at).and_then(|()| file.sync_data()).expect("the disk works");
    at + bytes.len() as u64
}

fn run_raw(file: &dyn File, waiters: usize, time: Duration) -> Outcome {
    let (queue, queued) = mpsc::sync_channel::<Tell>(waiters);
    let write = move || {
        let (mut frames, mut waiting, mut at) = (Vec::new(), Vec::new(), 0);
        while let Ok(first) = queued.recv() {
            waiting.extend(std::iter::once(first).chain(queued.try_iter()));
            frames.clear();
            for _ in &waiting {
                let frame = std::hint::black_box([7; FRAME_BYTES as usize - 4]);
                frames.extend_from_slice(&crc32fast::hash(&frame).to_le_bytes());
                frames.extend_from_slice(&frame);
            }
            at = write_synced(file, &frames, at);
            waiting.drain(..).for_each(|tell| tell());
        }
    };
    std::thread::scope(|scope| {
        scope.spawn(write);
        wait_in_turn(waiters, time, move |tell| queue.send(tell).expect("the loop runs"))
    })
}

/// Writes and syncs batches of these sizes, one behind the other.
fn run_bare(file: &dyn File, batches: &[u64], time: Duration) -> Outcome {
    let bytes = vec![7; batches.iter().copied().max().unwrap_or(FRAME_BYTES) as usize];
    let mut latency = histogram();
    let (mut at, mut done) = (0, 0.0);
    let began = Instant::now();
    for batch in batches.iter().cycle() {
        if began.elapsed() >= time {
            break;
        }
        let asked = Instant::now();
        at = write_synced(file, &bytes[..*batch as usize], at);
        latency.record(asked.elapsed().as_micros() as u64).expect("within a minute");
        done += *batch as f64 / FRAME_BYTES as f64;
    }
    Outcome { appends_per_s: done / began.elapsed().as_secs_f64(), latency, batches: Vec::new() }
}

/// What the log wrote before each sync.
#[derive(Default)]
struct Batches {
    written: AtomicU64,
    bytes: std::sync::Mutex<Vec<u64>>,
}

/// The real disk, which notes the sizes of batches.
struct Watched {
    batches: Arc<Batches>,
}

struct WatchedFile {
    batches: Arc<Batches>,
    file: Arc<dyn File>,
}

impl Disk for Watched {
    fn open(&self, path: &Path, mode: Mode) -> Result<Arc<dyn File>, DiskError> {
        let file = OsDisk.open(path, mode)?;
        Ok(Arc::new(WatchedFile { batches: self.batches.clone(), file }))
    }
    fn rename(&self, from: &Path, to: &Path) -> Result<(), DiskError> {
        OsDisk.rename(from, to)
    }
    fn remove(&self, path: &Path) -> Result<(), DiskError> {
        OsDisk.remove(path)
    }
    fn list(&self, dir: &Path) -> Result<Vec<String>, DiskError> {
        OsDisk.list(dir)
    }
    fn dirs(&self, dir: &Path) -> Result<Vec<String>, DiskError> {
        OsDisk.dirs(dir)
    }

    fn remove_dir_all(&self, dir: &Path) -> Result<(), DiskError> {
        OsDisk.remove_dir_all(dir)
    }

    fn sync_dir(&self, dir: &Path) -> Result<(), DiskError> {
        OsDisk.sync_dir(dir)
    }
    fn create_dir_all(&self, dir: &Path) -> Result<(), DiskError> {
        OsDisk.create_dir_all(dir)
    }
    fn try_lock(&self, path: &Path) -> Result<Box<dyn Lock>, DiskError> {
        OsDisk.try_lock(path)
    }

    fn free_bytes(&self, dir: &Path) -> Result<u64, DiskError> {
        OsDisk.free_bytes(dir)
    }
}

impl File for WatchedFile {
    fn path(&self) -> &Path {
        self.file.path()
    }
    fn read_at(&self, buf: &mut [u8], offset: u64) -> Result<usize, DiskError> {
        self.file.read_at(buf, offset)
    }
    fn write_at(&self, buf: &[u8], offset: u64) -> Result<(), DiskError> {
        self.batches.written.store(buf.len() as u64, Ordering::Relaxed);
        self.file.write_at(buf, offset)
    }
    fn sync_data(&self) -> Result<(), DiskError> {
        let written = self.batches.written.swap(0, Ordering::Relaxed);
        if written >= FRAME_BYTES {
            self.batches.bytes.lock().map_err(|_| self.fail())?.push(written);
        }
        self.file.sync_data()
    }
    fn set_len(&self, bytes: u64) -> Result<(), DiskError> {
        self.file.set_len(bytes)
    }
    fn zero_fill(&self, from: u64, to: u64) -> Result<(), DiskError> {
        self.file.zero_fill(from, to)
    }
    fn len(&self) -> Result<u64, DiskError> {
        self.file.len()
    }
}

impl WatchedFile {
    fn fail(&self) -> DiskError {
        DiskError::new(Call::Sync, self.path(), std::io::ErrorKind::Other.into())
    }
}

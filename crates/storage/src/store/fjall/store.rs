//! The list of runs and everything that changes it: new batches, compactions, and the deletion of replaced runs.

use std::{
    collections::BTreeSet,
    io,
    ops::Range,
    path::{Path, PathBuf},
    sync::{
        Arc, Weak,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    time::Duration,
};

use arc_swap::ArcSwap;
use lsm_tree::Cache;
use parking_lot::{Condvar, Mutex, MutexGuard};
use semel_core::limits;
use semel_runtime::blocking_pool::BackgroundJob;
use tokio::sync::oneshot;

use super::{
    NAME, manifest, not_written,
    run::{Entry, Run, Source},
    scan,
    tiers::{self, Lane, Plan, Shape},
};
use crate::{
    disk::{self, Disk, Lock, OsDisk},
    store::{
        directory::Place,
        engine::{EngineError, KeyRange},
        watched::caught,
    },
};

/// How often a replaced run is checked for remaining readers.
const DELETE_POLL: Duration = Duration::from_millis(100);

/// Shared by the engine, its threads and its views. `place` is dropped last, because that may delete the directory.
pub(super) struct Store {
    /// Newest first. Replaced only while `state` is locked.
    pub runs: ArcSwap<Vec<Arc<Run>>>,
    pub cache: Arc<Cache>,
    root: PathBuf,
    next_id: AtomicU64,
    is_closed: AtomicBool,
    state: Mutex<State>,
    changed: Condvar,
    _lock: Box<dyn Lock>,
    pub place: Place,
}

#[derive(Default)]
struct State {
    /// A store that is only read, as by `semel inspect`, is not compacted.
    is_written: bool,
    /// Runs that are being compacted.
    busy: BTreeSet<u64>,
    /// Runs to delete once they have no readers.
    replaced: Vec<(u64, Weak<Run>)>,
    full_request: Option<oneshot::Sender<()>>,
    /// The first write error. Nothing is written after it (E4).
    failed: Option<EngineError>,
}

impl Store {
    pub(super) fn open(root: &Path, lock: Box<dyn Lock>) -> lsm_tree::Result<Self> {
        let (listed, on_disk) = (manifest::read(root)?, manifest::ids_on_disk(root)?);
        let cache = Arc::new(Cache::with_capacity_bytes(limits::FJALL_CACHE_BYTES));
        let runs = listed.iter().map(|info| Run::open(root, *info, &cache).map(Arc::new)).collect::<Result<_, _>>()?;
        let orphans = on_disk.iter().filter(|id| listed.iter().all(|info| info.id != **id));
        Ok(Self {
            runs: ArcSwap::from_pointee(runs),
            cache,
            root: root.to_owned(),
            next_id: AtomicU64::new(on_disk.iter().max().map_or(1, |id| id + 1)),
            is_closed: AtomicBool::new(false),
            state: Mutex::new(State { replaced: orphans.map(|id| (*id, Weak::new())).collect(), ..State::default() }),
            changed: Condvar::new(),
            _lock: lock,
            place: Place::new(root),
        })
    }

    /// Stops the threads, aborting compactions. The next start deletes their partial output.
    pub(super) fn close(&self) {
        let _state = self.state.lock();
        self.is_closed.store(true, Ordering::Relaxed);
        self.changed.notify_all();
    }

    fn is_closed(&self) -> bool {
        self.is_closed.load(Ordering::Relaxed)
    }

    pub(super) fn bytes(&self) -> u64 {
        self.runs.load().iter().map(|run| run.bytes).sum()
    }

    /// Adds the newest run. Waits while compaction is too far behind.
    pub(super) fn append(&self, tier: u8, entries: Source<'_>) -> Result<(), EngineError> {
        let mut state = self.state.lock();
        if !std::mem::replace(&mut state.is_written, true) {
            self.changed.notify_all();
        }
        self.changed.wait_while(&mut state, |state| {
            let backlog = self.shapes(state).iter().take_while(|run| run.tier == 0 && !run.is_busy).count();
            backlog >= limits::FJALL_RUNS_MAX && state.failed.is_none()
        });
        state.failed.clone().map_or(Ok(()), Err)?;
        let run = MutexGuard::unlocked(&mut state, || self.write(tier, entries));
        let committed = run.and_then(|run| self.commit(&mut state, 0..0, run));
        // Any other error came from `entries`, and leaves the store usable.
        if let Err(error @ EngineError::Write { .. }) = &committed {
            self.fail(&mut state, error.clone());
        }
        committed
    }

    /// See [`Engine::compact`](crate::store::engine::Engine::compact).
    pub(super) fn request_full_compaction(&self) -> oneshot::Receiver<()> {
        let (sender, done) = oneshot::channel();
        let mut state = self.state.lock();
        if state.failed.is_none() && tiers::fits(&self.shapes(&state), self.free_bytes()) {
            (state.full_request, state.is_written) = (Some(sender), true);
            self.changed.notify_all();
        }
        done
    }

    /// The body of the compaction thread for one [`Lane`].
    pub(super) fn compact_until_closed(&self, lane: Lane) {
        let mut state = self.state.lock();
        while !self.is_closed() && state.failed.is_none() {
            match self.plan(&state, lane) {
                Some(plan) => self.compact(&mut state, plan).unwrap_or_else(|error| self.fail(&mut state, error)),
                None => self.changed.wait(&mut state),
            }
        }
    }

    /// The body of the thread that deletes replaced runs.
    pub(super) fn delete_until_closed(&self) {
        let mut state = self.state.lock();
        while !self.is_closed() {
            match state.replaced.iter().position(|(_, run)| run.strong_count() == 0) {
                Some(unread) => {
                    let dir = manifest::run_dir(&self.root, state.replaced.swap_remove(unread).0);
                    if let Err(error) = MutexGuard::unlocked(&mut state, || self.delete(&dir)) {
                        tracing::warn!(path = %dir.display(), %error, "could not delete old files of the store");
                    }
                }
                None if state.replaced.is_empty() => self.changed.wait(&mut state),
                None => _ = self.changed.wait_for(&mut state, DELETE_POLL),
            }
        }
    }

    /// Deletes a run file by file, so that shutdown doesn't wait for a large one.
    fn delete(&self, dir: &Path) -> io::Result<()> {
        let mut files = Vec::new();
        disk::walk(dir, &mut |path, _| files.push(path))?;
        for path in files {
            if self.is_closed() {
                return Ok(());
            }
            OsDisk.remove(&path).map_err(io::Error::other)?;
        }
        std::fs::remove_dir_all(dir)
    }

    fn free_bytes(&self) -> u64 {
        OsDisk.free_bytes(&self.root).unwrap_or(u64::MAX)
    }

    fn shapes(&self, state: &State) -> Vec<Shape> {
        let shape = |run: &Arc<Run>| Shape {
            tier: run.info.tier,
            bytes: run.bytes,
            is_busy: state.busy.contains(&run.info.id),
        };
        self.runs.load().iter().map(shape).collect()
    }

    fn plan(&self, state: &State, lane: Lane) -> Option<Plan> {
        let runs = state.is_written.then(|| self.runs.load())?;
        let garbage = |from| (from..runs.len()).map(|run| runs[run].garbage_bytes(&runs[from..run])).sum();
        tiers::plan(&self.shapes(state), lane, self.free_bytes(), state.full_request.is_some(), garbage)
    }

    fn compact(&self, state: &mut MutexGuard<'_, State>, Plan { runs, tier }: Plan) -> Result<(), EngineError> {
        // If the oldest run is an input, no older entry remains for a deletion to hide.
        let drops_deletions = runs.end == self.runs.load().len();
        let inputs = self.runs.load()[runs].to_vec();
        let request = state.full_request.take_if(|_| tier == tiers::BASE);
        // An empty or freshly compacted store has nothing to drop.
        if inputs.len() > 1 || inputs.iter().any(|run| run.info.tier != tier || run.info.is_adopted) {
            state.busy.extend(inputs.iter().map(|run| run.info.id));
            self.changed.notify_all();
            let merged = MutexGuard::unlocked(state, || caught(NAME, || self.merge(&inputs, tier, drops_deletions)))?;
            let start = self.runs.load().iter().position(|run| Arc::ptr_eq(run, &inputs[0]));
            let start = start.expect("only this compaction removes its inputs");
            self.commit(state, start..start + inputs.len(), merged)?;
        }
        if let Some(request) = request {
            let _ = request.send(());
        }
        Ok(())
    }

    fn merge(&self, inputs: &[Arc<Run>], tier: u8, drops_deletions: bool) -> Result<Run, EngineError> {
        let mut entries = scan::merged(inputs, &KeyRange::all())
            .map(|entry| if self.is_closed() { Err(EngineError::Stopped { engine: NAME }) } else { entry })
            .filter(|entry| !(drops_deletions && entry.as_ref().is_ok_and(Entry::is_deletion)));
        let bytes = inputs.iter().map(|run| run.bytes).sum();
        // Pace the merge so that it ends before its tier fills again.
        BackgroundJob { bytes, passes: 1, within: bytes }
            .run_throttled(self.free_bytes(), || self.write(tier, &mut entries))
    }

    fn write(&self, tier: u8, entries: Source<'_>) -> Result<Run, EngineError> {
        let id = self.next_id.fetch_add(1, Ordering::Relaxed);
        Run::write(&self.root, id, tier, &self.cache, entries).inspect_err(|_| {
            self.state.lock().replaced.push((id, Weak::new()));
            self.changed.notify_all();
        })
    }

    /// Replaces the runs at `replaced` with `run`, first on disk and then for readers.
    fn commit(&self, state: &mut State, replaced: Range<usize>, run: Run) -> Result<(), EngineError> {
        state.failed.clone().map_or(Ok(()), Err)?;
        let mut runs = Vec::clone(&self.runs.load());
        let replaced: Vec<_> = runs.splice(replaced, [Arc::new(run)]).collect();
        manifest::write(&self.root, &runs.iter().map(|run| run.info).collect::<Vec<_>>()).map_err(not_written)?;
        self.runs.store(Arc::new(runs));
        for run in replaced {
            state.busy.remove(&run.info.id);
            state.replaced.push((run.info.id, Arc::downgrade(&run)));
        }
        self.changed.notify_all();
        Ok(())
    }

    fn fail(&self, state: &mut State, error: EngineError) {
        state.failed.get_or_insert(error);
        state.full_request = None;
        self.changed.notify_all();
    }
}

//! The replicated state machine for openraft: applies committed entries to the records, and builds and installs
//! snapshots.

use std::{
    collections::VecDeque,
    io,
    panic::{AssertUnwindSafe, catch_unwind},
    sync::Arc,
    time::{Instant, SystemTime},
};

use bytes::Bytes;
use futures_util::{Stream, TryStreamExt};
use openraft::{
    EntryPayload, RaftSnapshotBuilder,
    storage::{EntryResponder, RaftStateMachine, Snapshot},
};
use parking_lot::Mutex;
use semel_core::{id::Time, limits, planted};
use semel_records::codec::Entry;
use semel_runtime::{
    blocking_pool, fatal,
    metrics::{Metrics, gauge_value},
};
use semel_storage::{
    disk::{Disk, Space},
    progress::Jobs,
    store::{
        engine::{EngineCause, EngineError},
        inbox::{self, FileId, Inbox},
        records::{Mark, OpenEngine, Records, View},
        scan_progress,
        snapshot::{
            self, SnapshotError, SnapshotOwner,
            read::{SnapshotPieces, SnapshotRows},
            store::SnapshotStore,
        },
    },
};

use crate::{
    base::{
        codec,
        types::{Answers, LogEntry, LogId, SnapshotMeta, StoredMembership, Types, log_id},
    },
    storage::log_store::{LogStore, Progress},
};

/// Whether a snapshot is written at full speed.
#[derive(Clone, Copy)]
pub(crate) enum Urgency {
    /// At full speed, because openraft is waiting for it, or it replaces a damaged one.
    Immediate,
    /// Throttled, so that requests go first.
    Throttled,
}

/// A snapshot file, and the snapshot directory that holds it.
#[derive(Clone)]
pub(crate) struct SnapshotFile {
    file: snapshot::store::Snapshot,
    store: Arc<SnapshotStore>,
}

impl SnapshotFile {
    /// Pairs a file with its directory.
    pub(crate) fn new(file: snapshot::store::Snapshot, store: Arc<SnapshotStore>) -> Self {
        Self { file, store }
    }

    /// The snapshot's last log index.
    pub(crate) fn index(&self) -> u64 {
        self.file.meta.index
    }

    pub(crate) fn id(&self) -> Result<FileId, SnapshotError> {
        FileId::of(&self.store, &self.file)
    }

    /// Reads the file from `offset` on, to send it.
    pub(crate) fn pieces_from(&self, offset: u64) -> Result<SnapshotPieces, SnapshotError> {
        inbox::missing_pieces(&self.store, &self.file, offset)
    }

    /// Verifies the file again after a member has rejected it. If it is damaged, it is not sent again.
    pub(crate) fn verify_again(&self) -> Result<(), SnapshotError> {
        self.store.verify_again(&self.file)
    }
}

/// The state machine: the records, their snapshots and what both depend on. Clones share it.
#[derive(Clone)]
pub(crate) struct StateMachine {
    pub log: LogStore,
    pub records: Arc<Records>,
    pub engines: Arc<dyn OpenEngine>,
    pub snapshots: Arc<SnapshotStore>,
    pub inbox: Arc<Inbox>,
    pub jobs: Arc<Jobs>,
    pub owner: SnapshotOwner,
    pub disk: Arc<dyn Disk>,
    pub progress: Arc<Progress>,
    pub metrics: Arc<Metrics>,
    pub space: Arc<Space>,
    /// A snapshot that `compaction` has already written, for openraft's next `build_snapshot`.
    pub prepared: Arc<Mutex<Option<CoreSnapshot>>>,
}

/// The last applied log id in a store's mark, or `None` if nothing was applied. Every mark that this crate writes has
/// an encoded membership, even an empty one, so its absence means a fresh store.
pub(crate) fn applied(mark: &Mark) -> Option<LogId> {
    (!mark.membership.is_empty()).then(|| log_id(mark.term, mark.node, mark.index))
}

/// Decodes the membership of a mark or a snapshot. It is empty before the first entry.
pub(crate) fn stored_membership(bytes: &[u8]) -> io::Result<StoredMembership> {
    match bytes.is_empty() {
        true => Ok(StoredMembership::default()),
        false => codec::decode_stored_membership(bytes).map_err(io::Error::other),
    }
}

/// Converts a snapshot file's metadata to openraft's. A snapshot from before the first entry has no log id.
pub(crate) fn core_meta(meta: &snapshot::SnapshotMeta) -> io::Result<SnapshotMeta> {
    let decode = |bytes: &Bytes| codec::decode_log_id(bytes).map_err(io::Error::other);
    let last_log_id = (!meta.log_id.is_empty()).then(|| decode(&meta.log_id)).transpose()?;
    Ok(SnapshotMeta { last_log_id, last_membership: stored_membership(&meta.membership)? })
}

impl StateMachine {
    fn apply_entry(&self, entry: &LogEntry, membership: &mut Bytes) -> Answers {
        let id = entry.log_id;
        if let EntryPayload::Membership(members) = &entry.payload {
            *membership = codec::encode_stored_membership(&StoredMembership::new(Some(id), members.clone()));
        }
        let mark = Mark {
            index: id.index,
            term: id.leader_id.term,
            node: id.leader_id.node_id,
            membership: membership.clone(),
        };
        let commands = match &entry.payload {
            EntryPayload::Normal(proposal) => Some(proposal.take_entry()),
            EntryPayload::Blank | EntryPayload::Membership(_) => None,
        };
        let commands = match commands {
            Some(entry) if planted!(ApplyReadsClock) => {
                let wall = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default();
                let time = entry.time.plus_ms(u64::from(wall.subsec_millis() / 100));
                Some(Entry { time, ..entry })
            }
            commands => commands,
        };
        // End the process on a panic. Otherwise it would only kill this task, and callers would wait forever.
        match catch_unwind(AssertUnwindSafe(|| self.records.apply(mark, commands.as_ref()))) {
            Ok(answers) => {
                if let Some(entry) = commands {
                    self.progress.set_applied_time(entry.time);
                }
                Answers(answers)
            }
            Err(panic) => {
                let text = panic.downcast_ref::<&str>().copied().map(str::to_owned);
                let text = text.or_else(|| panic.downcast_ref::<String>().cloned());
                fatal::end(format!("applying an entry broke an invariant: {}", text.unwrap_or_default()));
                Answers::default()
            }
        }
    }

    /// Applies the log up to an entry that is known to be committed, before the core runs. Nothing flushes the store
    /// yet, so this stops once the store's memory is full.
    pub(crate) async fn apply_committed(&self, committed: LogId) -> io::Result<()> {
        // A commit may be ahead of this disk. An earlier entry of the same leader is committed too, with all before it.
        let end = 1 + committed.index.min(self.log.last().map_or(0, |id| id.index));
        let last = self.log.read(end - 1..end, 0).await?.pop();
        if last.is_none_or(|last| last.log_id.leader_id != committed.leader_id) {
            return Ok(());
        }
        let mut membership = self.applied_membership();
        while self.records.has_room() {
            let next = self.progress.applied().map_or(0, |index| index + 1);
            let entries = self.log.read(next..end, limits::LOG_READ_BYTES_MAX).await?;
            if entries.first().is_none_or(|first| first.log_id.index != next) {
                break;
            }
            for entry in entries {
                self.apply_entry(&entry, &mut membership);
                self.progress.set_applied(entry.log_id.index);
                tokio::task::consume_budget().await;
            }
        }
        Ok(())
    }

    /// The encoded membership as of the last applied entry.
    fn applied_membership(&self) -> Bytes {
        let membership = self.records.mark().membership;
        if membership.is_empty() { codec::encode_stored_membership(&StoredMembership::default()) } else { membership }
    }

    /// The newest verified snapshot.
    pub(crate) fn newest_snapshot(&self) -> io::Result<Option<CoreSnapshot>> {
        let newest = self.snapshots.newest_verified().map_err(io::Error::other)?;
        newest.map(|file| self.core_snapshot(file)).transpose()
    }

    /// The current snapshot, for openraft. It assumes that one exists once the log has been purged, so if all were
    /// found damaged, this writes a new one.
    fn current_snapshot(&self) -> io::Result<Option<CoreSnapshot>> {
        let applied = applied(&self.records.mark()).map(|id| id.index);
        let newest = self.snapshots.newest_presumed(applied).map_err(io::Error::other)?;
        if newest.is_some() || !self.snapshots.is_one_lost() || applied.is_none() {
            return newest.map(|file| self.core_snapshot(file)).transpose();
        }
        match self.write_snapshot(Urgency::Immediate) {
            Err(error) if self.records.is_disk_full_error(&error) => Ok(None),
            written => written.map(Some),
        }
    }

    fn core_snapshot(&self, file: snapshot::store::Snapshot) -> io::Result<CoreSnapshot> {
        let meta = core_meta(&file.meta)?;
        Ok(Snapshot { meta, snapshot: SnapshotFile { file, store: Arc::clone(&self.snapshots) } })
    }

    /// Writes a snapshot of the state as of a flush boundary, while entries continue to be applied. If nothing was
    /// applied since the newest snapshot, returns that one.
    pub(crate) fn write_snapshot(&self, haste: Urgency) -> io::Result<CoreSnapshot> {
        self.write_view(self.records.snapshot().map_err(io::Error::other)?, haste)
    }

    /// Like [`Self::write_snapshot`], but writes nothing while the store lacks the entry at `index`.
    pub(crate) fn write_snapshot_with(&self, index: u64, haste: Urgency) -> io::Result<Option<CoreSnapshot>> {
        let view = self.records.snapshot().map_err(io::Error::other)?;
        (view.mark.index >= index).then(|| self.write_view(view, haste)).transpose()
    }

    fn write_view(&self, view: View, haste: Urgency) -> io::Result<CoreSnapshot> {
        let id = applied(&view.mark);
        // Verify a file found at start-up only if it would be returned. Otherwise leave that to the rate-limited scrub.
        let presumed = self.snapshots.newest_presumed(id.map(|id| id.index)).map_err(io::Error::other)?;
        if presumed.is_some_and(|presumed| presumed.meta.index >= view.mark.index)
            && let Some(newest) = self.newest_snapshot()?
            && newest.meta.last_log_id >= id
        {
            return Ok(newest);
        }
        let meta = snapshot::SnapshotMeta {
            lineage: self.owner.lineage,
            cluster: self.owner.cluster,
            index: view.mark.index,
            term: view.mark.term,
            position: view.globals.position.0,
            cluster_time_ms: view.globals.time.0,
            log_id: id.map_or_else(Bytes::new, |id| codec::encode_log_id(&id)),
            membership: view.mark.membership,
        };
        let began = Instant::now();
        let encoding = snapshot::write::Encoding::for_state(&view.globals);
        let build = || {
            let mut rows = scan_progress::reported(view.rows.into_scan()?, &view.globals);
            self.jobs.start(Jobs::SNAPSHOT).run(|| self.snapshots.build_as(&meta, &mut rows, encoding))
        };
        let built = match haste {
            Urgency::Immediate => build(),
            Urgency::Throttled => snapshot::write::work_for(&self.records).run_throttled(self.space.free(), build),
        };
        let metrics = &self.metrics;
        let file = built.map_err(|error| {
            metrics.snapshot_failures.inc();
            io::Error::other(error)
        })?;
        metrics.snapshots.inc();
        metrics.snapshot_seconds.set(began.elapsed().as_secs_f64());
        metrics.snapshot_bytes.set(gauge_value(file.bytes));
        metrics.snapshot_position.set(gauge_value(file.meta.position));
        self.core_snapshot(file)
    }

    /// Returns the file if it is in this node's snapshot directory. Otherwise copies it there, and verifies the copy.
    fn own(&self, SnapshotFile { file, store }: SnapshotFile) -> Result<snapshot::store::Snapshot, SnapshotError> {
        if Arc::ptr_eq(&store, &self.snapshots) {
            return Ok(file);
        }
        let mut pieces = store.pieces(&file)?;
        let mut receiver = self.snapshots.receive(file.bytes)?;
        while let Some(piece) = pieces.next_piece()? {
            receiver.piece(receiver.received(), &piece)?;
        }
        receiver.finish()
    }

    fn install(&self, file: SnapshotFile) -> io::Result<()> {
        let file = self.own(file).map_err(io::Error::other)?;
        let engine = self.engines.fresh().map_err(io::Error::other)?;
        let rows = SnapshotRows::open(&*self.disk, &file.path).map_err(io::Error::other)?;
        let source = |error: SnapshotError| EngineError::Source(EngineCause::new(error));
        let mut rows = rows.map(|row| row.map_err(source));
        self.records.install(engine, &mut rows).map_err(io::Error::other)?;
        self.engines.adopt().map_err(io::Error::other)?;
        self.progress.set_applied(file.meta.index);
        self.progress.set_applied_time(Time(file.meta.cluster_time_ms));
        Ok(())
    }
}

/// openraft's snapshot type.
pub(crate) type CoreSnapshot = openraft::type_config::alias::SnapshotOf<Types, SnapshotFile>;

/// Runs `job` on the blocking pool.
async fn blocking<T: Send + 'static>(job: impl FnOnce() -> io::Result<T> + Send + 'static) -> io::Result<T> {
    blocking_pool::run(job).await.map_err(io::Error::other)?
}

impl RaftStateMachine<Types> for StateMachine {
    type SnapshotData = SnapshotFile;
    type SnapshotBuilder = Self;

    async fn applied_state(&mut self) -> io::Result<(Option<LogId>, StoredMembership)> {
        let mut mark = self.records.mark();
        if planted!(AppliedTwice) {
            mark.index = mark.index.saturating_sub(1);
        }
        Ok((applied(&mark), stored_membership(&mark.membership)?))
    }

    async fn apply<S>(&mut self, mut entries: S) -> io::Result<()>
    where
        S: Stream<Item = io::Result<EntryResponder<Types>>> + Unpin + Send,
    {
        let mut membership = self.applied_membership();
        let mut ahead = VecDeque::new();
        while let Some((mut entry, responder)) = entries.try_next().await? {
            if matches!(&entry.payload, EntryPayload::Normal(proposal) if proposal.is_deferred()) {
                entry = self.log.load(entry.log_id, &mut ahead).await?;
            }
            // Backpressure for a node that is catching up, and applies faster than the store flushes. A leader already
            // limits what it proposes.
            self.records.wait_for_overlay_room().await;
            let answers = self.apply_entry(&entry, &mut membership);
            self.progress.set_applied(entry.log_id.index);
            if let Some(responder) = responder {
                responder.send(answers);
            }
            // Yield now and then during a long replay.
            tokio::task::consume_budget().await;
        }
        Ok(())
    }

    async fn get_snapshot_builder(&mut self) -> Self {
        self.clone()
    }

    async fn install_snapshot(&mut self, _meta: &SnapshotMeta, file: SnapshotFile) -> io::Result<()> {
        let this = self.clone();
        blocking(move || this.jobs.start(Jobs::CATCH_UP).run(|| this.install(file))).await
    }

    async fn get_current_snapshot(&mut self) -> io::Result<Option<CoreSnapshot>> {
        let this = self.clone();
        blocking(move || this.current_snapshot()).await
    }
}

impl RaftSnapshotBuilder<Types> for StateMachine {
    type SnapshotData = SnapshotFile;

    /// openraft treats an error here as fatal. So `compaction`, which can retry after a full disk, normally prepares
    /// the file first.
    async fn build_snapshot(&mut self) -> io::Result<CoreSnapshot> {
        if let Some(prepared) = self.prepared.lock().take() {
            return Ok(prepared);
        }
        let this = self.clone();
        blocking(move || this.write_snapshot(Urgency::Immediate)).await
    }
}

pub(crate) type Raft = openraft::Raft<Types, StateMachine>;

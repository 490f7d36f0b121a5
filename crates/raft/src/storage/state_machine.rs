//! The state machine as the consensus core sees it: the records, and the snapshot files.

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

/// How soon a snapshot is wanted.
#[derive(Clone, Copy)]
pub(crate) enum Urgency {
    /// The core waits for it, or it takes the place of a lost one.
    AtOnce,
    /// Calls go first.
    AtLeisure,
}

/// A snapshot file, and the directory in which it lies.
#[derive(Clone)]
pub(crate) struct SnapshotFile {
    file: snapshot::store::Snapshot,
    store: Arc<SnapshotStore>,
}

impl SnapshotFile {
    /// A file of this directory.
    pub(crate) fn new(file: snapshot::store::Snapshot, store: Arc<SnapshotStore>) -> Self {
        Self { file, store }
    }

    /// The index of the last entry in it.
    pub(crate) fn index(&self) -> u64 {
        self.file.meta.index
    }

    pub(crate) fn id(&self) -> Result<FileId, SnapshotError> {
        FileId::of(&self.store, &self.file)
    }

    /// Its bytes from `offset` on, to be sent.
    pub(crate) fn pieces_from(&self, offset: u64) -> Result<SnapshotPieces, SnapshotError> {
        inbox::missing_pieces(&self.store, &self.file, offset)
    }

    /// A member could make nothing of what it was sent: the file is read again, and is sent no more where it is bad.
    pub(crate) fn verify_again(&self) -> Result<(), SnapshotError> {
        self.store.verify_again(&self.file)
    }
}

/// What the state machine and its snapshots are made of. Clones share it.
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
    /// A snapshot that was written before the core was asked for one.
    pub prepared: Arc<Mutex<Option<CoreSnapshot>>>,
}

/// How far a mark says the log is applied; `None` for nothing. Every mark that consensus makes holds a membership, an empty
/// one at least.
pub(crate) fn applied(mark: &Mark) -> Option<LogId> {
    (!mark.membership.is_empty()).then(|| log_id(mark.term, mark.node, mark.index))
}

/// The membership of a mark or of a snapshot; none before the first entry.
pub(crate) fn stored_membership(bytes: &[u8]) -> io::Result<StoredMembership> {
    match bytes.is_empty() {
        true => Ok(StoredMembership::default()),
        false => codec::decode_stored_membership(bytes).map_err(io::Error::other),
    }
}

/// What the consensus core knows of a snapshot file. One of the state before the first entry has no log id.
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
        // A broken invariant must not stay hidden in a task: whoever waits would wait for good.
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

    /// The snapshot that the core knows of. It takes one for granted whose log was purged: where all were found bad, one is
    /// written anew.
    fn current_snapshot(&self) -> io::Result<Option<CoreSnapshot>> {
        let applied = applied(&self.records.mark()).map(|id| id.index);
        let newest = self.snapshots.newest_presumed(applied).map_err(io::Error::other)?;
        if newest.is_some() || !self.snapshots.is_one_lost() || applied.is_none() {
            return newest.map(|file| self.core_snapshot(file)).transpose();
        }
        match self.write_snapshot(Urgency::AtOnce) {
            Err(error) if self.records.is_disk_full_error(&error) => Ok(None),
            written => written.map(Some),
        }
    }

    fn core_snapshot(&self, file: snapshot::store::Snapshot) -> io::Result<CoreSnapshot> {
        let meta = core_meta(&file.meta)?;
        Ok(Snapshot { meta, snapshot: SnapshotFile { file, store: Arc::clone(&self.snapshots) } })
    }

    /// Writes a snapshot of the state as of a flush boundary, while applying goes on. Where nothing was applied since the
    /// newest one, that one is it.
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
        // A file that a start has found is read here only where it would be the answer: else that is left to the scrub, at its pace.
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
            Urgency::AtOnce => build(),
            Urgency::AtLeisure => snapshot::write::work_for(&self.records).run_throttled(self.space.free(), build),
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

    /// The file as one of this node's own: one that lies elsewhere is copied, and verified here.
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

/// A snapshot as the consensus core hands it around.
pub(crate) type CoreSnapshot = openraft::type_config::alias::SnapshotOf<Types, SnapshotFile>;

/// Runs what blocks on the disk where that is allowed.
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
            // Whoever catches up applies faster than the store is written; a leader proposes no more than it takes.
            self.records.wait_for_overlay_room().await;
            let answers = self.apply_entry(&entry, &mut membership);
            self.progress.set_applied(entry.log_id.index);
            if let Some(responder) = responder {
                responder.send(answers);
            }
            // A long replay leaves the thread to others now and then.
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

    /// An error here is the end of the core: so what may fail for want of room was tried before, where it can be tried again.
    async fn build_snapshot(&mut self) -> io::Result<CoreSnapshot> {
        if let Some(prepared) = self.prepared.lock().take() {
            return Ok(prepared);
        }
        let this = self.clone();
        blocking(move || this.write_snapshot(Urgency::AtOnce)).await
    }
}

pub(crate) type Raft = openraft::Raft<Types, StateMachine>;

//! Log shipping: the leader uploads its committed entries about once a second.

use std::{
    sync::{Arc, mpsc},
    time::{Duration, Instant},
};

use anyhow::{Context, Result, bail};
use semel_core::id::ClusterId;
use semel_raft::StaticTokens;
use semel_records::rules::State;

use super::{
    Store,
    catalog::{HEAD, LOG, LogName},
    continuous::{POLL, REPORT_INTERVAL, Session, Shared, check_not_full_backup},
    rollback::{Comparison, DIVERGED},
    segment::{ArchivedEntry, EntryId, SEGMENT_BYTES, Segment},
    static_tokens,
};

/// Time between uploads, and between attempts after an error.
const UPLOAD_INTERVAL: Duration = Duration::from_secs(1);
/// Entries without commands only advance time, so up to this many wait for the next upload.
const IDLE_ENTRIES_MAX: usize = 300;
/// Shortest time between updates of the `head` object.
const HEAD_INTERVAL: Duration = Duration::from_secs(5);

pub(super) struct Shipper {
    shared: Arc<Shared>,
    cursor: Option<Cursor>,
    reported: Option<Instant>,
}

impl Shipper {
    pub(super) fn new(shared: Arc<Shared>) -> Self {
        Self { shared, cursor: None, reported: None }
    }

    pub(super) fn run(mut self, stop: &mpsc::Receiver<()>) {
        let mut pause = POLL;
        loop {
            let is_last = stop.recv_timeout(pause) != Err(mpsc::RecvTimeoutError::Timeout);
            let began = Instant::now();
            let result = self.step(is_last);
            if self.shared.is_cancelled() {
                return;
            }
            let is_active = self.cursor.is_some() || result.is_err();
            pause = if is_active { UPLOAD_INTERVAL.saturating_sub(began.elapsed()) } else { POLL };
            if let Err(error) = result {
                self.shared.metrics.backup_failures.inc();
                if self.reported.is_none_or(|at| at.elapsed() >= REPORT_INTERVAL) {
                    self.reported = Some(Instant::now());
                    tracing::error!("continuous backup: could not upload the log: {error:#}");
                }
            } else if is_active && self.reported.take().is_some() {
                tracing::info!("continuous backup: log uploads work again");
            }
            if self.cursor.is_none() {
                self.shared.progress.lock().session = None;
            }
            if is_last {
                return;
            }
        }
    }

    /// One round. A node that has lost the leadership uploads once more, since there may be no next leader.
    fn step(&mut self, is_last: bool) -> Result<()> {
        let began = Instant::now();
        let cluster_id = self.shared.consensus.applied_cluster_id();
        let is_leader = self.shared.consensus.leads();
        let leads = is_leader && self.shared.progress.lock().checked == cluster_id;
        let owes_upload = is_leader && self.shared.progress.lock().owes_upload;
        let mut cursor = match (self.cursor.take(), cluster_id) {
            (Some(cursor), _) => cursor,
            (None, Some(cluster_id)) if leads || owes_upload => self.resume(cluster_id)?,
            (None, _) => return Ok(()),
        };
        let is_complete = cursor.ship(&self.shared, is_last || !leads)?;
        if is_complete && owes_upload {
            self.shared.progress.lock().owes_upload = false;
        }
        if is_complete && leads {
            if cursor.session.state.lock().is_restorable {
                self.shared.progress.lock().complete_at = began;
            }
            self.cursor.insert(cursor).record_tokens(&self.shared)?;
        }
        Ok(())
    }

    /// Finds where the backup ends, and checks that this node's log continues it.
    fn resume(&self, cluster_id: ClusterId) -> Result<Cursor> {
        let shared = &self.shared;
        let root = shared.open(&shared.config.url)?;
        check_not_full_backup(&root)?;
        let store = root.child(cluster_id);
        let comparison = shared.rollback.lock().check(shared, &root, cluster_id)?;
        store.create_directory()?;
        let start = match comparison {
            Comparison::Continues(end) => end,
            Comparison::Unknown(end) => self.skip(&store, end)?,
            Comparison::Diverged => bail!(DIVERGED),
        };
        let session = Arc::new(Session::new(shared, root, cluster_id, start.index)?);
        let mut cursor = Cursor {
            session,
            store,
            pending: Segment::after(start),
            head: start,
            head_at: Instant::now(),
            tokens: None,
        };
        cursor.write_head()?;
        if !shared.consensus.is_inactive() {
            shared.progress.lock().session = Some(Arc::clone(&cursor.session));
        }
        Ok(cursor)
    }

    /// Starts at the newest entry, and records the gap after `end`. The snapshot thread then finds a snapshot missing.
    fn skip(&self, store: &Store, end: Option<EntryId>) -> Result<EntryId> {
        let newest = self.shared.consensus.committed_end().saturating_sub(1);
        let last = self.shared.entry_id(newest)?.context("this node's log is empty")?;
        if let Some(end) = end {
            let gap = LogName { first: end.index + 1, last, is_gap: true };
            store.child(LOG).put(&gap.to_string(), b"purged before upload\n".to_vec())?;
            tracing::warn!(
                first = gap.first,
                last = last.index,
                "continuous backup: log entries were purged before they were uploaded; a new snapshot replaces them"
            );
        }
        Ok(last)
    }
}

/// The position of a session in the log.
struct Cursor {
    session: Arc<Session>,
    store: Store,
    /// The static tokens that this session has recorded.
    tokens: Option<StaticTokens>,
    /// Entries that were read and not yet uploaded.
    pending: Segment,
    head: EntryId,
    head_at: Instant,
}

impl Cursor {
    fn record_tokens(&mut self, shared: &Shared) -> Result<()> {
        let changed = StaticTokens::of(&shared.consensus).filter(|tokens| Some(tokens) != self.tokens.as_ref());
        let Some(tokens) = changed else { return Ok(()) };
        let lineage_id = shared.consensus.records().read().globals().formed.as_ref().map(|formed| formed.lineage_id);
        static_tokens::record(&self.session.root, lineage_id.context("the cluster is not initialized")?, &tokens)?;
        self.tokens = Some(tokens);
        Ok(())
    }

    /// Uploads the commands that are committed now. Returns false if some were purged first.
    fn ship(&mut self, shared: &Shared, is_last: bool) -> Result<bool> {
        let end = shared.consensus.committed_end();
        shared.export_ring(&self.session)?;
        while self.pending.next_index() < end {
            let entries = shared.consensus.read_committed(self.pending.next_index()..end, SEGMENT_BYTES)?;
            let Some(entries) = entries.filter(|entries| !entries.is_empty()) else { return Ok(false) };
            let has_commands = entries.iter().flat_map(|read| &read.entry).any(|entry| !entry.commands.is_empty());
            self.pending.entries.extend(entries.into_iter().map(ArchivedEntry::redacted));
            if has_commands || self.pending.entries.len() >= IDLE_ENTRIES_MAX {
                let (name, bytes) = (LogName::of(&self.pending), self.pending.encode()?);
                let length = bytes.len() as u64;
                self.store.child(LOG).put(&name.to_string(), bytes)?;
                shared.metrics.backup_uploaded_bytes.inc_by(length);
                self.pending = Segment::after(name.last);
                self.session.state.lock().shipped = name.last.index;
            }
        }
        if self.head != self.pending.previous && (is_last || self.head_at.elapsed() >= HEAD_INTERVAL) {
            self.write_head()?;
        }
        Ok(true)
    }

    fn write_head(&mut self) -> Result<()> {
        (self.head, self.head_at) = (self.pending.previous, Instant::now());
        self.store.put(HEAD, format!("{}\n", self.head).into_bytes())
    }
}

//! The leader's periodic work on a continuous backup: checks it for damage, takes snapshots, applies retention.

use std::{
    collections::BTreeMap,
    sync::{Arc, Weak},
    time::{Duration, Instant},
};

use anyhow::{Context, Result, bail};
use semel_core::{id::Time, limits};
use semel_runtime::{
    clock::{Clock, SystemClock},
    entropy,
};
use semel_storage::{
    backup::manifest::{MANIFEST, Manifest, part_name},
    progress::Jobs,
    store::{records::View, snapshot::write::work_for},
};

use super::{
    Catalog, Store,
    catalog::{DATA, HEAD, LOG, LogName, SnapshotName, TENANTS},
    continuous::{POLL, Session, Shared},
    keyring,
    scrub::Scrub,
    snapshot,
    store::ABANDONED_AFTER,
};

/// Longest time between checks, and between attempts after an error.
const CHECK_INTERVAL: Duration = Duration::from_secs(600);
/// First pause after an error. It doubles, because a snapshot is expensive.
const RETRY_PAUSE: Duration = Duration::from_secs(1);
/// Attempts, one per poll, to get a view of the store that includes what was shipped.
const VIEW_ATTEMPTS_MAX: usize = 50;
/// A log below this size replays too quickly to be worth a snapshot.
const GROWTH_BYTES_MIN: u64 = 64 << 20;

pub(super) struct Snapshotter {
    shared: Arc<Shared>,
    scrub_due: Instant,
    /// A snapshot that is damaged, or whose log is.
    damaged: Option<SnapshotName>,
    /// The snapshot up to which retention last deleted the log.
    pruned: Option<SnapshotName>,
}

impl Snapshotter {
    pub(super) fn new(shared: Arc<Shared>) -> Self {
        Self { shared, scrub_due: Instant::now(), damaged: None, pruned: None }
    }

    pub(super) fn run(mut self) {
        let (mut checked, mut due, mut retry) = (Weak::new(), Instant::now(), RETRY_PAUSE);
        while !self.shared.is_cancelled() {
            std::thread::sleep(POLL);
            let Some(session) = self.shared.progress.lock().session.clone() else { continue };
            let is_urgent = retry == RETRY_PAUSE && session.state.lock().has_old_rings;
            if checked.ptr_eq(&Arc::downgrade(&session)) && Instant::now() < due && !is_urgent {
                continue;
            }
            checked = Arc::downgrade(&session);
            let result = self.step(&session);
            self.shared.metrics.backup_maintenance_failing.set(result.is_err().into());
            match result {
                Ok(pause) => (due, retry) = (Instant::now() + pause.min(CHECK_INTERVAL), RETRY_PAUSE),
                Err(_) if self.shared.is_cancelled() => return,
                Err(error) => {
                    self.shared.metrics.backup_failures.inc();
                    tracing::error!("continuous backup: snapshot, scrub or retention failed: {error:#}");
                    (due, retry) = (Instant::now() + retry, (retry * 2).min(CHECK_INTERVAL));
                }
            }
        }
    }

    /// Returns the time until the next step.
    fn step(&mut self, session: &Session) -> Result<Duration> {
        let Shared { config, consensus, progress, metrics, .. } = &*self.shared;
        let shipped = session.state.lock().shipped;
        let catalog = Catalog::read_recent(&session.root, session.cluster_id)?;
        let mut base = catalog.snapshots.last().copied();
        progress.lock().snapshot_taken = base.map(|name| name.taken);
        if let Some(name) = base
            && (self.damaged == base || catalog.reach(name.last.index) < shipped || !has_all_objects(&catalog, name)?)
        {
            tracing::warn!("continuous backup: the newest snapshot or the log after it is incomplete; taking another");
            metrics.backup_damaged.set(1);
            base = None;
        }
        session.state.lock().is_restorable = base.is_some();
        let now = consensus.now();
        // Exported again in case it was lost, or a deposed leader left an older one.
        session.ring.lock().clear();
        self.shared.export_ring(session)?;
        let pause = base.and_then(|name| self.time_to_snapshot(&catalog, name, now));
        match base.filter(|_| pause.is_some()) {
            None => drop(self.take(session, &catalog, shipped)?),
            Some(name) if Instant::now() >= self.scrub_due => {
                let mut scrub = Scrub::new(&self.shared, session);
                if !scrub.run(&catalog, name)? {
                    self.damaged = base;
                    return Ok(Duration::ZERO);
                }
                self.scrub_due = Instant::now() + scrub.pause();
            }
            Some(_) => {}
        }
        metrics.backup_damaged.set(0);
        if base.is_some() {
            let cutoff = Time(now.0.saturating_sub(config.retention.as_millis() as u64));
            prune(&catalog, cutoff, SystemClock::default().wall(), &mut self.pruned)?;
        }
        let has_old_rings = std::mem::take(&mut session.state.lock().has_old_rings);
        if let Some(store) = session.keyring.as_ref().filter(|_| has_old_rings) {
            keyring::delete_older(&store.child(session.cluster_id))?;
        }
        Ok(pause.unwrap_or_default().min(self.scrub_due.saturating_duration_since(Instant::now())))
    }

    /// None if a snapshot is due: the log has outgrown the last one, or that one is old and the state has changed.
    /// Growth alone is not enough, because deleted outcomes leave the backup only when a later snapshot replaces theirs.
    fn time_to_snapshot(&self, catalog: &Catalog, base: SnapshotName, now: Time) -> Option<Duration> {
        let interval = self.shared.config.snapshot_interval;
        if catalog.recent_log_bytes > catalog.snapshot_bytes.max(GROWTH_BYTES_MIN) {
            return None;
        }
        let is_current = self.shared.consensus.records().mark().index == base.last.index;
        interval.checked_sub(Duration::from_millis(now.since_ms(base.taken))).or(is_current.then_some(interval))
    }

    fn view(&self, least: u64) -> Result<View> {
        for _ in 0..VIEW_ATTEMPTS_MAX {
            let view = self.shared.consensus.records().snapshot()?;
            let cluster_id = view.globals.formed.as_ref().map(|formed| formed.cluster_id);
            if view.mark.index >= least && cluster_id == self.shared.consensus.applied_cluster_id() {
                return Ok(view);
            }
            std::thread::sleep(POLL);
        }
        bail!("the store was not flushed up to log entry {least}")
    }

    /// Uploads a snapshot that includes log entry `least`.
    pub(super) fn take(&self, session: &Session, catalog: &Catalog, least: u64) -> Result<SnapshotName> {
        let Shared { consensus, metrics, .. } = &*self.shared;
        catalog.store.create_directory()?;
        let view = self.view(least)?;
        let last = self.shared.entry_id(view.mark.index)?.context("the log was purged during the snapshot")?;
        let nonce = u32::from_be_bytes(entropy::bytes());
        let name = SnapshotName { last, time: view.globals.time, taken: consensus.now(), nonce };
        let store = catalog.snapshot(name);
        let upload = || {
            let (manifest, ring) = snapshot::upload(&store.child(DATA), view)?;
            store.put(TENANTS, keyring::redacted(ring).encode())?;
            self.shared.export_ring(session)?;
            snapshot::commit(&store.child(DATA), &manifest)?;
            anyhow::Ok(manifest.bytes)
        };
        let upload = || semel_raft::jobs(consensus).start(Jobs::UPLOAD).run(upload);
        // Requests have priority, unless the backup depends on this snapshot.
        let can_wait = session.state.lock().is_restorable;
        let free = consensus.disk_room().unwrap_or_default().free_bytes;
        let uploaded = if can_wait { work_for(&consensus.records()).run_throttled(free, upload) } else { upload() };
        // If this fails too, retention deletes the parts later.
        let bytes = uploaded.inspect_err(|_| drop(withdraw(&store).and_then(|()| store.delete_all())))?;
        if catalog.head.is_none() {
            catalog.store.put(HEAD, format!("{last}\n").into_bytes())?;
        }
        metrics.backup_uploaded_bytes.inc_by(bytes);
        tracing::info!(url = %store, bytes, "continuous backup: uploaded and verified a snapshot");
        Ok(name)
    }
}

/// Whether the manifest is readable and every part has its size.
fn has_all_objects(catalog: &Catalog, name: SnapshotName) -> Result<bool> {
    let store = catalog.snapshot(name);
    let sizes: BTreeMap<_, _> = store.list(None, |object| Some((object.name, object.bytes)))?.into_iter().collect();
    let text = store.child(DATA).get(MANIFEST, limits::BACKUP_MANIFEST_BYTES_MAX)?;
    let Ok(manifest) = Manifest::decode(&text) else { return Ok(false) };
    let size = |number| sizes.get(&format!("{DATA}/{}", part_name(number)));
    let has_parts = manifest.parts.iter().enumerate().all(|(number, part)| size(number) == Some(&part.bytes));
    Ok(has_parts && sizes.contains_key(TENANTS))
}

/// Deletes a snapshot's manifest, so that it is not taken for a damaged one while the rest is deleted.
fn withdraw(snapshot: &Store) -> Result<()> {
    snapshot.child(DATA).delete([MANIFEST.to_owned()])
}

/// Deletes what no restore to `cutoff` or later needs. The newest snapshot always stays.
pub(super) fn prune(catalog: &Catalog, cutoff: Time, wall: Time, pruned: &mut Option<SnapshotName>) -> Result<()> {
    let kept = catalog.snapshots.iter().rposition(|name| name.taken <= cutoff).unwrap_or(0);
    let Some(oldest) = catalog.snapshots.get(kept) else { return Ok(()) };
    let is_abandoned = |modified: Time| Duration::from_millis(wall.since_ms(modified)) > ABANDONED_AFTER;
    let abandoned = catalog.unfinished.iter().filter(|(_, modified)| is_abandoned(**modified)).map(|(name, _)| name);
    let expired: Vec<_> =
        catalog.snapshots[..kept].iter().chain(abandoned).map(|name| catalog.snapshot(*name)).collect();
    // The log before a first snapshot expires although no snapshot does. A listing of the whole log is expensive, so it
    // is repeated, for segments that arrived late, only if this snapshot is also the newest.
    let has_expired_log = oldest.taken <= cutoff && (*pruned != Some(*oldest) || kept + 1 == catalog.snapshots.len());
    if expired.is_empty() && !has_expired_log {
        return Ok(());
    }
    // The parts go last: after an interruption they count as abandoned, which starts this again.
    expired.iter().try_for_each(withdraw)?;
    let log = catalog.store.child(LOG);
    let is_expired = |name: &String| LogName::parse(name).is_some_and(|name| name.last.index <= oldest.last.index);
    log.delete(log.list(None, |object| Some(object.name).filter(is_expired))?)?;
    log.delete_abandoned_files()?;
    *pruned = Some(*oldest);
    expired.iter().try_for_each(Store::delete_all)
}

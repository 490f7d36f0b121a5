//! The thread on every node that brings what the backup shows to the claim gate: a successor, a rollback, or a
//! predecessor's late writes.

use std::{
    sync::Arc,
    time::{Duration, Instant},
};

use anyhow::Result;
use semel_core::id::ClusterId;

use super::{
    Location, Store,
    continuous::{POLL, REPORT_INTERVAL, Shared},
    predecessors::Predecessors,
    succession::Role,
};

/// Longest wait for storage that does not respond or fails, from when a starting node has a leader.
const START_WAIT: Duration = Duration::from_secs(3);
/// The same for storage that responds.
const START_WAIT_REACHABLE: Duration = Duration::from_secs(15);
/// Time between looks for a successor or a probe.
const LOOK_INTERVAL: Duration = Duration::from_secs(1);

/// Opens the gate if the first check takes too long (A4). A task of its own, because the thread may hang.
pub(super) async fn bound_start(shared: Arc<Shared>) {
    while shared.consensus.read_barrier().await.is_err() || shared.consensus.applied_cluster_id().is_none() {
        tokio::time::sleep(POLL).await;
    }
    let began = Instant::now();
    tokio::time::sleep(START_WAIT).await;
    while shared.progress.lock().is_reachable && began.elapsed() < START_WAIT_REACHABLE {
        tokio::time::sleep(POLL).await;
    }
    let progress = shared.progress.lock();
    if progress.must_check {
        return;
    }
    if progress.checked.is_none() && !shared.consensus.is_inactive() {
        tracing::warn!("continuous backup: could not check for a rollback or a successor; serving without the check");
    }
    shared.consensus.gate().set_checking(false);
}

pub(super) fn run(shared: &Shared) {
    let (mut root, mut due, mut reported) = (None, Instant::now(), None::<Instant>);
    let mut predecessors = Predecessors::default();
    while !shared.is_cancelled() {
        if let Some(cluster_id) = shared.consensus.applied_cluster_id().filter(|_| Instant::now() >= due) {
            due = Instant::now() + LOOK_INTERVAL;
            match look(shared, &mut root, &mut predecessors, cluster_id) {
                Ok(true) => shared.progress.lock().looked_at = Instant::now(),
                Ok(false) => due = Instant::now() + POLL,
                Err(_) if shared.is_cancelled() => return,
                Err(error) => {
                    root = None;
                    shared.progress.lock().is_reachable = false;
                    shared.succession.lock().restart_probe();
                    shared.metrics.backup_failures.inc();
                    if reported.is_none_or(|at| at.elapsed() >= REPORT_INTERVAL) {
                        reported = Some(Instant::now());
                        tracing::error!("continuous backup: could not check the backup: {error:#}");
                    }
                }
            }
        }
        std::thread::sleep(POLL / 2);
    }
}

/// Returns false while it waits for a leader or for the answer to a probe.
fn look(
    shared: &Shared,
    root: &mut Option<Store>,
    predecessors: &mut Predecessors,
    cluster_id: ClusterId,
) -> Result<bool> {
    let root = match root {
        // A directory is opened again, to notice a missing mount.
        Some(root) if matches!(shared.config.url, Location::S3 { .. }) => root,
        _ => root.insert(shared.open(&shared.config.url)?),
    };
    let role = shared.succession.lock().poll(shared, root);
    let is_checked = shared.progress.lock().checked == Some(cluster_id);
    // Also if the poll failed: storage that takes no writes can still show a rollback.
    let is_readable = role.is_err() && shared.progress.lock().is_reachable;
    let is_pending = shared.rollback.try_lock().is_some_and(|rollback| rollback.is_pending());
    if is_pending || (!is_checked && (is_readable || matches!(role, Ok(Role::Active)))) {
        if shared.barrier(root).is_err() {
            return Ok(false);
        }
        shared.rollback.lock().check(shared, root, cluster_id)?;
    }
    let role = role?;
    let covered = if role == Role::Active { predecessors.check(shared, root, !is_checked) } else { Ok(()) };
    if covered.is_ok() {
        let mut progress = shared.progress.lock();
        progress.checked = (role == Role::Active).then_some(cluster_id);
        progress.must_check = role != Role::Active;
        shared.consensus.gate().set_checking(progress.must_check);
    }
    if role == Role::Active {
        shared.succession.lock().answer_probe(shared, root)?;
    }
    covered.map(|()| role != Role::Candidate)
}

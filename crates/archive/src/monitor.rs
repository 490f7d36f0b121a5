//! The thread on every node that brings what the backup shows to the claim gate: a successor, a rollback, or a
//! predecessor's late writes.

use std::{
    path::Path,
    time::{Duration, Instant},
};

use anyhow::Result;
use semel_core::id::ClusterId;

use super::{
    Location, Store,
    continuous::{POLL, REPORT_INTERVAL, Shared},
    predecessors::Predecessors,
    seen,
    succession::Role,
};

/// Time between looks for a successor or a probe.
const LOOK_INTERVAL: Duration = Duration::from_secs(1);

pub(super) fn run(shared: &Shared, data_dir: &Path) {
    let (mut root, mut due, mut reported) = (None, Instant::now(), None::<Instant>);
    let mut predecessors = Predecessors::default();
    while !shared.is_cancelled() {
        if let Some(cluster_id) = shared.consensus.applied_cluster_id().filter(|_| Instant::now() >= due) {
            due = Instant::now() + LOOK_INTERVAL;
            shared.progress.lock().looks_since = Some(Instant::now());
            let looked = look(shared, &mut root, &mut predecessors, cluster_id, data_dir);
            shared.progress.lock().looks_since = None;
            shared.consensus.gate().set_failure(looked.as_ref().err().map(|error| format!("{error:#}")));
            match looked {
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

/// Returns false while it waits for a leader or for the answer to a probe, or must look again to open the gate.
fn look(
    shared: &Shared,
    root: &mut Option<Store>,
    predecessors: &mut Predecessors,
    cluster_id: ClusterId,
    data_dir: &Path,
) -> Result<bool> {
    let gate = shared.consensus.gate();
    let root = match root {
        // A directory is opened again, to notice a missing mount.
        Some(root) if matches!(shared.config.url, Location::S3 { .. }) => root,
        _ => root.insert(shared.open(&shared.config.url)?),
    };
    // Also once the gate is open: uploads to an empty mount point would hide the real backup, and spoil it when it is back.
    if shared.progress.lock().checked != Some(cluster_id) {
        seen::check_still_there(data_dir, &shared.config.url, root, cluster_id)?;
    }
    let role = shared.succession.lock().poll(shared, root);
    let is_first = shared.progress.lock().checked != Some(cluster_id) || gate.wait().is_some();
    // Also if the poll failed: storage that takes no writes can still show a rollback.
    let is_readable = role.is_err() && shared.progress.lock().is_reachable;
    let is_pending = shared.rollback.try_lock().is_some_and(|rollback| rollback.is_pending());
    let mut began_at = None;
    if is_pending || (is_first && (is_readable || matches!(role, Ok(Role::Active)))) {
        if shared.barrier(root).is_err() {
            return Ok(false);
        }
        // Not the position afterwards: another node may meanwhile find writes that this one has missed.
        began_at = Some(shared.position());
        shared.rollback.lock().check(shared, root, cluster_id)?;
    }
    let role = role?;
    if role != Role::Active {
        shared.progress.lock().checked = None;
        return Ok(role == Role::Inactive);
    }
    let covered = predecessors.check(shared, root, is_first);
    if let Ok(found_at) = &covered {
        shared.progress.lock().checked = Some(cluster_id);
        began_at.max(*found_at).into_iter().for_each(|position| gate.account(position));
    }
    shared.succession.lock().answer_probe(shared, root)?;
    seen::note(data_dir, &shared.config.url, root, cluster_id)?;
    covered.map(|_| gate.wait().is_none())
}

//! Keeps one cluster of a lineage active (A6): a restored cluster supersedes a stopped predecessor, never a running one.

use std::{
    path::PathBuf,
    time::{Duration, Instant},
};

use anyhow::{Context, Result};
use bytes::Bytes;
use semel_core::id::{ClusterId, LineageId, Position};
use semel_raft::{Inactive, Wait};
use semel_records::{data::Command, rules::State};

use super::{
    Catalog, Store, catalog, clusters,
    continuous::{Shared, check_not_full_backup},
    lineage::{self, Lineage, Marker},
    predecessors,
    rollback::clock_position,
    segment::EntryId,
};

/// How long a restored cluster waits for a sign of life from its predecessor.
const PROBE_WAIT: Duration = Duration::from_secs(5);
/// How many of a predecessor's newest segments are searched for the end of its writes.
const END_SEGMENTS_MAX: usize = 20;

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Role {
    Active,
    Inactive,
    /// Waits for the answer to a probe.
    Candidate,
}

/// What changes while a predecessor runs. One that uploads its log runs too, even if it answers no probe.
struct Activity {
    answer: Option<Bytes>,
    log_ends: Vec<Option<EntryId>>,
}

struct Probe {
    predecessors: Vec<ClusterId>,
    before: Activity,
    sent: Instant,
}

pub(super) struct Succession {
    data_dir: PathBuf,
    /// As stored in the data directory.
    inactive: Option<Inactive>,
    probe: Option<Probe>,
    answered: Option<Bytes>,
}

/// This node's lineage, and its cluster with the fence floor.
pub(super) fn identity(shared: &Shared) -> Result<(LineageId, Marker)> {
    let globals = shared.consensus.records().read().globals().clone();
    let formed = globals.formed.context("the cluster is not initialized")?;
    Ok((formed.lineage_id, Marker { cluster_id: formed.cluster_id, position: globals.fence_floor }))
}

/// Whether the cluster has just become read-only for a final backup. An unreadable segment doesn't show that.
fn has_ended_writes(catalog: &Catalog) -> Result<bool> {
    let newest = catalog.log.iter().rev().take(END_SEGMENTS_MAX);
    for archived in newest.flat_map(|name| catalog.segment(*name)).flat_map(|segment| segment.entries) {
        let Some(entry) = archived.decode()? else { continue };
        if entry.commands.iter().any(|command| matches!(command.admin_command(), Some(Command::WritesEnded(_)))) {
            return Ok(true);
        }
    }
    Ok(false)
}

impl Succession {
    pub(super) fn new(data_dir: PathBuf, inactive: Option<Inactive>) -> Self {
        Self { data_dir, inactive, probe: None, answered: None }
    }

    /// Reads the lineage's objects and acts on them. Every node does so, and needs no quorum to stop serving.
    pub(super) fn poll(&mut self, shared: &Shared, root: &Store) -> Result<Role> {
        let (lineage_id, own) = identity(shared)?;
        let lineage = Lineage::at(root, lineage_id);
        let active = lineage.active()?;
        shared.progress.lock().is_reachable = true;
        let known = self.inactive.filter(|known| known.cluster_id == own.cluster_id);
        let predecessors = match active {
            Some(active) if active.cluster_id == own.cluster_id => return self.set_active(shared, active),
            _ if known.is_some_and(|known| !known.is_copy) => return Ok(Role::Inactive),
            Some(active) if active.position >= own.position => {
                let inactive = Inactive { cluster_id: own.cluster_id, active: active.cluster_id, is_copy: false };
                let role = self.set(shared, Some(inactive));
                let has_backup = catalog::head(&root.child(own.cluster_id)).map_or(true, |head| head.is_some());
                shared.progress.lock().owes_upload = has_backup;
                return role;
            }
            Some(active) => vec![active.cluster_id],
            None if own.position == Position(0) || clusters(root)?.contains(&own.cluster_id) => Vec::new(),
            None => lineage::members(root, lineage_id)?,
        };
        if let Some(&active) = predecessors.first() {
            let copy = Some(Inactive { cluster_id: own.cluster_id, active, is_copy: true });
            if lineage.is_copy(own.cluster_id)? {
                return self.set(shared, copy);
            }
            match self.is_any_running(root, &lineage, predecessors)? {
                None => return Ok(Role::Candidate),
                // The answer may have come from a node of this cluster that has just taken over.
                Some(_) if lineage.active()?.is_some_and(|now| now.cluster_id != active) => return Ok(Role::Candidate),
                Some(true) => {
                    lineage.mark_copy(own.cluster_id, active)?;
                    return self.set(shared, copy);
                }
                Some(false) => {
                    tracing::info!(predecessor = %active, "continuous backup: superseding a stopped cluster");
                    predecessors::record(shared, root, lineage_id, own)?;
                }
            }
        }
        shared.barrier(root)?;
        check_not_full_backup(root)?;
        lineage.activate(own)?;
        self.set_active(shared, own)
    }

    /// None until the probe is answered or has timed out.
    fn is_any_running(
        &mut self,
        root: &Store,
        lineage: &Lineage,
        predecessors: Vec<ClusterId>,
    ) -> Result<Option<bool>> {
        let read_at = Instant::now();
        let log_ends = predecessors.iter().map(|id| catalog::log_end(&root.child(id))).collect::<Result<_>>()?;
        let activity = Activity { answer: lineage.last_answer()?, log_ends };
        match self.probe.as_ref().filter(|probe| probe.predecessors == predecessors) {
            Some(probe) if probe.before.answer != activity.answer => Ok(Some(true)),
            Some(probe) if read_at < probe.sent + PROBE_WAIT => Ok(None),
            // The log is judged only now, because the uploads that lead to a final backup can arrive one by one.
            Some(probe) => {
                let ends = probe.before.log_ends.iter().zip(&activity.log_ends);
                for (id, (before, now)) in predecessors.iter().zip(ends) {
                    if before != now && !has_ended_writes(&Catalog::read(root, *id)?)? {
                        return Ok(Some(true));
                    }
                }
                Ok(Some(false))
            }
            None => {
                lineage.probe()?;
                self.probe = Some(Probe { predecessors, before: activity, sent: Instant::now() });
                Ok(None)
            }
        }
    }

    /// Starts the wait again. While the storage failed, the predecessor could not answer either.
    pub(super) fn restart_probe(&mut self) {
        self.probe = None;
    }

    /// Answers a new probe, if this cluster can still take writes.
    pub(super) fn answer_probe(&mut self, shared: &Shared, root: &Store) -> Result<()> {
        let lineage = Lineage::at(root, identity(shared)?.0);
        let probe = lineage.last_probe()?;
        let has_ended = shared.consensus.records().read().ended().is_some();
        if probe != self.answered && !has_ended && shared.barrier(root).is_ok() {
            lineage.answer()?;
            self.answered = probe;
        }
        Ok(())
    }

    /// Makes this cluster the active one, and returns false if it was. It lacks the other's writes, so it goes into
    /// quarantine first, with fences above the other's.
    pub(super) fn take_over(&mut self, shared: &Shared, root: &Store) -> Result<bool> {
        shared.barrier(root)?;
        if self.poll(shared, root)? == Role::Active {
            return Ok(false);
        }
        let (lineage_id, own) = identity(shared)?;
        let lineage = Lineage::at(root, lineage_id);
        let other = lineage.active()?.map(|active| active.position).unwrap_or_default();
        shared.quarantine(root, clock_position().max(other).max(own.position), None)?;
        let own = identity(shared)?.1;
        predecessors::record(shared, root, lineage_id, own)?;
        lineage.activate(own)?;
        self.set_active(shared, own)?;
        Ok(true)
    }

    fn set_active(&mut self, shared: &Shared, active: Marker) -> Result<Role> {
        if self.inactive.is_some() {
            // After a take-over, the other cluster's cancellations and stops must come before the first claim.
            shared.progress.lock().checked = None;
            shared.consensus.gate().begin_wait(Wait::Repair(active.position));
        }
        self.set(shared, None)
    }

    fn set(&mut self, shared: &Shared, inactive: Option<Inactive>) -> Result<Role> {
        self.probe = None;
        shared.consensus.gate().set_inactive(inactive);
        if inactive != self.inactive {
            Inactive::store(&self.data_dir, inactive)?;
            self.inactive = inactive;
            match inactive {
                Some(inactive) => tracing::error!("{inactive}"),
                None => tracing::info!("this cluster is now the active one"),
            }
        }
        Ok(if inactive.is_some() { Role::Inactive } else { Role::Active })
    }
}

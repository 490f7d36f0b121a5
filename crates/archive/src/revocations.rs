//! Finds what a lost history has revoked: tokens, outcomes, keys and calls.
//!
//! A restore and a running cluster read it in the same way, and the state machine repeats it by the same rule.

use std::collections::HashMap;

use anyhow::{Context, Error, Result, anyhow};
use semel_core::id::{Position, Time};
use semel_raft::Wait;
use semel_records::{
    codec::{self, keys::StoreKey},
    data::{Head, Name, RecordRef, Revocation, Stored, Token},
    rules::{
        State,
        restore::{losses::loss, revocation},
    },
};
use semel_storage::store::{records::Records, snapshot::read::SnapshotRows};

use super::{
    Catalog,
    catalog::{DATA, SnapshotName},
    continuous::Shared,
    lineage,
    replay::download,
    snapshot::{self, Parts},
    store::TRANSFER_TIMEOUT,
};

/// The revocations of one backup.
struct Scan<'a> {
    catalog: &'a Catalog,
    /// The last log entry that is covered.
    index: u64,
    found: Vec<Revocation>,
    /// Why the last segment or snapshot could not be read.
    failure: Option<Error>,
    /// Why `found` may be incomplete.
    unreadable: Option<Error>,
}

impl<'a> Scan<'a> {
    /// Reads what came after this log entry, and not before this time. The next snapshot stands in for unreadable log.
    fn after(catalog: &'a Catalog, (index, time): (u64, Time)) -> Self {
        let mut scan = Self { catalog, index, found: Vec::new(), failure: None, unreadable: None };
        let names: Vec<_> =
            catalog.log.iter().filter(|name| !name.is_gap && name.last.index > index).copied().collect();
        for (name, segment) in download(catalog, &names) {
            match segment.and_then(|segment| segment.entries.iter().map(|entry| entry.decode()).collect()) {
                Ok::<Vec<_>, _>(entries) => {
                    scan.bridge(name.first - 1);
                    for entry in entries.into_iter().flatten() {
                        let commands = entry.commands.iter().map(|command| command.command());
                        scan.found.extend(commands.flat_map(|command| revocation::of_command(command, entry.time)));
                    }
                    scan.index = scan.index.max(name.last.index);
                }
                Err(error) => scan.failure = Some(error),
            }
        }
        scan.bridge(catalog.end());
        scan.found.retain(|revocation| revocation.time().is_none_or(|at| at >= time));
        scan
    }

    /// Covers the log up to entry `to` by a snapshot, unless it is covered already.
    fn bridge(&mut self, to: u64) {
        for name in self.catalog.snapshots.iter().filter(|name| name.last.index >= to) {
            if self.index < to {
                match self.read_snapshot(*name) {
                    Ok(()) => self.index = name.last.index,
                    Err(error) => self.failure = Some(error),
                }
            }
        }
        if self.index < to && self.unreadable.is_none() {
            let missing = anyhow!("{} lacks log entry {}", self.catalog.store, self.index + 1);
            self.unreadable = Some(self.failure.take().unwrap_or(missing));
        }
    }

    fn rows(&self, name: SnapshotName) -> Result<impl Iterator<Item = Result<(StoreKey, bytes::Bytes)>> + use<>> {
        let store = self.catalog.snapshot(name).child(DATA);
        let rows = SnapshotRows::of(Parts::open(&store, snapshot::manifest(&store)?.parts))?;
        Ok(rows.map(|row| row.map_err(Error::from).and_then(|(key, value)| Ok((StoreKey::decode(&key)?, value)))))
    }

    fn read_snapshot(&mut self, name: SnapshotName) -> Result<()> {
        // With the time of each cancellation, the window that it has, and its other names.
        let mut cancelled = HashMap::<RecordRef, (Time, u32, Vec<Name>)>::new();
        for row in self.rows(name)? {
            match row? {
                (StoreKey::Token(id), value) if codec::decode::<Token>(&value)?.revoked_at.is_some() => {
                    self.found.push(Revocation::Token { id, tenant: None });
                }
                (StoreKey::Head(record), value) => {
                    let head = codec::decode::<Head>(&value)?;
                    self.found.extend(revocation::of_bar(&record, &head, name.time));
                    if head.terms.function.as_ref().is_some_and(|call| call.is_stopped) {
                        self.found.push(Revocation::Call(record.clone(), name.time));
                    }
                    match head.stored {
                        Stored::Completed(_, done) => {
                            self.found.extend(done.forgotten.map(|at| Revocation::Outcome(record, at)));
                        }
                        Stored::Cancelled { grant, .. } => {
                            // It may have had labels, which were erased.
                            self.found.push(Revocation::Outcome(record.clone(), grant.granted.at));
                            cancelled.insert(record, (grant.granted.at, grant.evidence_s, Vec::new()));
                        }
                        Stored::Indeterminate(grant, _) if head.terms.is_barred => {
                            cancelled.insert(record, (name.time, grant.evidence_s, Vec::new()));
                        }
                        _ => {}
                    }
                }
                _ => {}
            }
        }
        // A name can come before the record that it is reserved for, so the rows are read again.
        for row in self.rows(name)?.take_while({
            let is_needed = !cancelled.is_empty();
            move |_| is_needed
        }) {
            let (StoreKey::Head(record), value) = row? else { continue };
            for holder in codec::decode::<Head>(&value)?.holders().unwrap_or_default() {
                if let Some((.., names)) = cancelled.get_mut(&holder.name.within(&record.tenant)) {
                    names.push(Name::of(&record));
                }
            }
        }
        let keys = cancelled.into_iter();
        self.found.extend(keys.map(|(record, (at, evidence_s, names))| Revocation::Key {
            record,
            names,
            evidence_s: Some(evidence_s),
            at,
        }));
        Ok(())
    }
}

/// The last entry of the newest snapshot that is not later than `time`, or 0.
pub(super) fn snapshot_before(catalog: &Catalog, time: Time) -> u64 {
    catalog.snapshots.iter().rfind(|name| name.time <= time).map_or(0, |name| name.last.index)
}

/// Repeats on a running cluster what a backup has after this log entry and time. What the cluster has done from position
/// `floor` on came after the loss.
///
/// # Errors
/// Also if part of the backup is unreadable, unless an operator or another member has ended the gate's wait.
pub(super) fn repeat(shared: &Shared, catalog: &Catalog, after: (u64, Time), floor: Position) -> Result<()> {
    let Scan { found, unreadable, .. } = Scan::after(catalog, after);
    let repeated = catalog.store.wait(TRANSFER_TIMEOUT, shared.consensus.repeat_revocations(floor, &found))?;
    repeated.context("could not repeat lost revocations")?;
    let is_waived = loss(&*shared.consensus.records().read()).revocations.are_waived;
    let Some(error) = unreadable else { return Ok(()) };
    if !is_waived && matches!(shared.consensus.gate().wait(), Some(Wait::Repair(_))) {
        return Err(error);
    }
    tracing::warn!("continuous backup: some lost revocations were not repeated: {error:#}");
    Ok(())
}

/// Repeats in a rebuilt state what its cluster, or another of its lineage, has revoked later, and returns what changed
/// that state. Its time and position stay. `is_earlier`: the state is not the backup's newest.
pub fn carry_forward(
    catalog: &Catalog,
    records: &Records,
    is_earlier: bool,
    warn: &mut dyn FnMut(String),
) -> Result<Vec<Revocation>> {
    let globals = records.read().globals().clone();
    let mut others = Vec::new();
    let members = globals.formed.as_ref().map(|formed| lineage::members(&catalog.root, formed.lineage_id));
    for id in members.transpose()?.into_iter().flatten().filter(|id| *id != catalog.cluster_id) {
        if Catalog::read_recent(&catalog.root, id)?.last_time() > globals.time {
            others.push(Catalog::read(&catalog.root, id)?);
        }
    }
    let mut carried = Vec::new();
    for catalog in is_earlier.then_some(catalog).into_iter().chain(&others) {
        let Scan { found, unreadable, .. } =
            Scan::after(catalog, (snapshot_before(catalog, globals.time), globals.time));
        let unknown = unreadable.map(|error| warn(format!("{error:#}"))).map(|()| Revocation::Unknown);
        for revocation in found.into_iter().chain(unknown) {
            records.edit(|state| carried.extend(revocation::carry_forward(state, &revocation).then_some(revocation)));
            if !records.has_room() {
                records.flush()?;
            }
        }
    }
    if let Err(refusal) = revocation::check_none_missing(&*records.read()) {
        warn(refusal.detail.to_string());
    }
    Ok(carried)
}

/// The time of the newest write that any cluster of this lineage has uploaded.
///
/// # Errors
/// The storage's.
pub fn last_write(catalog: &Catalog, records: &Records) -> Result<Time> {
    let formed = records.read().globals().formed.clone();
    let members = formed.map(|formed| lineage::members(&catalog.root, formed.lineage_id)).transpose()?;
    let mut others = members.into_iter().flatten().filter(|id| *id != catalog.cluster_id);
    others.try_fold(catalog.last_time(), |last, id| Ok(last.max(Catalog::read_recent(&catalog.root, id)?.last_time())))
}

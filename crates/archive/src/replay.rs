//! Point-in-time recovery: loads a snapshot of a continuous backup and applies the log after it.

use std::{sync::Arc, thread};

use anyhow::{Context, Result, anyhow, bail, ensure};
use semel_core::{id::Time, limits};
use semel_records::codec::KeyRow;
use semel_storage::{
    backup::{
        manifest::{Manifest, time_text},
        ring::Ring,
    },
    progress::{self, Step},
    store::{
        engine::{Batch, EngineCause, EngineError},
        records,
        records::{Mark, Records},
        snapshot::read::SnapshotRows,
    },
};

use super::{
    Catalog, Scratch,
    catalog::{DATA, LogName, SnapshotName, TENANTS},
    segment::{EntryId, Segment},
    snapshot::{self, Parts},
};

/// Segments downloaded at once. There is one for each second, so latency dominates.
const DOWNLOADS_MAX: usize = 16;

/// The state at `to`, or the newest one. `warn` hears of damage that does not affect the result.
pub fn rebuild(
    catalog: &Catalog,
    to: Option<Time>,
    scratch: &Scratch,
    warn: &mut dyn FnMut(String),
) -> Result<Records> {
    let store = &catalog.store;
    let oldest = catalog.snapshots.first().with_context(|| format!("{store} has no complete snapshot"))?;
    ensure!(
        to.is_none_or(|to| to >= oldest.time),
        "the backup begins at {}; pass a later --to, or --cluster with the id of a predecessor",
        time_text(oldest.time)
    );
    if catalog.head.is_none() {
        warn(format!("{store}/head is missing or damaged, so a loss of the newest log segments can't be detected"));
    }
    for name in catalog.snapshots.iter().rev().filter(|name| to.is_none_or(|to| name.time <= to)) {
        let records = match load(catalog, *name, scratch) {
            Ok(records) => records,
            Err(error) => {
                warn(format!("could not load the snapshot of {}: {error:#}", time_text(name.time)));
                continue;
            }
        };
        if let Err(error) = apply_log(catalog, name.last, to, &records) {
            let reached = records.figures().time;
            if to != Some(reached) {
                let reached = time_text(reached);
                bail!("{error:#}. To restore what comes before that, pass --to {reached}");
            }
            warn(format!("the log can't be read past this point: {error:#}"));
        }
        return Ok(records);
    }
    bail!("{store} has no usable snapshot")
}

/// A snapshot's manifest and its key ring without keys, checked against its name.
pub(super) fn describe(catalog: &Catalog, name: SnapshotName) -> Result<(Manifest, Ring)> {
    let store = catalog.snapshot(name);
    let manifest = snapshot::manifest(&store.child(DATA))?;
    let ring = Ring::decode(&store.get(TENANTS, limits::KEY_RING_BYTES_MAX)?)
        .with_context(|| format!("{store}/{TENANTS} is damaged"))?;
    let origin = manifest.origin;
    ensure!(
        (origin.cluster_id, origin.cluster_time, origin.position) == (catalog.cluster_id, name.time, ring.position),
        "{store} is damaged: its contents do not match its name"
    );
    Ok((manifest, ring))
}

fn load(catalog: &Catalog, name: SnapshotName, scratch: &Scratch) -> Result<Records> {
    let (manifest, ring) = describe(catalog, name)?;
    let rows = SnapshotRows::of(Parts::open(&catalog.snapshot(name).child(DATA), manifest.parts))?;
    let mut rows = rows.map(|row| row.map_err(|error| EngineError::Source(EngineCause::new(error))));
    let engine = scratch.engine()?;
    records::loaded(Arc::clone(&engine), &mut rows).inspect_err(|_| engine.retire())?;
    let mut batch = Batch::new();
    for entry in &ring.entries {
        let (key, value) = KeyRow::Ring(entry.tenant.clone(), entry.stored()?).stored();
        batch.put(key.encode(), value.expect("a ring row has a value"));
    }
    if !ring.entries.is_empty() {
        engine.write(batch)?;
    }
    Ok(Records::open(engine)?)
}

/// Downloads segments, several at a time, and yields them in order.
pub(super) fn download(catalog: &Catalog, names: &[LogName]) -> impl Iterator<Item = (LogName, Result<Segment>)> {
    names.chunks(DOWNLOADS_MAX).flat_map(move |batch| {
        thread::scope(|scope| {
            let started: Vec<_> = batch.iter().map(|name| scope.spawn(|| (*name, catalog.segment(*name)))).collect();
            started.into_iter().map(|thread| thread.join().expect("a download does not panic")).collect::<Vec<_>>()
        })
    })
}

pub(super) fn other_history(catalog: &Catalog, name: LogName) -> anyhow::Error {
    anyhow!("{}/log/{name} belongs to a different history: two copies of the cluster wrote here", catalog.store)
}

fn apply_log(catalog: &Catalog, mut last: EntryId, to: Option<Time>, records: &Records) -> Result<()> {
    let first = last.index;
    for (name, segment) in download(catalog, &catalog.chain(first)) {
        progress::report(Step::Replaying, last.index - first, catalog.end() - first);
        let segment = segment?;
        for archived in segment.following(last).ok_or_else(|| other_history(catalog, name))? {
            let Some(entry) = archived.decode()? else { continue };
            if to.is_some_and(|to| entry.time > to) {
                return Ok(());
            }
            records.apply(Mark::default(), Some(&entry));
            if !records.has_room() {
                records.flush()?;
            }
        }
        last = name.last;
    }
    ensure!(last.index >= catalog.end(), "{} has a gap: log entry {} is missing", catalog.store, last.index + 1);
    Ok(())
}

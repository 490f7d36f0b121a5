//! Tests of snapshot files: corruption, disk failures at every call, and that a good file always remains.

mod compressed;
mod damage;
mod faults;
mod golden;
mod inbox;
mod life;
mod scrub;

use std::{path::Path, sync::Arc};

use bytes::Bytes;
use semel_runtime::blocking_pool;

use super::{
    SnapshotError, SnapshotMeta, SnapshotOwner,
    store::{Snapshot, SnapshotStore},
    write::{self, Encoding, RowsWriter},
};
use crate::{
    disk::{Disk, Mode, fault::FaultDisk},
    store::{
        engine::{Batch, Engine, KeyRange, Row},
        memory::MemoryEngine,
        records::Records,
    },
};

const DIR: &str = "/node/snapshots";
const OWNER: SnapshotOwner = SnapshotOwner { lineage: [0x11; 16], cluster: [0x22; 16] };

fn meta(index: u64) -> SnapshotMeta {
    SnapshotMeta {
        lineage: OWNER.lineage,
        cluster: OWNER.cluster,
        index,
        term: 3,
        position: index * 2,
        cluster_time_ms: 1_700_000_000_000 + index,
        log_id: Bytes::from_static(b"\x03\x00\x07"),
        membership: Bytes::from_static(b"one, two, three"),
    }
}

fn rows(count: u64, salt: u64) -> Vec<Row> {
    (0..count)
        .map(|n| (Bytes::from(format!("key-{n:06}")), Bytes::from(format!("value {} of {salt}", n * salt))))
        .collect()
}

/// An engine that holds `rows`, and nothing else.
fn engine_with(rows: &[Row]) -> MemoryEngine {
    let engine = MemoryEngine::new();
    engine.load_sorted(&mut rows.iter().cloned().map(Ok), Batch::new()).expect("loading into memory succeeds");
    engine
}

fn open(disk: &FaultDisk) -> Result<Arc<SnapshotStore>, SnapshotError> {
    let local = [Bytes::from_static(b"local")];
    SnapshotStore::open(Arc::new(disk.clone()), DIR, OWNER, local).map(Arc::new)
}

fn build(store: &SnapshotStore, index: u64) -> Result<Snapshot, SnapshotError> {
    store.build(&meta(index), engine_with(&rows(40, index)).snapshot().expect("a view"))
}

/// Loads a snapshot into an engine and returns its rows. The last row serves as the key that marks the load as
/// complete.
fn loaded(store: &SnapshotStore, snapshot: &Snapshot) -> Result<Vec<Row>, SnapshotError> {
    let engine = MemoryEngine::new();
    store.load(snapshot, &engine, b"key-000039", [])?;
    let rows = engine.scan(&KeyRange::all())?;
    Ok(rows.collect::<Result<_, _>>()?)
}

/// Writes a snapshot file at `path` with chunks of this size.
fn write_file(disk: &FaultDisk, path: impl AsRef<Path>, meta: &SnapshotMeta, rows: &[Row], chunk_bytes: usize) {
    let path = path.as_ref();
    disk.create_dir_all(path.parent().expect("the path has a parent")).expect("created");
    let file = disk.open(path, Mode::CreateNew).expect("created");
    let mut writer = RowsWriter::begin(file, meta, Encoding::Plain, chunk_bytes).expect("begun");
    for (key, value) in rows {
        writer.row(key, value).expect("written");
    }
    writer.end().expect("ended");
    disk.sync_dir(path.parent().expect("the path has a parent")).expect("synced");
}

#[test]
fn the_pacing_estimate_matches_the_passes_of_a_snapshot() {
    let store = open(&FaultDisk::new()).unwrap();
    let rows: Vec<Row> = rows(2000, 1).into_iter().map(|(key, _)| (key, vec![7; 1000].into())).collect();
    let work = write::work_for(&Records::open(Arc::new(MemoryEngine::new())).unwrap());
    let passes = work.run_throttled(u64::MAX, || {
        let built = store.build(&meta(1), engine_with(&rows).snapshot().unwrap()).unwrap();
        blocking_pool::throttled_bytes_done().unwrap() as f64 / built.bytes as f64
    });
    assert_eq!(passes.round(), work.passes as f64);
}

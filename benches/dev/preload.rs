//! Memory and restart time of a node with more records than there is time to complete.
//!
//! The node completes 30 records, of which 29 expire. Copies of their rows under other hashes are then bulk-loaded into
//! its store. Copies of so few records compress too well to say anything about disk use; `benches/large.py` uses more.

use std::{
    path::Path,
    sync::Arc,
    time::{Duration, Instant},
};

use bytes::Bytes;
use semel::proto::v1;
use semel_records::{
    codec::{
        self,
        keys::{DEADLINES, HEADS, META_GLOBALS, StoreKey},
    },
    data::{Counters, Globals},
    rules::index::search::INDEX,
};
use semel_storage::store::{
    directory::{EngineDirectory, EngineKind},
    engine::{KeyRange, Row},
    records::OpenEngine,
};

use super::{
    Asked,
    callers::{Run, claim_of, completion_of, drive, heading, print, read_back},
    fill::CONCURRENT,
    measure::body,
    node::{Dev, tell},
};

/// Bytes of the record's hash, with which its keys end.
const HASH_BYTES: usize = 16;

pub async fn preload(asked: &Asked, dir: &Path, records: u64) {
    let dev = Dev::start(dir, asked);
    let client = dev.clients(1).await.remove(0);
    let kept = "0".repeat(36);
    for number in 0..30 {
        let (key, replay_s) = (&format!("{number:036}"), (number > 0).then_some(1));
        let granted = client.claim(v1::ClaimRequest { replay_s, ..claim_of(key) }).await.expect("it is granted");
        client.complete(completion_of(key, granted.fence())).await.expect("it is completed");
    }
    tokio::time::sleep(Duration::from_secs(4)).await;
    dev.stop();
    let began = Instant::now();
    load_copies(&dir.join("data/store"), records);
    println!("loaded {records} records in {:.1?}", began.elapsed());
    let mut sampled = vec![(kept.clone(), body(&kept))];
    for after in ["the load", "SIGKILL"] {
        let began = Instant::now();
        let dev = Dev::start(dir, asked);
        let clients = dev.clients(asked.sessions).await;
        read_back(&clients[0], &sampled[sampled.len() - 1..]).await;
        println!("the start after {after} took {:.1?} to its first answer", began.elapsed());
        read_back(&clients[0], &sampled).await;
        tell(&dev, "after the start");
        let (run, time) = (Run { counts: false.into(), ..Run::of(u64::MAX) }, Duration::from_secs_f64(asked.seconds));
        let (seen, figures) = drive(&dev, &clients, CONCURRENT, Arc::new(run), Some(time)).await;
        heading();
        print(CONCURRENT, &seen, &figures, &dev.pid());
        tell(&dev, "under load");
        sampled.extend(seen.into_iter().flat_map(|one| one.sampled));
    }
}

/// Copies every record of a stopped node's store until it has at least `records`, and their search index entries with them.
pub fn load_copies(store: &Path, records: u64) {
    let engines = EngineDirectory::new(store, EngineKind::Fjall);
    let old = OpenEngine::open(&engines).expect("the store opens");
    let rows: Vec<Row> = old.scan(&KeyRange::all()).and_then(Iterator::collect).expect("the store is read");
    let mut heads: Vec<_> = rows.iter().filter(|(key, _)| key[0] == HEADS).collect();
    heads.sort_by_key(|(key, _)| split(key).1);
    let originals = heads.iter().filter(|(key, _)| !split(key).0.ends_with(&INDEX.0)).count() as u64;
    assert!(originals > 0, "the store should be fjall's and hold records");
    let times = records.div_ceil(originals).max(1);
    let spacing = u128::MAX / u128::from(times) / heads.len() as u128;
    // Hashes ascend with the round and the original's number, and their low bits don't compress.
    let copy = &|(key, value): &Row, round: u64, original: usize| {
        let number = u128::from(round) * heads.len() as u128 + original as u128;
        let hash = spacing * number + number.wrapping_mul(0x9e37_79b9_7f4a_7c15_f39c_c060_5ced_c835) % spacing;
        Ok((Bytes::from([split(key).0, &hash.to_be_bytes()].concat()), value.clone()))
    };
    let original = |key: &[u8]| heads.binary_search_by(|(head, _)| split(head).1.cmp(split(key).1));
    let copied = rows.iter().filter(|(key, _)| [HEADS, DEADLINES].contains(&key[0]));
    let copied: Vec<_> = copied.filter_map(|row| Some((row, original(&row.0).ok()?))).collect();
    let mut copies = copied.chunk_by(|(one, _), (next, _)| split(&one.0).0 == split(&next.0).0).flat_map(|group| {
        (1..times).flat_map(move |round| group.iter().map(move |(row, original)| copy(row, round, *original)))
    });
    let originals: Vec<_> = rows.iter().map(|row| (row.0.clone(), Some(recounted(row, times)))).collect();
    engines.fresh().and_then(|new| new.load_sorted(&mut copies, originals.into())).expect("the copies are loaded");
    old.retire();
}

/// A record's key as its prefix and its hash.
fn split(key: &[u8]) -> (&[u8], &[u8]) {
    key.split_at(key.len() - HASH_BYTES)
}

/// The value of a row once every record exists so many times.
fn recounted((key, value): &Row, times: u64) -> Bytes {
    let scaled = |one: Counters| Counters { records: one.records * times, bytes: one.bytes * times, ..one };
    match StoreKey::decode(key).expect("the key is valid") {
        StoreKey::Counters(..) => codec::encode(&scaled(codec::decode(value).expect("the counters are valid"))),
        StoreKey::Meta(name) if name == META_GLOBALS => {
            let mut globals: Globals = codec::decode(value).expect("the globals are valid");
            globals.total = scaled(globals.total);
            codec::encode(&globals)
        }
        _ => value.clone(),
    }
}

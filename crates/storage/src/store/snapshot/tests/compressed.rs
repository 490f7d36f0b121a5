//! Format version 2.

use semel_core::limits::{SNAPSHOT_FRAME_BYTES_MAX, SNAPSHOT_ROW_BYTES_MAX};
use semel_fuzz::Target;

use super::{
    super::{
        compression::{compress, decompress},
        format::{Damage, FRAME_HEAD_BYTES, ROW_HEAD_BYTES},
        read::SnapshotRows,
    },
    golden::{golden_meta, golden_rows},
    *,
};
use crate::disk::File;

const GOLDEN: &[u8] = include_bytes!("../../../../../../tests/golden/snapshot-v2/four-rows.semel");

fn new_file() -> (FaultDisk, Arc<dyn File>) {
    let disk = FaultDisk::new();
    disk.create_dir_all(Path::new("/d")).unwrap();
    let file = disk.open(Path::new("/d/f"), Mode::CreateNew).unwrap();
    (disk, file)
}

fn written(rows: &[Row], encoding: Encoding) -> Vec<u8> {
    let (disk, file) = new_file();
    write::write_rows_as(file, &golden_meta(), &mut rows.iter().cloned().map(Ok), encoding).unwrap();
    disk.contents("/d/f").unwrap()
}

fn read(bytes: &[u8]) -> Result<Vec<Row>, SnapshotError> {
    let (_disk, file) = new_file();
    file.write_at(bytes, 0).unwrap();
    SnapshotRows::of(file)?.collect()
}

fn body(rows: &[u8]) -> Vec<u8> {
    compress(rows).unwrap().split_off(FRAME_HEAD_BYTES + 1)
}

#[test]
fn version_2_matches_its_golden_file() {
    let rows = [golden_rows(), vec![("d".into(), "four".repeat(50).into())]].concat();
    let ours = written(&rows, Encoding::Zstd);
    assert_eq!(read(GOLDEN).unwrap(), rows);
    // Compare only up to the first frame of rows, because another zstd release may compress differently.
    assert_eq!(ours[..103], GOLDEN[..103]);
    assert_eq!(read(&ours).unwrap(), rows);
}

#[test]
fn many_chunks_round_trip_and_shrink() {
    let rows = rows(10_000, 7);
    let compressed = written(&rows, Encoding::Zstd);
    assert!(3 * compressed.len() < written(&rows, Encoding::Plain).len());
    assert!(read(&compressed).unwrap() == rows);
    let (_disk, file) = new_file();
    file.write_at(&compressed, 0).unwrap();
    let bytes: usize = rows.iter().map(|(key, value)| key.len() + value.len()).sum();
    assert_eq!(SnapshotRows::of(file).unwrap().uncompressed_bytes(), bytes as u64);
}

#[test]
fn the_largest_row_fits_even_if_it_does_not_compress() {
    let words = (0..SNAPSHOT_ROW_BYTES_MAX / 16).map(|n| xxhash_rust::xxh3::xxh3_128(&n.to_le_bytes()).to_le_bytes());
    let noise = Bytes::from(words.collect::<Vec<_>>().into_flattened());
    let rows =
        [("a".into(), noise.slice(noise.len() - (127 << 10)..)), ("b".into(), noise.slice(ROW_HEAD_BYTES + 1..))];
    assert!(read(&written(&rows, Encoding::Zstd)).unwrap() == rows);
}

#[test]
fn every_flip_and_truncation_is_damage() {
    for at in 0..GOLDEN.len() {
        let mut flipped = GOLDEN.to_vec();
        flipped[at] ^= 1 << (at % 8);
        for bytes in [&flipped, &GOLDEN[..at]] {
            assert!(matches!(read(bytes), Err(SnapshotError::Damaged { .. })), "byte {at}");
        }
    }
}

#[test]
fn decompression_is_bounded_by_the_declared_length() {
    let too_long = SNAPSHOT_FRAME_BYTES_MAX + 1;
    assert_eq!(decompress(&body(&vec![0; too_long])).err(), Some(Damage::Length(too_long as u64)));
    for declared in [0_u32, 999, 1001] {
        let mut body = body(&[0; 1000]);
        body[..4].copy_from_slice(&declared.to_le_bytes());
        assert_eq!(decompress(&body), Err(Damage::Fields));
    }
}

#[test]
fn fuzz_snapshot_chunk() {
    let good = vec![body(b"short"), body(&written(&rows(60, 5), Encoding::Plain))];
    Target { name: "snapshot-chunk", good, words: &[], cases: 3000 }.run(
        |_| {},
        |body| decompress(body).inspect(|rows| assert_eq!((rows.len() as u32).to_le_bytes(), body[..4])).is_ok(),
    );
}

//! Resumable snapshot transfers.

use semel_core::limits::DISK_PIECE_BYTES;

use super::*;
use crate::{
    disk::fault::Crash,
    store::inbox::{FileId, Inbox},
};

fn source(value_bytes: usize) -> (FileId, Vec<u8>) {
    let disk = FaultDisk::new();
    let store = open(&disk).unwrap();
    let mut rows = rows(40, 1).into_iter().map(|(key, _)| Ok((key, vec![7; value_bytes].into())));
    let snapshot = store.build_of(&meta(5), &mut rows).unwrap();
    (FileId::of(&store, &snapshot).unwrap(), disk.contents(&snapshot.path).unwrap())
}

/// Sends the part of `bytes` that the inbox lacks, and returns the offset at which that began.
fn send(inbox: &Inbox, id: FileId, bytes: &[u8]) -> u64 {
    let start = inbox.resume(id).unwrap();
    for (piece, offset) in bytes[start as usize..].chunks(DISK_PIECE_BYTES).zip((start..).step_by(DISK_PIECE_BYTES)) {
        inbox.append(id, offset, piece).unwrap();
    }
    start
}

#[test]
fn a_transfer_resumes_after_a_power_loss() {
    let ((id, bytes), disk) = (source(65_000), FaultDisk::new());
    send(&Inbox::open(open(&disk).unwrap()).unwrap(), id, &bytes[..2_500_000]);
    for crash in [Crash::LoseUnsynced, Crash::Tear(1), Crash::Tear(2)] {
        let disk = disk.crashed(crash);
        let inbox = Inbox::open(open(&disk).unwrap()).unwrap();
        assert!(matches!(inbox.finish(id), Err(SnapshotError::WrongLength { .. })));
        assert!(send(&inbox, id, &bytes) > 0);
        let snapshot = inbox.finish(id).unwrap();
        assert!(disk.contents(&snapshot.path).unwrap() == bytes);
        assert_eq!(send(&inbox, id, &bytes), id.bytes, "a lost response costs no second transfer");
        assert_eq!((inbox.finish(id).unwrap(), disk.paths().len()), (snapshot, 1));
    }
}

#[test]
fn only_an_intact_part_of_the_offered_file_is_kept() {
    let ((id, mut bytes), disk) = (source(10), FaultDisk::new());
    let (inbox, other) = (Inbox::open(open(&disk).unwrap()).unwrap(), FileId { crc: !id.crc, ..id });
    send(&inbox, other, &bytes[..300]);
    assert_eq!((send(&inbox, id, &bytes[..300]), disk.paths().len()), (0, 1));
    assert!(matches!(inbox.append(other, 300, b"x"), Err(SnapshotError::OutOfTurn { .. })));
    assert!(matches!(inbox.append(id, 301, b"x"), Err(SnapshotError::OutOfTurn { .. })));
    assert!(matches!(inbox.append(id, 300, &bytes), Err(SnapshotError::WrongLength { .. })));
    bytes[400] ^= 1;
    assert_eq!(send(&inbox, id, &bytes), 300);
    assert!(matches!(inbox.finish(id), Err(SnapshotError::Damaged { .. })));
    assert_eq!((inbox.resume(id).unwrap(), disk.paths().len()), (0, 0));
}

use semel_storage::disk::fault::FaultDisk;

use super::*;
use crate::base::types::log_id;

const DISK: DiskId = DiskId([0xd1; 16]);
const PEER: Endpoint = Endpoint { node_id: 2, disk_id: DISK };

/// Commits a log whose entries have these terms.
fn commit(history: &History, terms: &[u64], digest: u32) {
    for (index, term) in (FIRST_INDEX..).zip(terms) {
        history.record(CommitPoint { id: log_id(*term, 1, index), digest });
    }
}

fn history_of(terms: &[u64], digest: u32) -> History {
    let history = History::default();
    commit(&history, terms, digest);
    history
}

fn hello(history: &History) -> Hello {
    let mut hello = Hello::default();
    history.report(&mut hello);
    hello
}

fn open(disk: &FaultDisk, disk_id: DiskId) -> History {
    let history = History::default();
    disk.create_dir_all(Path::new("/data")).unwrap();
    history.open(disk, Path::new("/data"), disk_id);
    history
}

#[test]
fn logs_diverge_exactly_if_neither_is_a_prefix_of_the_other() {
    let lengths = [0, 1, 4, 7, 9];
    let log = |n: usize| [vec![1; lengths[n % 5]], vec![2; lengths[n / 5 % 5]], vec![3; lengths[n / 25]]].concat();
    let logs: Vec<_> = (0..125).map(log).map(|terms| (history_of(&terms, 7), terms)).collect();
    for (ours, our_terms) in &logs {
        for (theirs, their_terms) in &logs {
            let forks = !our_terms.starts_with(their_terms) && !their_terms.starts_with(our_terms);
            assert_eq!(ours.compare(PEER, &hello(theirs)), forks, "{our_terms:?} {their_terms:?}");
            let shared = our_terms.iter().zip(their_terms).take_while(|(a, b)| a == b).count() as u64;
            // A leader has one log, so it cannot appear on both sides of a fork.
            if forks && !our_terms[shared as usize..].iter().any(|term| their_terms[shared as usize..].contains(term)) {
                assert_eq!(ours.last_shared_index(), shared.checked_sub(1).map(|last| FIRST_INDEX + last));
            }
        }
    }
}

#[test]
fn a_term_that_was_won_twice_differs_by_its_digests() {
    let ours = history_of(&[2; 9], 7);
    assert!(ours.compare(PEER, &hello(&history_of(&[2; 20], 8))));
    assert_eq!(ours.last_shared_index(), None);
    assert!(!ours.compare(PEER, &hello(&history_of(&[2; 20], 0))));
}

#[test]
fn a_member_that_is_ahead_diverges_when_something_else_is_committed() {
    let ours = history_of(&[1], 7);
    assert!(!ours.compare(PEER, &hello(&history_of(&[1, 3, 3], 7))));
    assert_eq!(ours.newest_known(), Some(log_id(3, 1, 5)));
    commit(&ours, &[1, 2], 7);
    assert!(ours.has_diverged(PEER));
    assert_eq!(ours.newest_known(), ours.last());
    ours.retain(|member| member != PEER);
    assert!(ours.diverged().is_empty());
}

#[test]
fn the_file_keeps_the_newest_points_of_its_own_disk() {
    let disk = FaultDisk::new();
    let terms: Vec<u64> = (0..700).map(|index| index / 7).collect();
    for length in [3, 40, 500, 700] {
        commit(&open(&disk, DISK), &terms[..length], 7);
        assert_eq!(hello(&open(&disk, DISK)), hello(&history_of(&terms[..length], 7)));
    }
    assert_eq!(hello(&open(&disk, DISK)).history.len(), COMMIT_POINTS_MAX);
    assert_eq!(open(&disk, DiskId([2; 16])).last(), None);
}

#[test]
fn any_flipped_bit_loses_one_point_and_invents_none() {
    let disk = FaultDisk::new();
    commit(&open(&disk, DISK), &[1, 2], 7);
    let points = hello(&open(&disk, DISK)).history;
    for (offset, bit) in (0..32).flat_map(|offset| (0..8).map(move |bit| (offset, bit))) {
        assert!(disk.flip_bit(Path::new("/data/committed"), offset, bit));
        assert_eq!(hello(&open(&disk, DISK)).history, points[1..]);
        disk.flip_bit(Path::new("/data/committed"), offset, bit);
    }
}

#[test]
fn a_slot_matches_the_golden_bytes() {
    let slot = file::encode(&CommitPoint { id: log_id(3, 1, 5), digest: 7 }, DISK);
    let golden = include_str!("../../../../../tests/golden/committed-v1.hex");
    assert_eq!(slot.map(|byte| format!("{byte:02x}")).concat(), golden.trim());
}

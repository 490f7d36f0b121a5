//! The files of a frozen log, and the hashes of a replay. The README beside them describes both.

use std::{collections::BTreeSet, fs, panic, path::PathBuf};

use bytes::Bytes;
use semel_core::id::hex;
use sha2::{Digest, Sha256};

use crate::{
    codec::{self, wire},
    data::{
        Answer, Applied, ClaimAnswer, Stored,
        test_hook::{self, Asked, Site},
    },
    driver::{MemoryState, apply},
};

/// Encoded entries that start from an empty state.
pub(super) type Entries = Vec<Vec<u8>>;

pub(super) struct Story {
    pub name: String,
    pub entries: Entries,
    /// The hash of the state after the last entry, a space, and the hash of all answers.
    pub hashes: String,
}

/// The hashes that today's state machine gives, or `a panic`, and the level checks that it has made.
pub(super) fn replay(entries: &Entries, forced: Option<(Site, bool)>) -> (String, BTreeSet<Asked>) {
    test_hook::watch(forced, || panic::catch_unwind(|| hashes(entries)).unwrap_or_else(|_| "a panic".to_owned()))
}

fn hashes(entries: &Entries) -> String {
    let mut state = MemoryState::default();
    let decoded = entries.iter().map(|bytes| codec::decode(bytes).expect("a released entry decodes"));
    let answers = hash(decoded.flat_map(|entry| apply(&mut state, &entry)).map(answer_bytes));
    let state = hash(state.dump().into_iter().flat_map(|(key, value)| [key.into(), value]));
    format!("{state} {answers}")
}

/// An answer as one node sends it to another, without the two parts that differ between releases.
fn answer_bytes(mut applied: Applied) -> Bytes {
    let mut cut = 0;
    match &mut applied.answer {
        // A message may be reworded.
        Err(refusal) => (refusal.detail, refusal.obstacle) = ("".into(), None),
        // The answer ends with a copy of the record. When a worker resumes a completed call, 0.5.0 copied it before
        // the claim had changed it, and later releases do so afterwards. They store the same record.
        Ok(Answer::Claim(ClaimAnswer::New { head, .. })) if matches!(head.stored, Stored::Completed(..)) => {
            cut = codec::encode(&**head).len() - 1;
        }
        Ok(_) => {}
    }
    let bytes = wire::encode_answers(&vec![Ok(applied)]);
    bytes.slice(..bytes.len() - cut)
}

fn hash(parts: impl Iterator<Item = Bytes>) -> String {
    let mut hash = Sha256::new();
    for part in parts {
        hash.update((part.len() as u64).to_be_bytes());
        hash.update(part);
    }
    hex(&hash.finalize()[..8])
}

pub(super) fn path(file: &str) -> PathBuf {
    PathBuf::from(env!("CARGO_MANIFEST_DIR")).join("../../tests/golden/replay").join(file)
}

pub(super) fn read(release: &str) -> Vec<Story> {
    let lines = fs::read_to_string(path(&format!("{release}.hashes"))).expect("each listed release is recorded");
    let log = zstd::decode_all(fs::File::open(path(&format!("{release}.log.zst"))).unwrap()).unwrap();
    let (log, _): (Vec<Entries>, _) = bincode::decode_from_slice(&log, bincode::config::standard()).unwrap();
    assert_eq!(lines.lines().count(), log.len(), "each story of {release} has one line of hashes");
    let story = |(line, entries): (&str, _)| {
        let (hashes, name) = line.rsplit_once(' ').expect("two hashes and a name");
        Story { name: name.to_owned(), entries, hashes: hashes.to_owned() }
    };
    lines.lines().zip(log).map(story).collect()
}

pub(super) fn write(release: &str, stories: &[Story]) {
    let log: Vec<_> = stories.iter().map(|story| &story.entries).collect();
    let log = bincode::encode_to_vec(log, bincode::config::standard()).unwrap();
    fs::write(path(&format!("{release}.log.zst")), zstd::encode_all(&log[..], 19).unwrap()).unwrap();
    let lines: Vec<_> = stories.iter().map(|story| format!("{} {}\n", story.hashes, story.name)).collect();
    fs::write(path(&format!("{release}.hashes")), lines.concat()).unwrap();
}

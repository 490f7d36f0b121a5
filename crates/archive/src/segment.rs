//! Log segments: compressed runs of committed entries, without root keys.

use std::{fmt, io::Read, sync::Arc};

use anyhow::{Context, Result, ensure};
use bytes::{Buf, BufMut, Bytes};
use semel_core::limits;
use semel_raft::CommittedEntry;
use semel_records::{
    codec::{self, Entry, Logged},
    data::{Blob, Command, SealedInit, SealedTenantOpened, SealingEnabled, Wrapped},
};
use sha2::{Digest, Sha256};

const MAGIC: &[u8; 8] = b"semellog";
const VERSION: u8 = 1;
const ZSTD_LEVEL: i32 = 1;
/// Entries read from the log for one segment, in bytes.
pub(super) const SEGMENT_BYTES: usize = 8 << 20;
/// Largest segment, compressed or not, in bytes.
pub(super) const SEGMENT_BYTES_MAX: u64 = 64 << 20;
const _: () = assert!(((4 * SEGMENT_BYTES + limits::COMMAND_BYTES_MAX) as u64) < SEGMENT_BYTES_MAX);

/// Identifies a log entry. The digest tells apart two histories of one cluster, as after a disk rollback.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct EntryId {
    pub index: u64,
    pub digest: u64,
}

impl EntryId {
    pub(super) fn parse(text: &str) -> Option<Self> {
        let (index, digest) = text.split_once('-')?;
        let id = Self { index: index.parse().ok()?, digest: u64::from_str_radix(digest, 16).ok()? };
        (id.index < u64::MAX && id.to_string() == text).then_some(id)
    }
}

impl fmt::Display for EntryId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:020}-{:016x}", self.index, self.digest)
    }
}

/// A log entry as it is backed up.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct ArchivedEntry {
    pub index: u64,
    pub term: u64,
    /// An encoded [`Entry`], or nothing for Raft's own entries.
    pub payload: Bytes,
}

impl ArchivedEntry {
    /// Removes the root keys (A3). Applying an entry reads only the id of the key that wraps them.
    pub(super) fn redacted(CommittedEntry { index, term, mut payload, entry }: CommittedEntry) -> Self {
        if let Some(mut entry) = entry {
            let mut has_keys = false;
            for command in &mut entry.commands {
                let Some(redacted) = without_roots(command) else { continue };
                (*command, has_keys) = (Arc::new(redacted), true);
            }
            if has_keys {
                payload = codec::encode(&entry);
            }
        }
        Self { index, term, payload }
    }

    pub(super) fn id(&self) -> EntryId {
        let hash = Sha256::new().chain_update(self.term.to_be_bytes()).chain_update(&self.payload).finalize();
        EntryId { index: self.index, digest: (&hash[..]).get_u64() }
    }

    pub(super) fn decode(&self) -> Result<Option<Entry>> {
        let entry = (!self.payload.is_empty()).then(|| codec::decode(&self.payload)).transpose();
        entry.with_context(|| format!("log entry {} can't be read", self.index))
    }
}

/// The same command with empty root keys, if it has any.
fn without_roots(command: &Logged) -> Option<Logged> {
    let empty = |root: &Wrapped| Wrapped { bytes: Blob::default(), ..root.clone() };
    Some(match command.admin_command()? {
        Command::SealedInit(init) => {
            Command::SealedInit(&SealedInit { root: empty(&init.root), ..init.clone() }).into()
        }
        Command::SealedTenantOpened(opened) => {
            Command::SealedTenantOpened(&SealedTenantOpened { root: empty(&opened.root), ..opened.clone() }).into()
        }
        Command::SealingEnabled(enabled) => {
            Command::SealingEnabled(&SealingEnabled { root: empty(&enabled.root), ..enabled.clone() }).into()
        }
        Command::RootsRewrapped(all) => {
            let mut all = all.clone();
            all.roots.iter_mut().for_each(|one| one.root = empty(&one.root));
            Command::RootsRewrapped(&all).into()
        }
        _ => return None,
    })
}

/// Consecutive entries, and the id of the one before them.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Segment {
    pub previous: EntryId,
    pub entries: Vec<ArchivedEntry>,
}

impl Segment {
    pub(super) fn after(previous: EntryId) -> Self {
        Self { previous, entries: Vec::new() }
    }

    pub(super) fn last(&self) -> EntryId {
        self.entries.last().map_or(self.previous, ArchivedEntry::id)
    }

    pub(super) fn next_index(&self) -> u64 {
        self.previous.index + 1 + self.entries.len() as u64
    }

    /// The entries that follow `id`; none if this segment neither contains nor continues that entry.
    pub(super) fn following(&self, id: EntryId) -> Option<&[ArchivedEntry]> {
        let skipped = usize::try_from(id.index.checked_sub(self.previous.index)?).ok()?;
        let (before, after) = self.entries.split_at_checked(skipped)?;
        (before.last().map_or(self.previous, ArchivedEntry::id) == id).then_some(after)
    }

    pub(super) fn encode(&self) -> Result<Vec<u8>> {
        let mut body = Vec::with_capacity(self.entries.iter().fold(16, |sum, entry| sum + 12 + entry.payload.len()));
        body.put_u64(self.previous.index);
        body.put_u64(self.previous.digest);
        for entry in &self.entries {
            body.put_u64(entry.term);
            body.put_u32(entry.payload.len().try_into()?);
            body.put_slice(&entry.payload);
        }
        let mut bytes = [&MAGIC[..], &[VERSION], &zstd::bulk::compress(&body, ZSTD_LEVEL)?].concat();
        bytes.extend_from_slice(&Sha256::digest(&bytes));
        Ok(bytes)
    }

    pub(super) fn decode(bytes: &[u8]) -> Result<Self> {
        let (content, checksum) = bytes.split_last_chunk::<32>().context("it is truncated")?;
        ensure!(Sha256::digest(content)[..] == checksum[..], "checksum mismatch");
        let (version, compressed) =
            content.strip_prefix(MAGIC).and_then(<[u8]>::split_first).context("it is not a log segment")?;
        ensure!(*version == VERSION, "it has format {version}; use a newer release of Semel to read it");
        let mut body = Vec::new();
        zstd::Decoder::with_buffer(compressed)?.take(SEGMENT_BYTES_MAX + 1).read_to_end(&mut body)?;
        ensure!(body.len() as u64 <= SEGMENT_BYTES_MAX, "it expands to more than {SEGMENT_BYTES_MAX} bytes");
        let mut body = Bytes::from(body);
        let mut segment = Self::after(EntryId { index: body.try_get_u64()?, digest: body.try_get_u64()? });
        ensure!(segment.previous.index < u64::MAX - SEGMENT_BYTES_MAX, "its index is out of range");
        while !body.is_empty() {
            let (term, length) = (body.try_get_u64()?, body.try_get_u32()? as usize);
            ensure!(length <= body.len(), "an entry is truncated");
            segment.entries.push(ArchivedEntry { index: segment.next_index(), term, payload: body.split_to(length) });
        }
        Ok(segment)
    }
}

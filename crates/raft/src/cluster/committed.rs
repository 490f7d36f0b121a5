//! Read access to the committed log, for continuous backup. A reader never delays purging.

use std::{io, ops::Range};

use bytes::Bytes;
use semel_core::id::ClusterId;
use semel_records::{codec::Entry, rules::State};
use semel_storage::wal::{WalEntry, WalError};

use crate::{
    base::{codec, types::Payload},
    cluster::shared::Consensus,
};

/// A committed log entry.
pub struct CommittedEntry {
    /// The entry's log index.
    pub index: u64,
    /// The term of the leader that wrote it.
    pub term: u64,
    /// None for a blank or membership entry.
    pub entry: Option<Entry>,
    /// The encoding of `entry`, or empty.
    pub payload: Bytes,
}

impl Consensus {
    /// The cluster's id, once its first command is applied. Until then, a restored state has the old cluster's id.
    pub fn applied_cluster_id(&self) -> Option<ClusterId> {
        let own = self.shared.running.load().as_ref()?.identity.cluster_id;
        (self.shared.records.read().globals().formed.as_ref()?.cluster_id == own).then_some(own)
    }

    /// The first index that is not both applied and durable on this node.
    pub fn committed_end(&self) -> u64 {
        let Some(running) = self.shared.running.load_full() else { return 0 };
        running.applied().map_or(0, |index| index + 1).min(running.log.durable()())
    }

    /// Reads the committed entries at the start of `range`, about `bytes_max` of them; none if they were purged. Blocks.
    pub fn read_committed(&self, range: Range<u64>, bytes_max: usize) -> io::Result<Option<Vec<CommittedEntry>>> {
        let running =
            self.shared.running.load_full().ok_or_else(|| io::Error::other("the node has left the cluster"))?;
        let frames = match running.wal.read(range.start..range.end.min(self.committed_end()), bytes_max) {
            Err(WalError::NotThere { index, first, .. }) if index < first => return Ok(None),
            frames => frames.map_err(io::Error::other)?,
        };
        let decode = |WalEntry { index, term, payload }| {
            let (entry, payload) = match codec::decode_entry(index, term, &payload).map_err(io::Error::other)?.payload {
                Payload::Normal(proposal) => (Some(proposal.take_entry()), proposal.bytes),
                Payload::Blank | Payload::Membership(_) => (None, Bytes::new()),
            };
            Ok(CommittedEntry { index, term, entry, payload })
        };
        frames.into_iter().map(decode).collect::<io::Result<_>>().map(Some)
    }
}

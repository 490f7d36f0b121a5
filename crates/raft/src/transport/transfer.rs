//! Sends a snapshot to a member, and resumes it after a broken connection or a restart of the member.

use std::{
    ops::Range,
    sync::{Arc, OnceLock, Weak},
    time::Duration,
};

use bytes::Bytes;
use semel_core::{id::NodeId, limits};
use semel_runtime::task::spawn;
use semel_storage::store::snapshot::{SnapshotError, read::SnapshotPieces};
use tokio::{
    sync::mpsc,
    time::{Instant, sleep, timeout},
};
use tokio_stream::wrappers::ReceiverStream;

use crate::{
    base::{
        blocking::blocking,
        codec::{
            message::{SnapshotPart, decode_bare_vote},
            transfer::{Header, decode_offset, encode_offer},
        },
        types::Vote,
    },
    storage::{log_store::LogStore, state_machine::SnapshotFile},
    transport::{
        peer::{link::LinkError, member::MemberClient},
        peer_tracker::{Hold, Peers},
    },
};

/// How long a transfer may keep its file and the log after it. The next one sends the newest snapshot.
const TRANSFER_TIME_MAX: Duration = Duration::from_secs(24 * 3600);
/// How long the log stays held for a member that has installed the snapshot and acknowledges nothing more.
const CATCH_UP_STALL_MAX: Duration = Duration::from_secs(30);
/// The pause between attempts, and between checks of a member that catches up.
const PAUSE: Duration = Duration::from_millis(250);

/// The transfer of one file to one member.
pub(super) struct Sender {
    client: MemberClient,
    peers: Arc<Peers>,
    vote: Vote,
    file: SnapshotFile,
    /// The member may already have part of this file, so resuming it is better than sending a newer one.
    is_resumable: bool,
}

impl Sender {
    pub(super) fn new(client: MemberClient, peers: Arc<Peers>, vote: Vote, file: SnapshotFile) -> Self {
        Self { client, peers, vote, file, is_resumable: false }
    }

    /// Returns the member's vote once it has installed the snapshot. After an error, the core starts another transfer.
    pub(super) async fn send(mut self, log: &LogStore) -> Result<Vote, LinkError> {
        let (to, index) = (self.client.to.node_id, self.file.index());
        let hold = self.peers.holds.hold(index);
        let attempts = async {
            loop {
                match self.attempt().await {
                    Err(_) if self.is_resumable => sleep(PAUSE).await,
                    result => return result,
                }
            }
        };
        let vote = timeout(TRANSFER_TIME_MAX, attempts).await.map_err(|_| self.client.silent())??;
        tracing::info!(to, index, "the member installed the snapshot");
        let end = log.last().map_or(index, |id| id.index);
        spawn(hold_until_caught_up(hold, Arc::downgrade(&self.peers), to, index..end));
        Ok(vote)
    }

    async fn attempt(&mut self) -> Result<Vote, LinkError> {
        // Each attempt opens the file again, so a member that is down delays neither cleanup nor shredding.
        let id = self.read(SnapshotFile::id).await?;
        self.peers.book.refresh(&mut self.client);
        let to = self.client.to.node_id;
        let refused = |reason: &str| LinkError::Refused { address: format!("node {to}"), reason: reason.to_owned() };
        // A snapshot replaces the member's log without comparing entries, so their commit histories must have been
        // compared recently.
        let is_compared = self.peers.tracker.is_reachable(to, Duration::from_millis(limits::HELLO_FRESH_MS));
        if !is_compared || self.peers.history.has_diverged(self.client.to) {
            return Err(refused("it has not reported a matching commit history"));
        }
        let answer = self.client.offer_snapshot(encode_offer(id)).await?;
        self.is_resumable = true;
        let offset = decode_offset(&answer).filter(|offset| *offset <= id.bytes);
        let offset = offset.ok_or_else(|| refused("it asked for an invalid offset"))?;
        let pieces = self.read(move |file| file.pieces_from(offset)).await?;
        tracing::info!(to, index = id.index, bytes = id.bytes, offset, "sending a snapshot");
        let header = Header { vote: self.vote, id };
        // Read at most one piece ahead of the one being sent.
        let ((parts, queued), read) = (mpsc::channel(1), Arc::new(OnceLock::new()));
        spawn(read_pieces(header, pieces, parts, Arc::clone(&read)));
        match (self.client.snapshot(ReceiverStream::new(queued)).await, read.get()) {
            (_, Some(Err(error))) => Err(self.suspect(unreadable(error)).await),
            (Err(error @ LinkError::Refused { .. }), Some(Ok(()))) => Err(self.suspect(error).await),
            (Err(error), _) => {
                tracing::info!(to, %error, "a snapshot transfer was interrupted");
                Err(error)
            }
            (Ok(body), _) => decode_bare_vote(&body).map_err(|error| self.client.unreadable(&error)),
        }
    }

    async fn read<T: Send + 'static>(
        &mut self,
        read: impl FnOnce(&SnapshotFile) -> Result<T, SnapshotError> + Send + 'static,
    ) -> Result<T, LinkError> {
        let file = self.file.clone();
        match blocking(move || read(&file)).await {
            Ok(value) => Ok(value),
            Err(error) => Err(self.suspect(unreadable(&error)).await),
        }
    }

    /// Gives up on the file and verifies it. If it is damaged, it would otherwise be sent until the next scrub.
    async fn suspect(&mut self, cause: LinkError) -> LinkError {
        self.is_resumable = false;
        let file = self.file.clone();
        if let Err(error) = blocking(move || file.verify_again()).await {
            tracing::error!(%error, index = self.file.index(), "could not verify a snapshot file");
        }
        cause
    }
}

fn unreadable(error: &SnapshotError) -> LinkError {
    LinkError::Broken { address: "the snapshot's file".to_owned(), reason: error.to_string() }
}

/// Feeds the stream until it is closed. Sets `result` at the end of the file or at an error.
async fn read_pieces(
    header: Header,
    mut pieces: SnapshotPieces,
    parts: mpsc::Sender<Bytes>,
    result: Arc<OnceLock<Result<(), SnapshotError>>>,
) {
    let mut next = header.encode();
    while parts.send(next).await.is_ok() {
        let offset = pieces.offset();
        let (piece, rest) = blocking(move || (pieces.next_piece(), pieces)).await;
        pieces = rest;
        match piece {
            Ok(Some(piece)) => next = SnapshotPart::Piece { offset, piece }.encode(),
            end => return drop(result.set(end.map(drop))),
        }
    }
}

/// Keeps the log that was written during a transfer until the member has it. A purge would cost it another transfer.
async fn hold_until_caught_up(_hold: Hold, peers: Weak<Peers>, member: NodeId, missing: Range<u64>) {
    let (mut reached, mut moved) = (missing.start, Instant::now());
    while reached < missing.end && moved.elapsed() < CATCH_UP_STALL_MAX {
        sleep(PAUSE).await;
        let Some(peers) = peers.upgrade() else { return };
        let now =
            peers.tracker.remembered(member).and_then(|(_, acknowledged)| acknowledged.log).map_or(0, |id| id.index);
        if now > reached {
            (reached, moved) = (now, Instant::now());
        }
    }
}

//! Receives a snapshot from the leader, verifies it and installs it.

use std::{sync::Arc, time::Duration};

use bytes::Bytes;
use semel_core::limits;
use semel_storage::{
    progress::{Jobs, Progress, Step},
    store::{inbox::FileId, snapshot::SnapshotError},
};
use tokio::{sync::OwnedMutexGuard, time::timeout};
use tonic::{Status, Streaming};

use super::service::{apart, stopped};
use crate::{
    base::{
        blocking::blocking,
        codec::{
            message::SnapshotPart,
            transfer::{Header, decode_offer, encode_offset, encode_progress},
        },
        types::Vote,
    },
    running::Running,
    storage::state_machine::{CoreSnapshot, SnapshotFile, core_meta},
    transport::peer::Frame,
};

/// Space needed per byte of the file: the file, and a store that compresses less well.
const SPACE_FACTOR: u64 = 3;

/// Answers an offer with the number of bytes of that file already received, so that the transfer can resume there.
pub(super) async fn offer(running: &Running, body: &[u8]) -> Result<Bytes, Status> {
    let id = decode_offer(body).ok_or_else(|| Status::invalid_argument("the snapshot offer is truncated"))?;
    prepare(running, id).await.map(|(_, offset)| encode_offset(offset))
}

/// Encodes this node's progress with a snapshot from the leader. Empty if there is no transfer.
pub(super) fn progress(running: &Running) -> Bytes {
    let job = running.state.jobs.list().into_iter().find(|(name, _)| *name == Jobs::CATCH_UP);
    let interrupted =
        || running.state.inbox.peek().map(|(id, done)| Progress { step: Step::Copying, done, total: id.bytes });
    job.map(|(_, progress)| progress).or_else(interrupted).map(encode_progress).unwrap_or_default()
}

/// Excludes other transfers, deletes what they left and checks the disk space. Returns the offset to continue at.
async fn prepare(running: &Running, id: FileId) -> Result<(OwnedMutexGuard<()>, u64), Status> {
    let alone = Arc::clone(&running.receiving).try_lock_owned();
    let alone = alone.map_err(|_| Status::unavailable("another snapshot is being received"))?;
    let (state, node) = (running.state.clone(), running.identity.node_id);
    blocking(move || {
        let offset = state.inbox.resume(id).map_err(stopped)?;
        let is_installed = offset == id.bytes && Some(id.index) <= state.progress.applied();
        if !is_installed && !state.space.fits(id.bytes.saturating_mul(SPACE_FACTOR) - offset) {
            let reason = format!("node {node} does not have enough free disk space for the snapshot");
            return Err(Status::resource_exhausted(reason));
        }
        Ok((alone, offset))
    })
    .await
}

/// Receives the stream that begins with `first`, and returns this node's vote once the snapshot is installed.
pub(super) async fn receive(running: &Running, first: Frame, mut frames: Streaming<Frame>) -> Result<Vote, Status> {
    let Some(Header { vote, id }) = Header::decode(&first.body) else {
        return Err(Status::invalid_argument("a snapshot stream must start with its header"));
    };
    let (alone, _) = prepare(running, id).await?;
    let (job, inbox) = (running.state.jobs.start(Jobs::CATCH_UP), Arc::clone(&running.state.inbox));
    while let Some((offset, piece)) = next_piece(&mut frames, &first.envelope).await? {
        let (job, inbox) = (job.clone(), Arc::clone(&inbox));
        blocking(move || job.run(|| inbox.append(id, offset, &piece))).await.map_err(rejected)?;
    }
    let (raft, log, store) = (running.raft.clone(), running.log.clone(), Arc::clone(&running.state.snapshots));
    // This takes minutes for a large file, and goes on if the connection breaks.
    apart(async move {
        let _alone = alone;
        let file = blocking(move || job.run(|| inbox.finish(id))).await.map_err(rejected)?;
        let meta = core_meta(&file.meta).map_err(stopped)?;
        if meta.last_log_id.is_some_and(|last| last.leader_id > vote.leader_id) {
            return Err(Status::invalid_argument("the snapshot is from a later term than its sender"));
        }
        let snapshot = CoreSnapshot { meta, snapshot: SnapshotFile::new(file, store) };
        let installed = raft.install_full_snapshot(vote, snapshot).await.map_err(stopped)?;
        // The log must record where it begins, so that a node whose snapshot is damaged later sees that it lost data.
        log.keep_purged().await.map_err(stopped)?;
        Ok(installed.vote)
    })
    .await?
}

async fn next_piece(frames: &mut Streaming<Frame>, envelope: &Bytes) -> Result<Option<(u64, Bytes)>, Status> {
    let next = timeout(Duration::from_millis(limits::PEER_SNAPSHOT_IDLE_MS), frames.message()).await;
    let next = next.map_err(|_| Status::deadline_exceeded("timed out waiting for the rest of the snapshot"))??;
    let Some(frame) = next else { return Ok(None) };
    if frame.envelope != *envelope {
        return Err(Status::invalid_argument("all messages of a stream must have the same envelope"));
    }
    match SnapshotPart::decode(&frame.body) {
        Ok(SnapshotPart::Piece { offset, piece }) => Ok(Some((offset, piece))),
        _ => Err(Status::invalid_argument("expected a snapshot chunk after the header")),
    }
}

fn rejected(error: SnapshotError) -> Status {
    tracing::warn!(%error, "could not receive a snapshot");
    Status::invalid_argument(error.to_string())
}

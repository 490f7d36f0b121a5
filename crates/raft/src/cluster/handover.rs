//! Disk-space monitor, which hands leadership over when the leader's disk is full.

use std::{sync::Weak, time::Duration};

use futures_util::FutureExt;
use semel_core::limits;
use tokio::time::Instant;

use crate::{cluster::shared::Shared, pipeline::disk_guard::DiskSpace, storage::log_store::stop_if_failed};

/// Background task that checks the disk periodically, until the node is dropped.
pub(crate) async fn watch(shared: Weak<Shared>) {
    let mut was_full = false;
    let mut next_try = Instant::now();
    loop {
        tokio::time::sleep(Duration::from_millis(limits::SPACE_LOOK_MS)).await;
        let Some(shared) = shared.upgrade() else { return };
        let Some(running) = shared.running.load_full() else { continue };
        // The log also writes in the background (seals and preallocated segments). No caller would see such a write
        // fail, so check here.
        if let Some(room) = running.wal.room().now_or_never() {
            stop_if_failed(room);
        }
        let room = &running.room;
        room.look().await;
        let is_full = room.is_full();
        if is_full != std::mem::replace(&mut was_full, is_full) {
            let DiskSpace { free_bytes, reserve_bytes, .. } = room.figures();
            match is_full {
                true => tracing::error!(
                    free_bytes,
                    reserve_bytes,
                    "the disk is full; rejecting claims until space is freed"
                ),
                false => tracing::info!(free_bytes, "disk space is available again; accepting claims"),
            }
            // Poll now, so that the other members learn of it immediately.
            shared.peers.tracker.wanted.notify_one();
        }
        let now = Instant::now();
        if is_full
            && running.leadership.role().leading.is_some()
            && now >= next_try
            && running.handover.hand_over_on_full_disk().await
        {
            next_try = now + Duration::from_millis(limits::SPACE_AGAIN_MS);
        }
    }
}

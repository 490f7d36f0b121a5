//! Handles a node that lacks one of its cluster's keys for encryption at rest.
//!
//! Such a node still replicates and applies the log, which needs no key. But it can't serve requests, so it hands over
//! the leadership whenever it is elected.

use std::time::Duration;

use semel_core::limits;
use semel_raft::Consensus;
use semel_records::rules::State;

/// Whether this node was given keys, and its cluster is one that seals nothing.
fn has_keys_for_nothing(consensus: &Consensus) -> bool {
    let records = consensus.records();
    let state = records.read();
    state.globals().formed.is_some() && state.key_table().sealing.is_none() && consensus.keys().has_keys()
}

/// Hands over whenever this node leads without the keys that it takes, for as long as it is polled. What is replicated is
/// applied all the same: that takes no key.
pub(super) async fn give_way_while_locked(consensus: Consensus) {
    let (mut was_locked, mut was_told) = (false, false);
    loop {
        tokio::time::sleep(Duration::from_millis(limits::LOCKED_LOOKED_MS)).await;
        if !was_told && has_keys_for_nothing(&consensus) {
            tracing::warn!(
                "the cluster was initialized without encryption keys; data is unencrypted until you run \
                 `semel keys enable`"
            );
            was_told = true;
        }
        let is_locked = consensus.unlocked().is_err();
        if is_locked && !was_locked {
            tracing::error!(
                "this node lacks one of the cluster's encryption keys; it replicates, but serves no \
                 requests until the key is added"
            );
        }
        if was_locked && !is_locked {
            tracing::info!("this node has the cluster's encryption keys again");
        }
        was_locked = is_locked;
        if is_locked && consensus.leads() {
            consensus.resign().await;
        }
    }
}

/// Finishes the key check of a start at which `seal.json` may have been out of date. Returns the id of a missing key
/// if the cluster still needs it once this node has caught up, and never returns otherwise.
pub(super) async fn missing_key(consensus: &Consensus) -> u32 {
    if consensus.keys().lacked_key_at_start() {
        while consensus.read_barrier().await.is_err() {
            tokio::time::sleep(Duration::from_millis(limits::LOCKED_LOOKED_MS)).await;
        }
        let (held, sealing) = (consensus.keys().held(), consensus.records().read().key_table().sealing.clone());
        if let Some(key) = sealing.iter().flat_map(|sealing| &sealing.keys).find(|key| !held.contains(key)) {
            return key.id;
        }
    }
    std::future::pending().await
}

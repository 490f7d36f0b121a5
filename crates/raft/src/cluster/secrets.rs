//! Configuration drift check for static tokens and encryption keys, which each node reads from its own files.

use crate::{base::types::StaticTokens, cluster::shared::Consensus};

impl StaticTokens {
    /// Records the digest of the token file that this node is using.
    pub fn set(self, consensus: &Consensus) {
        *consensus.shared.peers.static_tokens.lock() = Some(self);
    }

    /// The digest that was last recorded.
    pub fn of(consensus: &Consensus) -> Option<Self> {
        consensus.shared.peers.static_tokens.lock().clone()
    }
}

/// How many of the reachable members have other static tokens or encryption keys than this node.
pub fn members_with_other_secrets(consensus: &Consensus) -> usize {
    let shared = &consensus.shared;
    let Some(running) = shared.running.load_full() else { return 0 };
    let (tokens, keys) = (StaticTokens::of(consensus), shared.options.keys.held());
    let others = running.members.all().into_keys().filter_map(|node| shared.peers.tracker.current(node));
    others
        .filter(|hello| {
            let digest = hello.extension.as_ref().and_then(|extension| extension.tokens_digest.as_ref());
            let has_same_keys = hello.keys.len() == keys.len() && keys.iter().all(|key| hello.keys.contains(key));
            !has_same_keys || digest.zip(tokens.as_ref()).is_some_and(|(digest, own)| *digest != own.digest)
        })
        .count()
}

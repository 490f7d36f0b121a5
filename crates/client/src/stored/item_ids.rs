//! The ids that tell apart the steps of one name.

use semel_core::id::hex;
use sha2::{Digest, Sha256};

/// Their digest, and their text for people.
#[derive(Clone, Default)]
pub(crate) struct ItemIds(Option<(Sha256, String)>);

impl ItemIds {
    pub(crate) fn and(self, id: &str) -> Self {
        let (digest, text) = self.0.map(|(digest, text)| (digest, text + ", ")).unwrap_or_default();
        Self(Some((digest.chain_update(format!("{}:{id}", id.len())), text + id)))
    }

    pub(crate) fn text(&self) -> &str {
        self.0.as_ref().map_or("", |(_, text)| text)
    }

    /// Stored data: `tests/vectors/step-keys.json` pins it.
    pub(crate) fn key(&self, downstream_key: &str) -> String {
        let suffix = self.0.as_ref().map(|(digest, _)| format!("/{}", hex(&digest.clone().finalize())));
        format!("{downstream_key}{}", suffix.unwrap_or_default())
    }
}

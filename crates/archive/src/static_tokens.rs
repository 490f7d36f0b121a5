//! Lists the versions of the leader's token file, so that a restore can refuse one that was replaced.

use anyhow::Result;
use semel_core::id::LineageId;
use semel_raft::StaticTokens;

use super::{
    Catalog, Store,
    lineage::{self, Lineage},
};

/// Older versions are forgotten.
const VERSIONS_MAX: usize = 1000;
/// Stands for a version whose digest would let a reader of the backup check guesses of its tokens.
const WITHHELD: &str = "-";

/// Makes `tokens` the current version.
pub(super) fn record(root: &Store, id: LineageId, tokens: &StaticTokens) -> Result<()> {
    let lineage = Lineage::at(root, id);
    let current = if tokens.is_unguessable { tokens.digest.as_str() } else { WITHHELD };
    let mut versions = lineage.token_versions()?;
    if versions.last().map_or(WITHHELD, String::as_str) == current {
        return Ok(());
    }
    versions.retain(|version| version != current);
    versions.push(current.to_owned());
    lineage.set_token_versions(&versions[versions.len().saturating_sub(VERSIONS_MAX)..])
}

/// The digests of the token files that the backup's lineage once had, and no longer has.
pub fn replaced(catalog: &Catalog) -> Result<Vec<String>> {
    let Some(id) = lineage::of(catalog) else { return Ok(Vec::new()) };
    let mut versions = Lineage::at(&catalog.root, id).token_versions()?;
    versions.pop();
    Ok(versions)
}

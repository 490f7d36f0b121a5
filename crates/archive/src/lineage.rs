//! The objects that say which cluster of a lineage is active, and the liveness probe that precedes a takeover.

use anyhow::Result;
use bytes::Bytes;
use semel_core::id::{ClusterId, LineageId, Position, hex};
use semel_runtime::entropy;
use sha2::{Digest, Sha256};

use super::{Catalog, Store, catalog::DATA, clusters, snapshot};

const LINEAGES: &str = "lineages";
const ACTIVE: &str = "active";
const PROBE: &str = "probe";
const ALIVE: &str = "alive";
const STATIC_TOKENS: &str = "static-tokens";
/// Largest marker object, in bytes.
pub(super) const MARKER_BYTES_MAX: u64 = 1024;
/// Largest list of a cluster's predecessors, or of token files, in bytes.
const LIST_BYTES_MAX: u64 = 1 << 20;

/// A cluster and a position, with a checksum: a flipped bit must not stop a cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Marker {
    pub cluster_id: ClusterId,
    pub position: Position,
}

impl Marker {
    pub(super) fn encode(self) -> Vec<u8> {
        let text = format!("{} {}", self.cluster_id, self.position.0);
        format!("{text} {}\n", hex(&Sha256::digest(&text)[..8])).into_bytes()
    }

    pub(super) fn decode(bytes: &[u8]) -> Option<Self> {
        let mut words = str::from_utf8(bytes).ok()?.split(' ');
        let marker =
            Self { cluster_id: ClusterId::parse(words.next()?)?, position: Position(words.next()?.parse().ok()?) };
        (marker.encode() == bytes).then_some(marker)
    }
}

/// What the clusters of one lineage share at a URL.
pub(super) struct Lineage(Store);

impl Lineage {
    pub(super) fn at(root: &Store, id: LineageId) -> Self {
        Self(root.child(LINEAGES).child(id))
    }

    fn read(&self, name: &str) -> Result<Option<Bytes>> {
        self.0.find(name, MARKER_BYTES_MAX)
    }

    /// The active cluster, and its fence floor when it became that. None if the object is missing or damaged.
    pub(super) fn active(&self) -> Result<Option<Marker>> {
        Ok(self.read(ACTIVE)?.and_then(|bytes| Marker::decode(&bytes)))
    }

    pub(super) fn activate(&self, own: Marker) -> Result<()> {
        self.0.create_directory()?;
        self.0.put(ACTIVE, own.encode())
    }

    /// Asks the active cluster for a sign of life.
    pub(super) fn probe(&self) -> Result<()> {
        self.0.put(PROBE, hex(&entropy::bytes::<16>()).into_bytes())
    }

    pub(super) fn last_probe(&self) -> Result<Option<Bytes>> {
        self.read(PROBE)
    }

    /// Every answer differs, so one serves all clusters that are probing.
    pub(super) fn answer(&self) -> Result<()> {
        self.0.put(ALIVE, hex(&entropy::bytes::<16>()).into_bytes())
    }

    pub(super) fn last_answer(&self) -> Result<Option<Bytes>> {
        self.read(ALIVE)
    }

    /// Records that a cluster was restored while `original` ran, so that it does not take over in a later outage.
    pub(super) fn mark_copy(&self, copy: ClusterId, original: ClusterId) -> Result<()> {
        self.0.put(&format!("copy-{copy}"), format!("{original}\n").into_bytes())
    }

    /// The undamaged lines of a cluster's list of predecessors.
    pub(super) fn covered(&self, by: ClusterId) -> Result<Vec<Marker>> {
        let bytes = self.0.find(&format!("covered-{by}"), LIST_BYTES_MAX)?.unwrap_or_default();
        Ok(bytes.split_inclusive(|byte| *byte == b'\n').filter_map(Marker::decode).collect())
    }

    pub(super) fn set_covered(&self, by: ClusterId, lines: impl Iterator<Item = Marker>) -> Result<()> {
        self.0.put(&format!("covered-{by}"), lines.flat_map(Marker::encode).collect())
    }

    /// Oldest first. A damaged line matches no digest.
    pub(super) fn token_versions(&self) -> Result<Vec<String>> {
        let bytes = self.0.find(STATIC_TOKENS, LIST_BYTES_MAX)?.unwrap_or_default();
        Ok(String::from_utf8_lossy(&bytes).lines().map(str::to_owned).collect())
    }

    pub(super) fn set_token_versions(&self, versions: &[String]) -> Result<()> {
        self.0.put(STATIC_TOKENS, (versions.join("\n") + "\n").into_bytes())
    }

    pub(super) fn is_copy(&self, cluster_id: ClusterId) -> Result<bool> {
        Ok(self.read(&format!("copy-{cluster_id}"))?.is_some())
    }
}

/// The lineage of a backup, if one of its manifests can be read.
pub(super) fn of(catalog: &Catalog) -> Option<LineageId> {
    let mut stores = catalog.snapshots.iter().rev().map(|name| catalog.snapshot(*name).child(DATA));
    stores.find_map(|store| Some(snapshot::manifest(&store).ok()?.origin.lineage_id))
}

/// The clusters of a lineage that have a backup at the URL.
pub(super) fn members(root: &Store, id: LineageId) -> Result<Vec<ClusterId>> {
    let mut members = Vec::new();
    for cluster_id in clusters(root)? {
        if of(&Catalog::read_recent(root, cluster_id)?) == Some(id) {
            members.push(cluster_id);
        }
    }
    Ok(members)
}

/// The active cluster, if the URL holds only one lineage.
pub(super) fn only_active(root: &Store) -> Result<Option<ClusterId>> {
    let found: Vec<_> = root.child(LINEAGES).children()?.iter().filter_map(|name| LineageId::parse(name)).collect();
    let [id] = found[..] else { return Ok(None) };
    let Some(Marker { cluster_id: active, .. }) = Lineage::at(root, id).active()? else { return Ok(None) };
    for other in clusters(root)?.into_iter().filter(|other| *other != active) {
        if of(&Catalog::read_recent(root, other)?).is_some_and(|lineage| lineage != id) {
            return Ok(None);
        }
    }
    Ok(Some(active))
}

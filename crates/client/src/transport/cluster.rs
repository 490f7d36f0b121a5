//! Which cluster's answers are accepted.
//!
//! A restore draws a new cluster id, keeps the lineage id and raises the epoch. A client that used both clusters could
//! run a key in each, so it pins the first one that answers successfully and only ever moves forward.

use std::sync::{Mutex, MutexGuard, PoisonError};

use semel_core::id::{ClusterId, parse_decimal};
use tonic::{Request, metadata::MetadataMap};

use crate::values::error::Error;

/// The metadata entry that names the cluster: 32 hex digits.
pub(crate) const CLUSTER_ID_METADATA: &str = "semel-cluster-id";
/// `LINEAGE/EPOCH`.
const LINEAGE_METADATA: &str = "semel-lineage";
/// Names the clusters that may serve a request.
const EXPECT_METADATA: &str = "semel-expect-cluster";

/// The cluster that an answer came from.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct Origin {
    /// `None` from something in between, which has no state to be wrong about.
    pub(crate) id: Option<ClusterId>,
    lineage: Option<(String, u64)>,
}

impl Origin {
    pub(crate) fn of(metadata: &MetadataMap) -> Self {
        let text = |name| metadata.get(name).and_then(|value| value.to_str().ok());
        let lineage = text(LINEAGE_METADATA).and_then(|text| text.split_once('/'));
        Self {
            id: text(CLUSTER_ID_METADATA).and_then(ClusterId::parse),
            lineage: lineage.and_then(|(id, epoch)| Some((id.to_owned(), parse_decimal(epoch)?))),
        }
    }

    fn epoch(&self) -> Option<u64> {
        self.lineage.as_ref().map(|(_, epoch)| *epoch)
    }

    fn succeeds(&self, other: &Self) -> bool {
        matches!((&self.lineage, &other.lineage), (Some(own), Some(other)) if own.0 == other.0 && own.1 > other.1)
    }
}

/// Marks a response that holds nothing but refusals.
#[derive(Clone)]
pub(crate) struct OnlyRefusals;

#[derive(Debug)]
pub(crate) struct Cluster {
    follows_restores: bool,
    state: Mutex<State>,
}

#[derive(Debug, Default)]
struct State {
    pinned: Origin,
    /// One for each restore that was followed. A rollback can raise a predecessor's epoch, so its id is kept too.
    left: Vec<ClusterId>,
}

impl Cluster {
    pub(crate) fn new(id: Option<ClusterId>, follows_restores: bool) -> Self {
        Self { follows_restores, state: Mutex::new(State { pinned: Origin { id, lineage: None }, left: Vec::new() }) }
    }

    /// The cluster that answers are taken from.
    pub(crate) fn known(&self) -> Option<ClusterId> {
        self.lock().pinned.id
    }

    /// Takes answers from this cluster from now on.
    pub(crate) fn trust(&self, id: ClusterId) {
        let mut state = self.lock();
        if state.pinned.id != Some(id) {
            state.pinned = Origin { id: Some(id), lineage: None };
        }
    }

    /// Asks the node to refuse the request if [`check`](Self::check) would refuse its answer.
    pub(crate) fn restrict<Q>(&self, mut request: Request<Q>) -> Request<Q> {
        let state = self.lock();
        let Some(mut text) = state.pinned.id.map(|id| id.to_string()) else { return request };
        if let Some((lineage, epoch)) = state.pinned.lineage.as_ref().filter(|_| self.follows_restores) {
            text += &format!("; follow={lineage}/{epoch}");
            text.extend(state.left.iter().map(|id| format!("; except={id}")));
        }
        request
            .metadata_mut()
            .insert(EXPECT_METADATA, text.parse().expect("its parts are digits or came from metadata"));
        request
    }

    /// Accepts or refuses an answer. Only a success changes the pin: a node without quorum names its cluster too.
    pub(crate) fn check(&self, origin: &Origin, is_success: bool, endpoint: &str) -> Result<(), Error> {
        let Some(found) = origin.id else { return Ok(()) };
        let mut state = self.lock();
        if let Some(known) = state.pinned.id.filter(|known| *known != found) {
            if state.left.contains(&found) || state.pinned.succeeds(origin) {
                let detail = format!(
                    "its cluster {found} was replaced by the restored cluster {known}; shut it down, or, if it has \
                     taken over again, restart this process"
                );
                return Err(Error::Unreachable { endpoint: endpoint.to_owned(), detail });
            }
            if !(self.follows_restores && origin.succeeds(&state.pinned)) {
                return Err(Error::ClusterChanged { known, found });
            }
            if is_success {
                tracing::warn!(from = %known, to = %found, "following a restore to a new cluster id");
                state.left.push(known);
            }
        }
        // The lineage of one cluster changes with its backup URL.
        if is_success && origin.epoch() >= state.pinned.epoch() && *origin != state.pinned {
            state.pinned.clone_from(origin);
        }
        Ok(())
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn answer(cluster: &Cluster, id: &str, lineage: &str, is_success: bool) -> Result<(), Error> {
        let mut metadata = MetadataMap::new();
        metadata.insert(CLUSTER_ID_METADATA, id.repeat(32).parse().unwrap());
        metadata.insert(LINEAGE_METADATA, lineage.parse().unwrap());
        cluster.check(&Origin::of(&metadata), is_success, "http://n1")
    }

    #[test]
    fn another_cluster_is_refused_until_it_is_trusted() {
        let cluster = Cluster::new(None, false);
        answer(&cluster, "2", "b/0", false).unwrap();
        answer(&cluster, "0", "a/0", true).unwrap();
        answer(&cluster, "", "", true).unwrap();
        assert!(matches!(answer(&cluster, "1", "a/9", true), Err(Error::ClusterChanged { .. })));
        answer(&cluster, "0", "a/0", true).unwrap();
        cluster.trust(ClusterId([0x11; 16]));
        answer(&cluster, "1", "a/9", true).unwrap();
        assert!(answer(&cluster, "0", "a/0", true).is_err());
    }

    #[test]
    fn restores_are_followed_forward_only() {
        let cluster = Cluster::new(None, true);
        answer(&cluster, "1", "b/9", true).unwrap();
        answer(&cluster, "1", "a/9", true).unwrap();
        for lineage in ["b/10", "a/9", "a/x", "a", ""] {
            assert!(matches!(answer(&cluster, "2", lineage, true), Err(Error::ClusterChanged { .. })), "{lineage}");
        }
        answer(&cluster, "2", "a/10", false).unwrap();
        assert_eq!(cluster.known(), Some(ClusterId([0x11; 16])));
        answer(&cluster, "2", "a/10", true).unwrap();
        let expected = format!("{}; follow=a/10; except={}", "2".repeat(32), "1".repeat(32));
        assert_eq!(cluster.restrict(Request::new(())).metadata().get(EXPECT_METADATA).unwrap(), expected.as_str());
        for (id, lineage) in [("1", "a/9"), ("1", "a/11"), ("0", "a/0")] {
            assert!(matches!(answer(&cluster, id, lineage, true), Err(Error::Unreachable { .. })), "{lineage}");
        }
    }
}

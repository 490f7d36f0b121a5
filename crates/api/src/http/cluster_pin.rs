//! The request header `Semel-Expect-Cluster`, which names the clusters whose answers a client accepts.
//!
//! A claim that another cluster granted would have no owner, because the client discards the answer. So the node checks
//! the client's rule before it reads the request's body.

use http::{HeaderMap, HeaderName};
use semel_core::{
    id::{ClusterId, LineageId, Position, parse_decimal},
    refusal::{Code, Refusal},
};

use crate::service::Calls;

/// `ID`, and for a client that follows restores, `; follow=LINEAGE/EPOCH` and `; except=ID` for each cluster that it left.
const EXPECT_CLUSTER: HeaderName = HeaderName::from_static("semel-expect-cluster");
/// Marks the refusal of a node that could otherwise serve. One that can't is a failed endpoint like any other.
pub(super) const MISMATCH: HeaderName = HeaderName::from_static("semel-cluster-mismatch");

/// Refuses a request that is meant for another cluster. The code is retryable, so that no client drops an outcome over it.
pub(super) fn check(headers: &HeaderMap, calls: &impl Calls) -> Result<(), Refusal> {
    let Some(expected) = headers.get(EXPECT_CLUSTER).filter(|value| !value.is_empty()) else { return Ok(()) };
    let Some(own) = calls.cluster_id() else {
        let detail = "the cluster is not formed yet, or this node is still receiving its data";
        return Err(Refusal::new(Code::Unavailable, detail));
    };
    if accepts(expected.to_str().unwrap_or_default(), own, || calls.lineage()) {
        return Ok(());
    }
    let detail = format!(
        "this is cluster {own}, but the client expects another; check its endpoint, or after a restore restart it \
         with SEMEL_FOLLOW_RESTORES=true"
    );
    Err(Refusal::new(Code::Unavailable, detail))
}

fn accepts(expected: &str, own: ClusterId, lineage: impl Fn() -> Option<(LineageId, Position)>) -> bool {
    let own = own.to_string();
    let mut parts = expected.split(';').map(str::trim);
    if parts.next() == Some(own.as_str()) {
        return true;
    }
    let followed = parts.clone().find_map(|part| part.strip_prefix("follow=")?.split_once('/'));
    let is_successor = followed.zip(lineage()).is_some_and(|((id, epoch), (own_id, own_epoch))| {
        id == own_id.to_string() && parse_decimal(epoch).is_some_and(|epoch| epoch < own_epoch.0)
    });
    is_successor && !parts.any(|part| part.strip_prefix("except=") == Some(own.as_str()))
}

//! Tests of peer authentication: a certificate is valid only for the node that it names, and only if that is a member.

use bytes::Bytes;
use semel_core::id::{DiskId, NodeId};
use semel_runtime::net::CertifiedNode;
use tonic::{Code, Request};

use super::*;
use crate::{
    base::codec::message::{Endpoint, PEER_VERSION},
    server::service::PeerService,
    transport::peer::{frame, generated::peer_server::Peer},
};

/// Sends an empty message from the node `from`, over a connection with the certificate of `certified`. Returns the
/// status code.
async fn said(node: &Node, from: NodeId, certified: Option<NodeId>) -> Code {
    let running = node.consensus.shared.running.load_full().expect("Raft is running");
    let identity = &running.identity;
    let own = Endpoint { node_id: identity.node_id, disk_id: identity.disk_id };
    let disk_id = if from == identity.node_id { identity.disk_id } else { DiskId([7; 16]) };
    let frame = frame(PEER_VERSION, identity.cluster_id, Endpoint { node_id: from, disk_id }, own, Bytes::new());
    let mut request = Request::new(frame);
    if let Some(certified) = certified {
        request.extensions_mut().insert(CertifiedNode(certified));
    }
    PeerService(Arc::clone(&node.consensus.shared))
        .barrier(request)
        .await
        .expect_err("an empty message is invalid")
        .code()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_certificate_is_valid_only_for_its_own_node() {
    let node = Node::new().await;
    node.consensus.read_barrier().await.unwrap();
    // An admitted message is decoded, and then rejected as empty.
    let let_in = Code::InvalidArgument;
    assert_eq!(said(&node, 1, Some(1)).await, let_in);
    assert_eq!(said(&node, 1, None).await, let_in, "without TLS, no certificate is needed");
    assert_eq!(said(&node, 1, Some(2)).await, Code::PermissionDenied, "the certificate of another node");
    assert_eq!(said(&node, 2, Some(1)).await, Code::PermissionDenied);
    // A valid certificate of a non-member is rejected while a member leads.
    assert_eq!(said(&node, 9, Some(9)).await, Code::PermissionDenied);
    // Without TLS the sender can't be authenticated, so its membership isn't checked.
    assert_eq!(said(&node, 9, None).await, let_in);
    node.consensus.shutdown().await;
}

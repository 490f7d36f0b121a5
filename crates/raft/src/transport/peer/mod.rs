//! The peer protocol: a gRPC service between the nodes of a cluster, on its own port.
//!
//! [`link`] manages one connection. [`member`] is the client for one member, with a connection for each kind of
//! traffic.
//!
//! Every message has an envelope that names its cluster, and the nodes and disks at both ends. A mismatch is rejected
//! before Raft sees the message. That keeps out a node that has taken over another's address, has restarted with
//! another disk, or belongs to the cluster from before a restore.

pub(crate) mod link;
pub(crate) mod member;

use bytes::Bytes;
use semel_core::id::ClusterId;
use tonic::Status;

use crate::base::codec::{
    LogCodecError,
    message::{Endpoint, Envelope},
};

/// The generated code of the service.
#[allow(missing_docs, dead_code, unreachable_pub, clippy::all, clippy::unwrap_used, rustdoc::all)]
pub(crate) mod generated {
    include!("../../../generated/semel.v1.rs");
}

pub(crate) use generated::Frame;

/// Wraps `body` in an envelope. Both ends must support `version`.
pub(crate) fn frame(version: u8, cluster_id: ClusterId, from: Endpoint, to: Endpoint, body: Bytes) -> Frame {
    let envelope = Envelope { version, cluster_id, from, to };
    Frame { envelope: envelope.encode(), body }
}

/// The status for a message that can't be decoded.
pub(crate) fn unreadable(error: &LogCodecError) -> Status {
    Status::invalid_argument(error.to_string())
}

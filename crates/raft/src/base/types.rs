//! The type configuration for openraft. None of openraft's types are exposed outside this crate.

use std::{fmt, sync::Arc};

use bytes::Bytes;
use openraft::{RaftTypeConfig, impls, vote::RaftLeaderId};
use parking_lot::Mutex;
use semel_core::id::{DiskId, NodeId};
use semel_records::{self, codec::Entry, data::Applied};
use serde::{Deserialize, Deserializer, Serialize, Serializer, de::Error as _};

use crate::base::codec;

/// A restored cluster's first position is the restore time in ms, shifted left by this many bits.
pub const POSITION_BITS: u32 = 20;

/// openraft's type parameters.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Types;

impl RaftTypeConfig for Types {
    type D = Proposal;
    type R = Answers;
    type NodeId = NodeId;
    type Node = Member;
    type Term = u64;
    type LeaderId = impls::leader_id_adv::LeaderId<u64, NodeId>;
    type Vote = impls::Vote<Self::LeaderId>;
    type Membership = Membership;
    type MembershipEdit = impls::ChangeMembers<NodeId, Member>;
    type Payload = openraft::EntryPayload<Proposal, Membership>;
    type Entry = openraft::Entry<<Self::LeaderId as RaftLeaderId>::Committed, Self::Payload>;
    #[allow(deprecated, reason = "the crate that it is re-exported from is not a dependency of its own")]
    type AsyncRuntime = impls::TokioRuntime;
    type Responder<T>
        = OnDone<T>
    where
        T: Send + 'static;
    type Batch<T>
        = impls::InlineBatch<T>
    where
        T: Send + 'static;
    type ErrorSource = impls::BoxedErrorSource;
}

pub(crate) type Vote = openraft::type_config::alias::VoteOf<Types>;
pub(crate) type LeaderId = openraft::type_config::alias::LeaderIdOf<Types>;
pub(crate) type LogId = openraft::type_config::alias::LogIdOf<Types>;
pub(crate) type LogEntry = openraft::type_config::alias::EntryOf<Types>;
pub(crate) type Payload = openraft::type_config::alias::PayloadOf<Types>;
pub(crate) type Membership = openraft::Membership<NodeId, Member>;
pub(crate) type StoredMembership = openraft::type_config::alias::StoredMembershipOf<Types>;
pub(crate) type SnapshotMeta = openraft::type_config::alias::SnapshotMetaOf<Types>;

/// A log id from its parts.
pub(crate) fn log_id(term: u64, node: NodeId, index: u64) -> LogId {
    LogId::new(LeaderId { term, node_id: node }, index)
}

/// The payload of a normal log entry: a batch of commands, together with its encoding so that it is encoded only once.
#[derive(Clone)]
pub(crate) struct Proposal {
    /// The decoded entry. It is taken out when it is applied.
    entry: Arc<Mutex<Option<Entry>>>,
    /// The encoded entry.
    pub bytes: Bytes,
}

impl Proposal {
    /// Encodes `entry`.
    pub(crate) fn new(entry: Entry) -> Self {
        Self::encoded(semel_records::codec::encode(&entry), entry)
    }

    /// Pairs an entry with its existing encoding.
    pub(crate) fn encoded(bytes: Bytes, entry: Entry) -> Self {
        Self { entry: Arc::new(Mutex::new(Some(entry))), bytes }
    }

    /// A placeholder. The state machine reads the real proposal from the log just before applying it.
    pub(crate) fn deferred() -> Self {
        Self { entry: Arc::default(), bytes: Bytes::new() }
    }

    pub(crate) fn is_deferred(&self) -> bool {
        self.bytes.is_empty()
    }

    /// Decodes a proposal.
    pub(crate) fn decode(bytes: Bytes) -> Result<Self, semel_records::codec::CodecError> {
        semel_records::codec::decode(&bytes).map(|entry| Self::encoded(bytes, entry))
    }

    /// Takes the decoded entry, to apply it. Only the bytes remain, for replication to lagging members. The entry's
    /// many small allocations are thus freed while they are still in the CPU cache, and the allocator reuses them
    /// first.
    pub(crate) fn take_entry(&self) -> Entry {
        let entry = self.entry.lock().take();
        entry.unwrap_or_else(|| semel_records::codec::decode(&self.bytes).expect("a proposal holds a valid encoding"))
    }
}

impl PartialEq for Proposal {
    fn eq(&self, other: &Self) -> bool {
        self.bytes == other.bytes
    }
}

impl fmt::Debug for Proposal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Proposal({self})")
    }
}

impl fmt::Display for Proposal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} bytes", self.bytes.len())
    }
}

/// The results of an entry, one per command.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct Answers(pub Vec<Applied>);

impl fmt::Display for Answers {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} answers", self.0.len())
    }
}

/// A member's entry in the Raft membership: its addresses and its disk id.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Member {
    /// Where other members reach it.
    pub peer_addr: String,
    /// Where clients reach it.
    pub client_addr: String,
    /// Identifies this copy of the node's data. A node with the same id but another disk id is not this member.
    pub disk_id: DiskId,
}

/// A callback that delivers a proposal's result to its callers, on the thread that applied it.
pub(crate) struct OnDone<T>(pub Box<dyn FnOnce(T) + Send>);

impl<T: Send + 'static> openraft::raft::responder::Responder<Types, T> for OnDone<T> {
    fn on_complete(self, outcome: T) {
        (self.0)(outcome);
    }
}

// openraft requires serde. These impls delegate to `codec`, so that there is only one encoding.

impl Serialize for Member {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_bytes(&codec::encode_member(self))
    }
}

impl<'de> Deserialize<'de> for Member {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let bytes = Vec::<u8>::deserialize(deserializer)?;
        codec::decode_member(&bytes).map_err(D::Error::custom)
    }
}

/// The digest of a node's token file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StaticTokens {
    /// A digest over all of the file's entries.
    pub digest: String,
    /// Whether one of the tokens is known to be random, so that no guess can be checked against the digest.
    pub is_unguessable: bool,
}

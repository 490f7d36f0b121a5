//! The types that the consensus core is built over. None of them leaves this crate.

use std::{fmt, sync::Arc};

use bytes::Bytes;
use openraft::{RaftTypeConfig, impls, vote::RaftLeaderId};
use parking_lot::Mutex;
use semel_core::id::{DiskId, NodeId};
use semel_records::{self, codec::Entry, data::Applied};
use serde::{Deserialize, Deserializer, Serialize, Serializer, de::Error as _};

use crate::base::codec;

/// Bits of a position below the milliseconds of a restore.
pub const POSITION_BITS: u32 = 20;

/// The types of the consensus core.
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

/// What stands in the log: the commands of many callers as one entry, and its encoding, which is made once.
#[derive(Clone)]
pub(crate) struct Proposal {
    /// The entry, until it is applied.
    entry: Arc<Mutex<Option<Entry>>>,
    /// The same in bytes.
    pub bytes: Bytes,
}

impl Proposal {
    /// A proposal of this entry.
    pub(crate) fn new(entry: Entry) -> Self {
        Self::encoded(semel_records::codec::encode(&entry), entry)
    }

    /// The same, where its bytes are at hand.
    pub(crate) fn encoded(bytes: Bytes, entry: Entry) -> Self {
        Self { entry: Arc::new(Mutex::new(Some(entry))), bytes }
    }

    /// Stands in for a proposal that the state machine reads from the log when its turn comes.
    pub(crate) fn deferred() -> Self {
        Self { entry: Arc::default(), bytes: Bytes::new() }
    }

    pub(crate) fn is_deferred(&self) -> bool {
        self.bytes.is_empty()
    }

    /// The proposal that these bytes are.
    pub(crate) fn decode(bytes: Bytes) -> Result<Self, semel_records::codec::CodecError> {
        semel_records::codec::decode(&bytes).map(|entry| Self::encoded(bytes, entry))
    }

    /// The entry, to be applied. Only its bytes stay, for members that are behind: so its many small parts are freed while the
    /// processor's caches have them, and are the next to be used.
    pub(crate) fn take_entry(&self) -> Entry {
        let entry = self.entry.lock().take();
        entry.unwrap_or_else(|| semel_records::codec::decode(&self.bytes).expect("they are the bytes of an entry"))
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

/// The answers of one entry, a command's each. Empty for entries without commands.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct Answers(pub Vec<Applied>);

impl fmt::Display for Answers {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} answers", self.0.len())
    }
}

/// A member of the cluster, as every member knows it: where it is reached, and which disk votes for it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Member {
    /// Where other members reach it.
    pub peer_addr: String,
    /// Where clients reach it.
    pub client_addr: String,
    /// Its disk: another disk under the same node id is not this member.
    pub disk_id: DiskId,
}

/// Sends the outcome of a proposal to whoever waits for it, in the thread that applied it.
pub(crate) struct OnDone<T>(pub Box<dyn FnOnce(T) + Send>);

impl<T: Send + 'static> openraft::raft::responder::Responder<Types, T> for OnDone<T> {
    fn on_complete(self, outcome: T) {
        (self.0)(outcome);
    }
}

// The consensus core demands these of its types; the encodings are those of the codec, so that there is only one.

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
    /// Of all entries together.
    pub digest: String,
    /// Whether one of the tokens is known to be random, so that no guess can be checked against the digest.
    pub is_unguessable: bool,
}

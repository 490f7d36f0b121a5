//! Encoding of join reservations (promises), and of the requests that a node forwards to the leader: commands, read
//! barriers, ticks and membership changes.

use std::time::Duration;

use bytes::{BufMut, Bytes};
use semel_core::{
    id::{ClusterId, DiskId, LineageId, NodeId, Time},
    refusal::Refusal,
};
use semel_records::codec::wire;
use semel_runtime::settings::Addresses;
use semel_storage::wal::Identity;

use super::{
    super::{LogCodecError, Reader, put_text, put_u64},
    Founder, put_founders,
};

/// A join reservation: the durable record of which cluster a node belongs to, written before it has a log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Promise {
    pub lineage_id: LineageId,
    pub cluster_id: ClusterId,
    pub node_id: NodeId,
    /// A random id, generated with this promise, by which the cluster identifies this copy of the node's data.
    pub disk_id: DiskId,
    /// The id of the disk that this one replaces, while the node is being rebuilt. All zeros if only the members know
    /// it.
    pub healing: Option<DiskId>,
    /// The replaced disk was itself still being rebuilt. The cluster may list it as a learner, although the node should
    /// end up as a voter.
    pub heals_anew: bool,
    /// The founding members, as given to `init`. Empty for a node that is added later.
    pub founders: Vec<Founder>,
    /// The last known members, to contact if the log is lost or has no membership.
    pub known: Vec<Founder>,
}

impl Promise {
    /// The identity of a log that is created under this promise.
    pub(crate) fn identity(&self) -> Identity {
        let Promise { lineage_id, cluster_id, node_id, disk_id, .. } = *self;
        Identity { lineage_id, cluster_id, node_id, disk_id }
    }

    /// The last known members, or the founders if none are known yet.
    pub(crate) fn named(&self) -> Vec<Founder> {
        if self.known.is_empty() { self.founders.clone() } else { self.known.clone() }
    }

    /// Encodes the `promise` file: a version byte, the fields and a checksum.
    pub(crate) fn encode(&self) -> Bytes {
        let mut bytes = vec![super::super::FORMAT_VERSION];
        bytes.extend_from_slice(&self.lineage_id.0);
        bytes.extend_from_slice(&self.cluster_id.0);
        put_u64(&mut bytes, self.node_id);
        bytes.extend_from_slice(&self.disk_id.0);
        bytes.push(self.healing.map_or(0, |_| 1 + u8::from(self.heals_anew)));
        bytes.extend_from_slice(&self.healing.unwrap_or_default().0);
        put_founders(&mut bytes, &self.founders);
        put_founders(&mut bytes, &self.known);
        let crc = crc32fast::hash(&bytes);
        bytes.put_u32_le(crc);
        bytes.into()
    }

    pub(crate) fn decode(bytes: &[u8]) -> Result<Self, LogCodecError> {
        let what = "a promise";
        let Some((body, crc)) = bytes.split_last_chunk::<4>() else {
            return Err(LogCodecError::Short { what, missing: 4 - bytes.len() });
        };
        if crc32fast::hash(body) != u32::from_le_bytes(*crc) {
            return Err(LogCodecError::Value { what });
        }
        let mut reader = Reader::new(what, body)?;
        let (lineage_id, cluster_id) = (LineageId(reader.array()?), ClusterId(reader.array()?));
        let (node_id, disk_id) = (reader.u64()?, DiskId(reader.array()?));
        let (is_healing, heals_anew) = match reader.u8()? {
            0 => (false, false),
            1 => (true, false),
            2 => (true, true),
            _ => return Err(reader.wrong()),
        };
        let old = DiskId(reader.array()?);
        let promise = Self {
            lineage_id,
            cluster_id,
            node_id,
            disk_id,
            healing: is_healing.then_some(old),
            heals_anew,
            founders: reader.founders()?,
            known: reader.founders()?,
        };
        reader.end()?;
        Ok(promise)
    }
}

/// Asks a node to grant a join reservation, or cancels one.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum AskPromise {
    Grant {
        lineage_id: LineageId,
        cluster_id: ClusterId,
        founders: Vec<Founder>,
        /// The node must set aside any data that it holds, because an operator is replacing its disk.
        replaces: bool,
    },
    Withdraw {
        cluster_id: ClusterId,
        disk_id: DiskId,
    },
}

impl AskPromise {
    pub(crate) fn encode(&self) -> Bytes {
        let mut bytes = Vec::with_capacity(256);
        match self {
            AskPromise::Grant { lineage_id, cluster_id, founders, replaces } => {
                bytes.push(1);
                bytes.extend_from_slice(&lineage_id.0);
                bytes.extend_from_slice(&cluster_id.0);
                bytes.push(u8::from(*replaces));
                put_founders(&mut bytes, founders);
            }
            AskPromise::Withdraw { cluster_id, disk_id } => {
                bytes.push(2);
                bytes.extend_from_slice(&cluster_id.0);
                bytes.extend_from_slice(&disk_id.0);
            }
        }
        bytes.into()
    }

    pub(crate) fn decode(bytes: &[u8]) -> Result<Self, LogCodecError> {
        let mut reader = Reader::bare("a join request", bytes);
        let asked = match reader.u8()? {
            1 => {
                let (lineage_id, cluster_id) = (LineageId(reader.array()?), ClusterId(reader.array()?));
                let replaces = reader.flag()?;
                AskPromise::Grant { lineage_id, cluster_id, founders: reader.founders()?, replaces }
            }
            2 => AskPromise::Withdraw { cluster_id: ClusterId(reader.array()?), disk_id: DiskId(reader.array()?) },
            _ => return Err(reader.wrong()),
        };
        reader.end()?;
        Ok(asked)
    }
}

/// The answer to [`AskPromise`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum PromiseAnswer {
    /// The node is reserved under this disk id. `is_new` is false if it already was.
    Granted { disk_id: DiskId, is_new: bool },
    /// The node refused, for this reason.
    Refused { reason: String },
}

impl PromiseAnswer {
    pub(crate) fn encode(&self) -> Bytes {
        let mut bytes = Vec::with_capacity(64);
        match self {
            PromiseAnswer::Granted { disk_id, is_new } => {
                bytes.extend_from_slice(&[1, u8::from(*is_new)]);
                bytes.extend_from_slice(&disk_id.0);
            }
            PromiseAnswer::Refused { reason } => {
                bytes.push(2);
                put_text(&mut bytes, reason);
            }
        }
        bytes.into()
    }

    pub(crate) fn decode(bytes: &[u8]) -> Result<Self, LogCodecError> {
        let mut reader = Reader::bare("a join response", bytes);
        let answer = match reader.u8()? {
            1 => {
                let is_new = reader.flag()?;
                PromiseAnswer::Granted { disk_id: DiskId(reader.array()?), is_new }
            }
            2 => PromiseAnswer::Refused { reason: reader.text()? },
            _ => return Err(reader.wrong()),
        };
        reader.end()?;
        Ok(answer)
    }
}

fn put_span(bytes: &mut Vec<u8>, span: Duration) {
    bytes.put_u32_le(u32::try_from(span.as_millis()).unwrap_or(u32::MAX));
}

/// Encodes forwarded commands, each without its version byte, and the time `left` until their caller's deadline.
pub(crate) fn encode_propose(left: Duration, commands: &[Bytes]) -> Bytes {
    let mut bytes = Vec::with_capacity(16 + commands.iter().map(|command| command.len() + 4).sum::<usize>());
    put_span(&mut bytes, left);
    bytes.put_u32_le(u32::try_from(commands.len()).expect("commands that are forwarded at once are counted"));
    for command in commands {
        bytes.put_u32_le(u32::try_from(command.len()).expect("a command is bounded far below 4 GiB"));
        bytes.extend_from_slice(command);
    }
    bytes.into()
}

pub(crate) fn decode_propose(bytes: &Bytes) -> Result<(Duration, Vec<Bytes>), LogCodecError> {
    let mut reader = Reader::bare("forwarded commands", bytes);
    let left = reader.span()?;
    let mut commands = Vec::new();
    for _ in 0..reader.u32()? {
        let length = reader.u32()?;
        commands.push(bytes.slice_ref(reader.take(length as usize)?));
    }
    reader.end()?;
    Ok((left, commands))
}

/// A request to the leader, other than a proposal of commands.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum LeaderRequest {
    /// A read barrier (ReadIndex): asks for the index that a follower must apply before it reads.
    Barrier,
    /// Asks for a log entry that advances applied time to `to`.
    Tick { to: Time },
    /// A membership change, and who requested it.
    Change { change: Change, actor: String },
    /// A pause of claims, before a final backup. Requires feature level 5.
    PauseClaims,
    /// An operator's statement of the current time. Releases before 0.7.0 don't know it.
    ConfirmTime { time: Time, actor: String },
}

/// A change of the membership.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Change {
    /// Adds a node as a learner.
    Add { node_id: NodeId, addresses: Addresses },
    /// Promotes a learner to a voter.
    Promote { node_id: NodeId },
    /// Removes a node permanently.
    Remove { node_id: NodeId, force: bool },
    /// Replaces a node's disk, and optionally its addresses.
    Replace { node_id: NodeId, addresses: Option<Addresses>, force: bool },
    /// Transfers leadership to this node.
    Transfer { node_id: NodeId },
    /// Replaces the disk of a node that has set its damaged data aside. The node requests this itself.
    Heal { node_id: NodeId, old: DiskId, new: DiskId, addresses: Addresses },
}

impl LeaderRequest {
    pub(crate) fn encode(&self, left: Duration) -> Bytes {
        let mut bytes = Vec::with_capacity(128);
        put_span(&mut bytes, left);
        match self {
            LeaderRequest::Barrier => bytes.push(1),
            LeaderRequest::PauseClaims => bytes.push(4),
            LeaderRequest::Tick { to } => {
                bytes.push(2);
                put_u64(&mut bytes, to.0);
            }
            LeaderRequest::ConfirmTime { time, actor } => {
                bytes.push(5);
                put_u64(&mut bytes, time.0);
                put_text(&mut bytes, actor);
            }
            LeaderRequest::Change { change, actor } => {
                bytes.push(3);
                change.put(&mut bytes);
                put_text(&mut bytes, actor);
            }
        }
        bytes.into()
    }

    pub(crate) fn decode(bytes: &[u8]) -> Result<(Duration, Self), LogCodecError> {
        let mut reader = Reader::bare("a request to the leader", bytes);
        let left = reader.span()?;
        let asked = match reader.u8()? {
            1 => LeaderRequest::Barrier,
            2 => LeaderRequest::Tick { to: Time(reader.u64()?) },
            3 => LeaderRequest::Change { change: Change::read(&mut reader)?, actor: reader.text()? },
            4 => LeaderRequest::PauseClaims,
            5 => LeaderRequest::ConfirmTime { time: Time(reader.u64()?), actor: reader.text()? },
            _ => return Err(reader.wrong()),
        };
        reader.end()?;
        Ok((left, asked))
    }
}

impl Change {
    fn put(&self, bytes: &mut Vec<u8>) {
        let addressed = |bytes: &mut Vec<u8>, Addresses { peer, client }: &Addresses| {
            put_text(bytes, peer);
            put_text(bytes, client);
        };
        match self {
            Change::Add { node_id, addresses } => {
                bytes.push(1);
                put_u64(bytes, *node_id);
                addressed(bytes, addresses);
            }
            Change::Promote { node_id } => {
                bytes.push(2);
                put_u64(bytes, *node_id);
            }
            Change::Remove { node_id, force } => {
                bytes.push(3);
                put_u64(bytes, *node_id);
                bytes.push(u8::from(*force));
            }
            Change::Replace { node_id, addresses, force } => {
                bytes.push(4);
                put_u64(bytes, *node_id);
                bytes.extend_from_slice(&[u8::from(*force), u8::from(addresses.is_some())]);
                if let Some(addresses) = addresses {
                    addressed(bytes, addresses);
                }
            }
            Change::Transfer { node_id } => {
                bytes.push(5);
                put_u64(bytes, *node_id);
            }
            Change::Heal { node_id, old, new, addresses } => {
                bytes.push(6);
                put_u64(bytes, *node_id);
                bytes.extend_from_slice(&old.0);
                bytes.extend_from_slice(&new.0);
                addressed(bytes, addresses);
            }
        }
    }

    fn read(reader: &mut Reader<'_>) -> Result<Self, LogCodecError> {
        Ok(match reader.u8()? {
            1 => Change::Add { node_id: reader.u64()?, addresses: reader.addresses()? },
            2 => Change::Promote { node_id: reader.u64()? },
            3 => Change::Remove { node_id: reader.u64()?, force: reader.flag()? },
            4 => {
                let (node_id, force) = (reader.u64()?, reader.flag()?);
                let addresses = if reader.flag()? { Some(reader.addresses()?) } else { None };
                Change::Replace { node_id, addresses, force }
            }
            5 => Change::Transfer { node_id: reader.u64()? },
            6 => Change::Heal {
                node_id: reader.u64()?,
                old: DiskId(reader.array()?),
                new: DiskId(reader.array()?),
                addresses: reader.addresses()?,
            },
            _ => return Err(reader.wrong()),
        })
    }
}

/// The leader's response to a forwarded request.
#[derive(Clone, Debug, PartialEq)]
pub(crate) enum LeaderResponse<T> {
    /// The request succeeded.
    Done(T),
    /// The leader refuses.
    Refused(Refusal),
    /// The receiver is not the leader and did nothing. Holds the leader's id, if it knows it.
    NotLeader(Option<NodeId>),
}

/// The index that the requester must apply before it continues, and a time: the leader's current time for a barrier,
/// otherwise its applied time.
pub(crate) type Reached = (u64, Time);

impl LeaderResponse<Reached> {
    pub(crate) fn encode(&self) -> Bytes {
        self.encode_with(|bytes, (index, time)| {
            put_u64(bytes, *index);
            put_u64(bytes, time.0);
        })
    }

    pub(crate) fn decode(bytes: &Bytes) -> Result<Self, LogCodecError> {
        Self::decode_with(bytes, |reader, _| {
            let reached = (reader.u64()?, Time(reader.u64()?));
            Ok(reached)
        })
    }
}

impl LeaderResponse<(u64, wire::Answers)> {
    /// Encodes the leader's applied index and the commands' results.
    pub(crate) fn encode(&self) -> Bytes {
        self.encode_with(|bytes, (index, answers)| {
            put_u64(bytes, *index);
            bytes.extend_from_slice(&wire::encode_answers(answers));
        })
    }

    pub(crate) fn decode(bytes: &Bytes) -> Result<Self, LogCodecError> {
        Self::decode_with(bytes, |reader, _| {
            let index = reader.u64()?;
            Ok((index, wire::decode_answers(reader.rest())?))
        })
    }
}

impl<T> LeaderResponse<T> {
    fn encode_with(&self, put: impl FnOnce(&mut Vec<u8>, &T)) -> Bytes {
        let mut bytes = Vec::with_capacity(64);
        match self {
            LeaderResponse::Done(done) => {
                bytes.push(1);
                put(&mut bytes, done);
            }
            LeaderResponse::Refused(refusal) => {
                bytes.push(2);
                bytes.extend_from_slice(&wire::encode_refusal(refusal));
            }
            LeaderResponse::NotLeader(leader) => {
                bytes.push(3);
                put_u64(&mut bytes, leader.unwrap_or(0));
            }
        }
        bytes.into()
    }

    fn decode_with(
        bytes: &Bytes,
        read: impl FnOnce(&mut Reader<'_>, &Bytes) -> Result<T, LogCodecError>,
    ) -> Result<Self, LogCodecError> {
        let mut reader = Reader::bare("a response from the leader", bytes);
        let told = match reader.u8()? {
            1 => LeaderResponse::Done(read(&mut reader, bytes)?),
            2 => LeaderResponse::Refused(wire::decode_refusal(reader.rest())?),
            3 => LeaderResponse::NotLeader(Some(reader.u64()?).filter(|leader| *leader != 0)),
            _ => return Err(reader.wrong()),
        };
        reader.end()?;
        Ok(told)
    }
}

impl Reader<'_> {
    fn span(&mut self) -> Result<Duration, LogCodecError> {
        Ok(Duration::from_millis(self.u32()?.into()))
    }

    fn addresses(&mut self) -> Result<Addresses, LogCodecError> {
        Ok(Addresses { peer: self.text()?, client: self.text()? })
    }
}

//! Wire format of the messages between nodes. Every message follows an [`Envelope`], which the receiver checks first. A
//! body has no version byte, because the envelope's version covers both.

use bytes::{BufMut, Bytes};
use openraft::raft::{
    AppendEntriesRequest, AppendError, AppendResult, TransferLeaderRequest, VoteRequest, VoteResponse,
};
use semel_core::id::{ClusterId, DiskId, LineageId, NodeId, Position, Time};
use semel_records::data::OuterKey;

use super::{
    LogCodecError, Reader, decode_entry, entry_room, put_entry, put_log_id, put_membership, put_text, put_u16, put_u64,
};
use crate::base::types::{LogId, Membership, StoredMembership, Types, Vote, log_id};

/// The version of the messages that this release sends.
pub(crate) const PEER_VERSION: u8 = 1;
/// The oldest version that this release accepts.
pub(crate) const PEER_VERSION_MIN: u8 = 1;

/// openraft's AppendEntries request. The aliases that follow name its other messages.
pub(crate) type Append = AppendEntriesRequest<Types>;
pub(crate) type AppendAnswer = AppendResult<Types>;
pub(crate) type AskVote = VoteRequest<Types>;
pub(crate) type VoteAnswer = VoteResponse<Types>;
pub(crate) type Transfer = TransferLeaderRequest<Types>;

/// The sender or receiver of a message: a node id and its disk id. An unknown or missing id is all zeros.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Endpoint {
    pub node_id: NodeId,
    pub disk_id: DiskId,
}

/// The header of every peer message: the cluster, the sender and the receiver. The cluster id is all zeros if the
/// sender belongs to no cluster.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Envelope {
    pub version: u8,
    pub cluster_id: ClusterId,
    pub from: Endpoint,
    pub to: Endpoint,
}

impl Envelope {
    pub(crate) fn encode(&self) -> Bytes {
        let mut bytes = vec![self.version];
        bytes.extend_from_slice(&self.cluster_id.0);
        for end in [&self.from, &self.to] {
            put_u64(&mut bytes, end.node_id);
            bytes.extend_from_slice(&end.disk_id.0);
        }
        bytes.into()
    }

    /// Decodes an envelope, ignoring any fields that a newer version appends.
    pub(crate) fn decode(bytes: &[u8]) -> Result<Self, LogCodecError> {
        let mut reader = Reader::bare("an envelope", bytes);
        let version = reader.u8()?;
        let cluster_id = ClusterId(reader.array()?);
        let mut end = || Ok::<_, LogCodecError>(Endpoint { node_id: reader.u64()?, disk_id: DiskId(reader.array()?) });
        Ok(Self { version, cluster_id, from: end()?, to: end()? })
    }
}

fn put_vote(bytes: &mut Vec<u8>, vote: &Vote) {
    put_u64(bytes, vote.leader_id.term);
    put_u64(bytes, vote.leader_id.node_id);
    bytes.push(u8::from(vote.committed));
}

fn put_opt_log_id(bytes: &mut Vec<u8>, id: Option<&LogId>) {
    bytes.push(u8::from(id.is_some()));
    if let Some(id) = id {
        put_log_id(bytes, id);
    }
}

pub(crate) fn encode_append(append: &Append) -> Bytes {
    let room: usize = append.entries.iter().map(|entry| entry_room(entry) + 20).sum();
    let mut bytes = Vec::with_capacity(128 + room);
    put_vote(&mut bytes, &append.vote);
    put_opt_log_id(&mut bytes, append.prev_log_id.as_ref());
    put_opt_log_id(&mut bytes, append.leader_commit.as_ref());
    bytes.put_u32_le(u32::try_from(append.entries.len()).expect("a batch has far fewer than 2^32 entries"));
    for entry in &append.entries {
        put_u64(&mut bytes, entry.log_id.index);
        put_u64(&mut bytes, entry.log_id.leader_id.term);
        // Reserve the length prefix, and fill it in once the entry is encoded.
        let begin = bytes.len();
        bytes.put_u32_le(0);
        put_entry(&mut bytes, entry);
        let length = u32::try_from(bytes.len() - begin - 4).expect("an entry is bounded far below 4 GiB");
        bytes[begin..begin + 4].copy_from_slice(&length.to_le_bytes());
    }
    bytes.into()
}

pub(crate) fn decode_append(bytes: &Bytes) -> Result<Append, LogCodecError> {
    let mut reader = Reader::bare("an append", bytes);
    let (vote, prev_log_id, leader_commit) = (reader.vote()?, reader.opt_log_id()?, reader.opt_log_id()?);
    let count = reader.u32()?;
    let mut entries = Vec::new();
    for _ in 0..count {
        let (index, term, length) = (reader.u64()?, reader.u64()?, reader.u32()?);
        let encoded = bytes.slice_ref(reader.take(length as usize)?);
        entries.push(decode_entry(index, term, &encoded)?);
    }
    reader.end()?;
    Ok(Append { vote, prev_log_id, entries, leader_commit })
}

pub(crate) fn encode_append_answer(answer: &AppendAnswer) -> Bytes {
    let mut bytes = Vec::with_capacity(32);
    match answer {
        Ok(matched) => {
            bytes.push(1);
            put_opt_log_id(&mut bytes, matched.as_ref());
        }
        Err(AppendError::Conflict { log_id: at, .. }) => {
            bytes.push(2);
            put_log_id(&mut bytes, at);
        }
        Err(AppendError::HigherVote(vote)) => {
            bytes.push(3);
            put_vote(&mut bytes, vote);
        }
    }
    bytes.into()
}

pub(crate) fn decode_append_answer(bytes: &[u8]) -> Result<AppendAnswer, LogCodecError> {
    let mut reader = Reader::bare("an append response", bytes);
    let answer = match reader.u8()? {
        1 => Ok(reader.opt_log_id()?),
        2 => Err(AppendError::Conflict { log_id: reader.log_id()?, hint: None }),
        3 => Err(AppendError::HigherVote(reader.vote()?)),
        _ => return Err(reader.wrong()),
    };
    reader.end()?;
    Ok(answer)
}

pub(crate) fn encode_ask_vote(ask: &AskVote) -> Bytes {
    let mut bytes = Vec::with_capacity(64);
    put_vote(&mut bytes, &ask.vote);
    put_opt_log_id(&mut bytes, ask.last_log_id.as_ref());
    bytes.push(u8::from(ask.leadership_transfer_from.is_some()));
    bytes.into()
}

pub(crate) fn decode_ask_vote(bytes: &[u8]) -> Result<AskVote, LogCodecError> {
    let mut reader = Reader::bare("a vote request", bytes);
    let mut ask = AskVote::new(reader.vote()?, reader.opt_log_id()?);
    // The message says only whether a leader asked for this election. The receiver fills in which one.
    ask.leadership_transfer_from = reader.flag()?.then_some(ask.vote);
    reader.end()?;
    Ok(ask)
}

pub(crate) fn encode_vote_answer(answer: &VoteAnswer) -> Bytes {
    let mut bytes = Vec::with_capacity(64);
    put_vote(&mut bytes, &answer.vote);
    bytes.push(u8::from(answer.vote_granted));
    put_opt_log_id(&mut bytes, answer.last_log_id.as_ref());
    bytes.into()
}

pub(crate) fn decode_vote_answer(bytes: &[u8]) -> Result<VoteAnswer, LogCodecError> {
    let mut reader = Reader::bare("a vote response", bytes);
    let (vote, granted) = (reader.vote()?, reader.flag()?);
    let answer = VoteAnswer::new(vote, reader.opt_log_id()?, granted);
    reader.end()?;
    Ok(answer)
}

pub(crate) fn encode_transfer(transfer: &Transfer) -> Bytes {
    let mut bytes = Vec::with_capacity(64);
    put_vote(&mut bytes, transfer.from_leader());
    put_u64(&mut bytes, *transfer.to_node_id());
    put_opt_log_id(&mut bytes, transfer.last_log_id());
    bytes.into()
}

pub(crate) fn decode_transfer(bytes: &[u8]) -> Result<Transfer, LogCodecError> {
    let mut reader = Reader::bare("a transfer", bytes);
    let transfer = Transfer::new(reader.vote()?, reader.u64()?, reader.opt_log_id()?);
    reader.end()?;
    Ok(transfer)
}

/// A message in a snapshot stream: one head, and then the file's pieces in order.
#[derive(Clone, Debug, PartialEq)]
pub(crate) enum SnapshotPart {
    /// The sending leader's vote, and the file's length. The snapshot's metadata is in the file itself.
    Head { vote: Vote, bytes: u64 },
    /// The bytes from `offset` on.
    Piece { offset: u64, piece: Bytes },
}

impl SnapshotPart {
    pub(crate) fn encode(&self) -> Bytes {
        let mut bytes = Vec::with_capacity(64);
        match self {
            SnapshotPart::Head { vote, bytes: length } => {
                bytes.push(1);
                put_vote(&mut bytes, vote);
                put_u64(&mut bytes, *length);
            }
            SnapshotPart::Piece { offset, piece } => {
                bytes.reserve(piece.len());
                bytes.push(2);
                put_u64(&mut bytes, *offset);
                bytes.extend_from_slice(piece);
            }
        }
        bytes.into()
    }

    pub(crate) fn decode(bytes: &Bytes) -> Result<Self, LogCodecError> {
        let mut reader = Reader::bare("a snapshot chunk", bytes);
        let part = match reader.u8()? {
            1 => SnapshotPart::Head { vote: reader.vote()?, bytes: reader.u64()? },
            2 => SnapshotPart::Piece { offset: reader.u64()?, piece: bytes.slice_ref(reader.rest()) },
            _ => return Err(reader.wrong()),
        };
        reader.end()?;
        Ok(part)
    }
}

/// Encodes a vote without a version byte, as the response to a snapshot.
pub(crate) fn encode_bare_vote(vote: &Vote) -> Bytes {
    let mut bytes = Vec::with_capacity(17);
    put_vote(&mut bytes, vote);
    bytes.into()
}

pub(crate) fn decode_bare_vote(bytes: &[u8]) -> Result<Vote, LogCodecError> {
    let mut reader = Reader::bare("a vote", bytes);
    let vote = reader.vote()?;
    reader.end()?;
    Ok(vote)
}

/// A node's lifecycle state, as it reports it to its peers.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum NodeState {
    /// In no cluster, and free to join one.
    #[default]
    Unformed,
    /// Reserved for a cluster, but without a log yet.
    Promised,
    /// Has restarted with a log, and is waiting to pass the rejoin check.
    Rejoining,
    /// Participating in Raft.
    Active,
    /// Its disk id isn't the one in the cluster's membership, so an operator must run `semel cluster replace`.
    WaitingForReplace,
    /// Has set its damaged data aside, and is waiting to be rebuilt from the leader.
    Damaged,
}

impl NodeState {
    const ALL: [(Self, u8); 6] = [
        (Self::Unformed, 1),
        (Self::Promised, 2),
        (Self::Rejoining, 3),
        (Self::Active, 4),
        (Self::WaitingForReplace, 5),
        (Self::Damaged, 6),
    ];

    fn tag(self) -> u8 {
        Self::ALL.iter().find(|(state, _)| *state == self).map_or(0, |(_, tag)| *tag)
    }

    fn of(tag: u8) -> Option<Self> {
        Self::ALL.iter().find(|(_, known)| *known == tag).map(|(state, _)| *state)
    }
}

/// The highest vote and log id that a node has acknowledged.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Acknowledged {
    pub vote: Option<Vote>,
    pub log: Option<LogId>,
}

impl Acknowledged {
    /// Raises the vote and the log id independently to the given values. Returns whether either rose.
    pub(crate) fn raise(&mut self, vote: Option<Vote>, log: Option<LogId>) -> bool {
        let more = vote > self.vote || log > self.log;
        if vote > self.vote {
            self.vote = vote;
        }
        if log > self.log {
            self.log = log;
        }
        more
    }

    pub(crate) fn encode(&self) -> Bytes {
        let mut bytes = vec![super::FORMAT_VERSION];
        self.put(&mut bytes);
        bytes.into()
    }

    pub(crate) fn decode(bytes: &[u8]) -> Result<Self, LogCodecError> {
        let mut reader = Reader::new("a peer's acknowledged position", bytes)?;
        let acknowledged = reader.acknowledged()?;
        reader.end()?;
        Ok(acknowledged)
    }

    fn put(&self, bytes: &mut Vec<u8>) {
        bytes.push(u8::from(self.vote.is_some()));
        if let Some(vote) = &self.vote {
            put_vote(bytes, vote);
        }
        put_opt_log_id(bytes, self.log.as_ref());
    }
}

/// A node's status, which it exchanges with every member once a second. The request and the response have the same
/// fields.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct Hello {
    pub state: NodeState,
    pub lineage_id: LineageId,
    /// The sender's wall clock.
    pub wall: Time,
    pub vote: Option<Vote>,
    /// The last durable entry in the sender's log.
    pub last_log: Option<LogId>,
    pub applied: Option<LogId>,
    pub disk_bytes: u64,
    pub records: u64,
    /// The newest versions of log entries and of peer messages that the sender supports.
    pub entry_version: u8,
    pub peer_version: u8,
    /// The highest feature level that the sender supports.
    pub feature_level: u32,
    /// The sender's own addresses.
    pub peer_addr: String,
    pub client_addr: String,
    /// The address of the sender's admin port.
    pub admin_addr: String,
    /// Cluster time if the sender is the leader, otherwise 0.
    pub cluster_time: Time,
    /// The sender's free disk space (0 if not reported), and whether that is too little to accept writes.
    pub disk_free_bytes: u64,
    pub disk_is_full: bool,
    /// The sender's key-encryption keys, its applied position, and the position up to which it has erased destroyed
    /// keys from its disk.
    pub keys: Vec<OuterKey>,
    pub position: Position,
    pub erased: Position,
    /// The disk id that the sender is replacing, while it is being rebuilt.
    pub healing: Option<DiskId>,
    /// The leader, as far as the sender knows.
    pub leader: Option<NodeId>,
    /// What the sender has recorded that the receiver acknowledged, and under which disk id. The rejoin check uses it.
    pub remembered: Option<(DiskId, Acknowledged)>,
    /// The sender's latest membership. The receiver may have an older one, or none.
    pub membership: StoredMembership,
    /// The founding members in the sender's join reservation.
    pub founders: Vec<Founder>,
    /// Whether the sender has applied the cluster's first command.
    pub is_formed: bool,
    /// The sender's commit history: entries known to be committed, by ascending index.
    pub history: Vec<CommitPoint>,
    /// An upper bound of the positions, and so of the fences, in its committed log.
    pub position_bound: Position,
    /// New member addresses from `semel cluster set-address`.
    pub moved: Vec<Founder>,
    /// None from releases before 0.3.0.
    pub extension: Option<Extension>,
}

/// The fields that releases since 0.3.0 append to a [`Hello`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Extension {
    pub zone: Option<String>,
    /// Leadership moves to the eligible voter with the highest priority.
    pub priority: u8,
    /// Whether the sender could serve as the leader now.
    pub is_eligible: bool,
    /// The leader that an operator has recently chosen through the sender.
    pub pinned: Option<NodeId>,
    /// Whether the sender has applied the receiver's removal.
    pub is_receiver_retired: bool,
    /// The digest of the sender's token file. None from release 0.3.0.
    pub tokens_digest: Option<String>,
    /// The sender's measured time. It is sent only after a digest, and by releases since 0.7.0.
    pub measured: Option<Time>,
    /// The position at which the backup was last [accounted for](crate::base::gate). None before release 0.7.0.
    pub accounted: Option<Position>,
}

/// The maximum number of commit points that a node keeps and reports.
pub(crate) const COMMIT_POINTS_MAX: usize = 320;

/// A log entry that is known to be committed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct CommitPoint {
    pub id: LogId,
    /// CRC-32 of the entry's commands, or 0 if unknown.
    pub digest: u32,
}

impl From<LogId> for CommitPoint {
    fn from(id: LogId) -> Self {
        Self { id, digest: 0 }
    }
}

/// A node's id and addresses, as listed at bootstrap, when its disk id is not known yet.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Founder {
    pub node_id: NodeId,
    pub peer_addr: String,
    pub client_addr: String,
}

impl Hello {
    /// The sender's priority, or 0 while it can't serve as the leader.
    pub(crate) fn eligible_priority(&self) -> u8 {
        self.extension.as_ref().filter(|extension| extension.is_eligible).map_or(0, |extension| extension.priority)
    }

    /// Whether the sender knows of no removal of the receiver. A node is also missing from the membership after an
    /// uncommitted `add` was undone, and between the steps of a `replace`.
    pub(crate) fn denies_removal(&self) -> bool {
        self.extension.as_ref().is_some_and(|extension| !extension.is_receiver_retired)
    }

    pub(crate) fn encode(&self) -> Bytes {
        let mut bytes = Vec::with_capacity(512);
        bytes.push(self.state.tag());
        bytes.extend_from_slice(&self.lineage_id.0);
        put_u64(&mut bytes, self.wall.0);
        Acknowledged { vote: self.vote, log: self.last_log }.put(&mut bytes);
        put_opt_log_id(&mut bytes, self.applied.as_ref());
        put_u64(&mut bytes, self.disk_bytes);
        put_u64(&mut bytes, self.records);
        bytes.extend_from_slice(&[self.entry_version, self.peer_version]);
        bytes.put_u32_le(self.feature_level);
        put_text(&mut bytes, &self.peer_addr);
        put_text(&mut bytes, &self.client_addr);
        bytes.push(u8::from(self.healing.is_some()));
        bytes.extend_from_slice(&self.healing.unwrap_or_default().0);
        put_u64(&mut bytes, self.leader.unwrap_or(0));
        bytes.push(u8::from(self.remembered.is_some()));
        if let Some((disk_id, acknowledged)) = &self.remembered {
            bytes.extend_from_slice(&disk_id.0);
            acknowledged.put(&mut bytes);
        }
        put_opt_log_id(&mut bytes, self.membership.log_id().as_ref());
        put_membership(&mut bytes, self.membership.membership());
        put_founders(&mut bytes, &self.founders);
        // Each group of trailing fields is omitted if it and all later groups are empty.
        let tells_history = self.is_formed
            || self.extension.is_some()
            || !self.history.is_empty()
            || self.position_bound != Position::default()
            || !self.moved.is_empty();
        let tells_keys = tells_history || !self.keys.is_empty() || self.position != Position::default();
        let tells_room = tells_keys || self.disk_is_full || self.disk_free_bytes != 0;
        if tells_room || !self.admin_addr.is_empty() || self.cluster_time != Time::default() {
            put_text(&mut bytes, &self.admin_addr);
            put_u64(&mut bytes, self.cluster_time.0);
        }
        if tells_room {
            put_u64(&mut bytes, self.disk_free_bytes);
            bytes.push(u8::from(self.disk_is_full));
        }
        if tells_keys {
            put_u16(&mut bytes, self.keys.len());
            for key in &self.keys {
                bytes.put_u32_le(key.id);
                bytes.extend_from_slice(&key.check);
            }
            put_u64(&mut bytes, self.position.0);
            put_u64(&mut bytes, self.erased.0);
        }
        if tells_history {
            bytes.push(u8::from(self.is_formed));
            put_u16(&mut bytes, self.history.len());
            for point in &self.history {
                put_log_id(&mut bytes, &point.id);
                bytes.put_u32_le(point.digest);
            }
            put_u64(&mut bytes, self.position_bound.0);
            put_founders(&mut bytes, &self.moved);
        }
        if let Some(extension) = &self.extension {
            put_text(&mut bytes, extension.zone.as_deref().unwrap_or_default());
            bytes.extend_from_slice(&[extension.priority, extension.is_eligible.into()]);
            put_u64(&mut bytes, extension.pinned.unwrap_or(0));
            bytes.push(extension.is_receiver_retired.into());
            if let Some(digest) = &extension.tokens_digest {
                put_text(&mut bytes, digest);
                put_u64(&mut bytes, extension.measured.unwrap_or_default().0);
                put_u64(&mut bytes, 0);
                extension.accounted.iter().for_each(|position| put_u64(&mut bytes, position.0));
            }
        }
        bytes.into()
    }

    /// Decodes a status message, ignoring any fields that a newer version appends.
    pub(crate) fn decode(bytes: &[u8]) -> Result<Self, LogCodecError> {
        let mut reader = Reader::bare("a hello", bytes);
        let tag = reader.u8()?;
        let state = NodeState::of(tag).ok_or_else(|| reader.wrong())?;
        let lineage_id = LineageId(reader.array()?);
        let wall = Time(reader.u64()?);
        let Acknowledged { vote, log: last_log } = reader.acknowledged()?;
        let applied = reader.opt_log_id()?;
        let (disk_bytes, records) = (reader.u64()?, reader.u64()?);
        let (entry_version, peer_version, feature_level) = (reader.u8()?, reader.u8()?, reader.u32()?);
        let (peer_addr, client_addr) = (reader.text()?, reader.text()?);
        let (is_healing, old) = (reader.flag()?, DiskId(reader.array()?));
        let leader = Some(reader.u64()?).filter(|leader| *leader != 0);
        let remembered = match reader.flag()? {
            true => Some((DiskId(reader.array()?), reader.acknowledged()?)),
            false => None,
        };
        let id = reader.opt_log_id()?;
        let membership: Membership = reader.membership()?;
        Ok(Self {
            state,
            lineage_id,
            wall,
            vote,
            last_log,
            applied,
            disk_bytes,
            records,
            entry_version,
            peer_version,
            feature_level,
            peer_addr,
            client_addr,
            healing: is_healing.then_some(old),
            leader,
            remembered,
            membership: StoredMembership::new(id, membership),
            founders: reader.founders()?,
            admin_addr: reader.text().unwrap_or_default(),
            cluster_time: Time(reader.u64().unwrap_or_default()),
            disk_free_bytes: reader.u64().unwrap_or_default(),
            disk_is_full: reader.flag().unwrap_or_default(),
            keys: reader.outer_keys().unwrap_or_default(),
            position: Position(reader.u64().unwrap_or_default()),
            erased: Position(reader.u64().unwrap_or_default()),
            is_formed: reader.flag().unwrap_or_default(),
            history: reader.commit_points().unwrap_or_default(),
            position_bound: Position(reader.u64().unwrap_or_default()),
            moved: reader.founders().unwrap_or_default(),
            extension: reader.extension().ok(),
        })
    }
}

fn put_founders(bytes: &mut Vec<u8>, founders: &[Founder]) {
    put_u16(bytes, founders.len());
    for founder in founders {
        put_u64(bytes, founder.node_id);
        put_text(bytes, &founder.peer_addr);
        put_text(bytes, &founder.client_addr);
    }
}

impl Reader<'_> {
    fn extension(&mut self) -> Result<Extension, LogCodecError> {
        Ok(Extension {
            zone: Some(self.text()?).filter(|zone| !zone.is_empty()),
            priority: self.u8()?,
            is_eligible: self.flag()?,
            pinned: Some(self.u64()?).filter(|node| *node != 0),
            is_receiver_retired: self.flag()?,
            tokens_digest: self.text().ok(),
            measured: self.measured().ok().filter(|measured| *measured != Time::default()),
            accounted: self.u64().ok().map(Position),
        })
    }

    fn measured(&mut self) -> Result<Time, LogCodecError> {
        let (time, _unused) = (self.u64()?, self.u64()?);
        Ok(Time(time))
    }

    fn vote(&mut self) -> Result<Vote, LogCodecError> {
        let leader_id = crate::base::types::LeaderId { term: self.u64()?, node_id: self.u64()? };
        Ok(Vote { leader_id, committed: self.flag()? })
    }

    fn opt_log_id(&mut self) -> Result<Option<LogId>, LogCodecError> {
        Ok(if self.flag()? { Some(log_id(self.u64()?, self.u64()?, self.u64()?)) } else { None })
    }

    fn acknowledged(&mut self) -> Result<Acknowledged, LogCodecError> {
        let vote = if self.flag()? { Some(self.vote()?) } else { None };
        Ok(Acknowledged { vote, log: self.opt_log_id()? })
    }

    fn commit_points(&mut self) -> Result<Vec<CommitPoint>, LogCodecError> {
        let count = self.u16()?;
        if count > COMMIT_POINTS_MAX {
            return Err(self.wrong());
        }
        (0..count).map(|_| Ok(CommitPoint { id: self.log_id()?, digest: self.u32()? })).collect()
    }

    fn outer_keys(&mut self) -> Result<Vec<OuterKey>, LogCodecError> {
        (0..self.u16()?).map(|_| Ok(OuterKey { id: self.u32()?, check: self.array()? })).collect()
    }

    fn founders(&mut self) -> Result<Vec<Founder>, LogCodecError> {
        let mut founders = Vec::new();
        for _ in 0..self.u16()? {
            founders.push(Founder { node_id: self.u64()?, peer_addr: self.text()?, client_addr: self.text()? });
        }
        Ok(founders)
    }
}

#[path = "forwarded.rs"]
mod forwarded;
pub(crate) use forwarded::*;

#[cfg(test)]
#[path = "message/tests.rs"]
mod tests;

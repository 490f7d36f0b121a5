//! The state of the cluster and of its tenants.

use std::{collections::BTreeSet, sync::Arc};

use bincode::{
    Decode, Encode,
    de::{Decoder, read::Reader},
    enc::Encoder,
    error::{DecodeError, EncodeError},
};
use semel_core::id::{ClusterId, LineageId, NodeId, Position, Time};

use super::{
    audit::ChainHead,
    fields::Wrapped,
    index::Counters,
    policy::{Limits, Policy},
    revocation::LostRevocations,
    stops::Stops,
};

/// The quarantine after a restore.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub struct Quarantine {
    /// The restore's first position.
    pub first_position: Position,
    /// When it was turned on.
    pub since: Time,
    /// When the old cluster was surely dead.
    pub gap_end: Option<Time>,
}

/// The last restore that may have lost writes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Loss {
    /// A lost fence between this position and `floor` was granted after `start`.
    pub kept: Position,
    /// The restore's first position.
    pub floor: Position,
    /// The time of the last write that is certainly not lost, if that is known.
    pub start: Option<Time>,
    /// R43: whether the operator has stated that the applications' databases have every receipt since then.
    pub are_receipts_trusted: bool,
    /// Its quarantine, once that has ended. The wait for lost owners (R21) may outlast it.
    pub quarantine: Option<Quarantine>,
    /// R65: whether the operator has stated that every lost request is recorded.
    pub is_all_recorded: bool,
    /// R70 and R71. They include those of earlier losses.
    pub revocations: LostRevocations,
    /// R87: a call that was granted from this position on has lost nothing before this gap. None below feature level 9.
    pub intact_from: Option<Position>,
    /// R86: whether the operator has stated that no call of the backup went on in the gap.
    pub are_calls_trusted: bool,
}

impl Loss {
    pub(crate) fn new(kept: Position, floor: Position, start: Option<Time>) -> Self {
        Self {
            kept,
            floor,
            start,
            are_receipts_trusted: false,
            quarantine: None,
            is_all_recorded: false,
            revocations: LostRevocations::default(),
            intact_from: None,
            are_calls_trusted: false,
        }
    }
}

// The members after `quarantine` are stored only if they are set, behind the bytes 1 to 3, so that a value without them is
// that of feature level 7.
impl Encode for Loss {
    fn encode<E: Encoder>(&self, to: &mut E) -> Result<(), EncodeError> {
        (self.kept, self.floor, self.start, self.are_receipts_trusted, self.quarantine).encode(to)?;
        if self.is_all_recorded {
            true.encode(to)?;
        }
        if self.revocations != LostRevocations::default() {
            (2_u8, self.revocations).encode(to)?;
        }
        self.intact_from.map_or(Ok(()), |from| (3_u8, from, self.are_calls_trusted).encode(to))
    }
}

impl<C> Decode<C> for Loss {
    fn decode<D: Decoder<Context = C>>(from: &mut D) -> Result<Self, DecodeError> {
        let (kept, floor, start, are_receipts_trusted, quarantine) = Decode::decode(from)?;
        let is_all_recorded = from.reader().peek_read(1) == Some(&[1]) && bool::decode(from)?;
        let has_revocations = from.reader().peek_read(1) == Some(&[2]);
        let (_, revocations): (u8, _) = if has_revocations { Decode::decode(from)? } else { Default::default() };
        let calls: Option<(u8, _, _)> =
            (from.reader().peek_read(1) == Some(&[3])).then(|| Decode::decode(from)).transpose()?;
        let (intact_from, are_calls_trusted) =
            calls.map_or((None, false), |(_, from, are_trusted)| (Some(from), are_trusted));
        Ok(Self {
            kept,
            floor,
            start,
            are_receipts_trusted,
            quarantine,
            is_all_recorded,
            revocations,
            intact_from,
            are_calls_trusted,
        })
    }
}

/// The end of an incarnation's writes: a value of its own, so that the small state keeps its shape.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub struct Ended {
    /// Where: nothing that a caller has asked for was applied above it.
    pub position: Position,
    /// When.
    pub at: Time,
}

/// What init wrote, fixed for the cluster's life but for a restore.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct Formed {
    /// Kept by every restore.
    pub lineage_id: LineageId,
    /// The incarnation.
    pub cluster_id: ClusterId,
    /// The agreed name.
    pub cluster_name: String,
    /// Key of all downstream keys.
    pub downstream_secret: Wrapped,
    /// What all voters understand.
    pub feature_level: u32,
    /// The numbers that apply uses.
    pub limits: Limits,
    /// The policy under every tenant's.
    pub policy: Policy,
}

/// The small state that every command touches.
#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct Globals {
    /// The position of the last command or sweep.
    pub position: Position,
    /// The last applied time.
    pub time: Time,
    /// None before init.
    pub formed: Option<Arc<Formed>>,
    /// Every fence below it is stale: the first position of the last restore.
    pub fence_floor: Position,
    /// The quarantine after a restore, while it is on.
    pub quarantine: Option<Quarantine>,
    /// Counters over all tenants.
    pub total: Counters,
    /// Tenants ever opened.
    pub tenants: u32,
    /// The cluster's own audit chain.
    pub audit: Option<ChainHead>,
    /// Ids of removed nodes: never used again. A restore begins with none.
    pub retired: BTreeSet<NodeId>,
    /// R94: when the whole cluster was stopped. This must stay the last field.
    pub stops: Stops,
}

/// What is known of a tenant.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct TenantState {
    /// Key of its keyed hashes and digests, wrapped.
    pub index_key: Wrapped,
    /// Where it was opened.
    pub opened: Position,
    /// Closed for good.
    pub closed: bool,
    /// Its audit chain.
    pub audit: ChainHead,
    /// Operation policies that it has.
    pub policies: u32,
}

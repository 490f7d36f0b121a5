//! The rows of a record's history.

use bincode::{Decode, Encode};
use semel_core::id::{Fence, Time};

use super::{
    encoding::tagged_words,
    fields::{Moment, Sealed},
};

tagged_words! {
    /// Kinds of history rows. Claimed, begun, lapsed, completed and expired are derived from the head; of a grant that
    /// another one replaced, an `attempt` row keeps them.
    RowKind {
        /// What is left of an earlier grant (and of what it led to).
        Attempt = 1 "attempt",
        /// A recovery point was kept.
        Checkpointed = 2 "checkpointed",
        /// The owner stated that nothing happened.
        Released = 3 "released",
        /// The owner did not know.
        Suspended = 4 "suspended",
        /// A command carried a stale fence.
        StaleFence = 5 "stale_fence",
        /// A reconciler took hold.
        Investigated = 6 "investigated",
        /// A verdict.
        Resolved = 7 "resolved",
        /// The outcome was erased.
        Forgotten = 8 "forgotten",
    }
}

impl RowKind {
    /// Whether rows of this kind are never evicted: at most folded into one that counts them.
    pub fn is_kept(self) -> bool {
        matches!(self, RowKind::Released | RowKind::Resolved | RowKind::Forgotten)
    }
}

tagged_words! {
    /// The word of a verdict.
    VerdictWord {
        /// It happened.
        Completed = 1 "completed",
        /// It did not.
        NoEffect = 2 "no_effect",
        /// Not known yet.
        Unknown = 3 "unknown",
        /// R90: the value of an earlier verdict was replaced.
        Corrected = 4 "corrected",
    }
}

/// What an earlier grant left in the history.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct PastAttempt {
    /// When it was begun.
    pub begun: Option<Moment>,
    /// When its lease ran out, if it ended so.
    pub lapsed_at: Option<Time>,
    /// When it was completed.
    pub completed: Option<Moment>,
    /// When its replay ended.
    pub expired_at: Option<Time>,
}

/// Bytes counted for a row beside its fields of variable length.
const ROW_BYTES: usize = 64;

/// A row of a record's history.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct Row {
    /// What happened.
    pub kind: RowKind,
    /// When; of several, the last.
    pub moment: Moment,
    /// With which fence.
    pub fence: Option<Fence>,
    /// Who, sealed.
    pub actor: Option<Sealed>,
    /// The reason or evidence, sealed.
    pub detail: Option<Sealed>,
    /// How often.
    pub count: u32,
    /// The verdict of a resolved row.
    pub verdict: Option<VerdictWord>,
    /// What an attempt row keeps.
    pub attempt: Option<PastAttempt>,
}

impl Row {
    /// A single event, without a verdict.
    pub(crate) fn new(
        kind: RowKind,
        moment: Moment,
        fence: Fence,
        actor: Option<&Sealed>,
        detail: Option<&Sealed>,
    ) -> Self {
        let (actor, detail) = (actor.cloned(), detail.cloned());
        Self { kind, moment, fence: Some(fence), actor, detail, count: 1, verdict: None, attempt: None }
    }

    /// Bytes that the row counts for: what it stores beyond a fixed part.
    pub fn bytes(&self) -> u32 {
        let sealed = |field: &Option<Sealed>| field.as_ref().map_or(0, Sealed::len);
        u32::try_from(ROW_BYTES + sealed(&self.actor) + sealed(&self.detail)).expect("statements are bounded by limits")
    }
}

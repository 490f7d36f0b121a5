//! Packed answers, which Raft returns to the proposer, and their conversions.

use std::sync::Arc;

use bincode::{Decode, Encode};
use semel_core::{
    id::{Fence, Position, Time, Uuid},
    refusal::Refusal,
};

use super::head::{Head, pack_head, unpack_head};
use crate::data::{self, Changed, Effective, ExpiredReason, Phase, Point, Reason, Replay, StateWord, Token};

/// A command's answer and the position at which it was decided.
#[derive(Clone, Debug, PartialEq)]
pub struct Applied {
    /// The position of the command.
    pub index: Position,
    /// Cluster time as applied.
    pub now: Time,
    /// The answer.
    pub answer: Result<Answer, Refusal>,
}

/// Answers of all commands.
#[derive(Clone, Debug, PartialEq)]
pub enum Answer {
    /// Of a claim.
    Claim(ClaimAnswer),
    /// Of an owner's command, a verdict or a forget.
    Changed(Changed),
    /// Of an investigation: the record as it is now.
    Investigated(Arc<Head>),
    /// Of a policy change: what holds now.
    Policy(Box<Effective>),
    /// Of what is done with a token: the token as it is now.
    Token(Arc<Token>),
    /// Of everything that answers nothing but that it is done.
    Done,
}

/// A grant, or the repeat of one.
#[derive(Clone, Debug, PartialEq, Encode, Decode)]
pub struct New {
    /// The fencing token.
    pub fence: Fence,
    /// 1 for the first owner.
    pub attempt: u32,
    /// The attempt that owns.
    pub attempt_id: Uuid,
    /// The phase.
    pub phase: Phase,
    /// The record's version.
    pub version: Position,
    /// Whether the same attempt already owned it.
    pub repeated: bool,
    /// The lease as granted, ms.
    pub lease_ms: u32,
    /// When it ends.
    pub lease_deadline: Time,
    /// The last recovery point.
    pub checkpoint: Option<Point>,
    /// The record as granted.
    pub head: Arc<Head>,
}

/// What a claim learns.
#[derive(Clone, Debug, PartialEq)]
pub enum ClaimAnswer {
    /// The caller owns the record.
    New(Box<New>),
    /// Another attempt owns it.
    InProgress {
        /// When to come back.
        retry_after_ms: u64,
        /// Since when it is owned.
        since: Time,
    },
    /// The record is bound to another request.
    Conflict {
        /// Its state.
        state: StateWord,
        /// Since when.
        since: Time,
    },
    /// Nobody knows whether the effect happened.
    Indeterminate {
        /// Since when.
        since: Time,
        /// Why.
        reason: Reason,
        /// When to come back.
        retry_after_ms: u64,
    },
    /// Done: the recorded outcome.
    Completed(Box<Replay>),
    /// Done, too old or cancelled, and not replayed. A cancelled key has evidence, but no time of completion.
    Expired {
        /// Why.
        reason: ExpiredReason,
        /// When it was completed, if it is known.
        completed_at: Option<Time>,
        /// How long the evidence is kept, if there is any.
        evidence_until: Option<Time>,
    },
}

#[inline]
pub(crate) fn pack_answer(answer: data::Answer) -> Answer {
    match answer {
        data::Answer::Claim(claim) => Answer::Claim(pack_claim_answer(claim)),
        data::Answer::Changed(changed) => Answer::Changed(changed),
        data::Answer::Investigated(head) => Answer::Investigated(Arc::new(pack_head(&head))),
        data::Answer::Policy(policy) => Answer::Policy(policy),
        data::Answer::Token(token) => Answer::Token(token),
        data::Answer::Done => Answer::Done,
    }
}

/// The form in which a claim's answer leaves the state machine.
pub fn pack_claim_answer(answer: data::ClaimAnswer) -> ClaimAnswer {
    use data::ClaimAnswer as Typed;
    match answer {
        Typed::New { head, repeated } => ClaimAnswer::New(Box::new(granted(&head, repeated))),
        Typed::Cancelled { until } => {
            ClaimAnswer::Expired { reason: ExpiredReason::Forgotten, completed_at: None, evidence_until: Some(until) }
        }
        Typed::InProgress { retry_after_ms, since } => ClaimAnswer::InProgress { retry_after_ms, since },
        Typed::Conflict { state, since } => ClaimAnswer::Conflict { state, since },
        Typed::Indeterminate { since, reason, retry_after_ms } => {
            ClaimAnswer::Indeterminate { since, reason, retry_after_ms }
        }
        Typed::Completed(replay) => ClaimAnswer::Completed(replay),
        Typed::Expired { reason, completed_at, evidence_until } => {
            ClaimAnswer::Expired { reason, completed_at, evidence_until }
        }
    }
}

/// The reverse of [`pack_claim_answer`].
pub fn unpack_claim_answer(answer: ClaimAnswer) -> data::ClaimAnswer {
    use data::ClaimAnswer as Typed;
    match answer {
        ClaimAnswer::New(new) => Typed::New { head: Arc::new(unpack_head(&new.head)), repeated: new.repeated },
        ClaimAnswer::Expired { completed_at: None, evidence_until: Some(until), .. } => Typed::Cancelled { until },
        ClaimAnswer::InProgress { retry_after_ms, since } => Typed::InProgress { retry_after_ms, since },
        ClaimAnswer::Conflict { state, since } => Typed::Conflict { state, since },
        ClaimAnswer::Indeterminate { since, reason, retry_after_ms } => {
            Typed::Indeterminate { since, reason, retry_after_ms }
        }
        ClaimAnswer::Completed(replay) => Typed::Completed(replay),
        ClaimAnswer::Expired { reason, completed_at, evidence_until } => {
            Typed::Expired { reason, completed_at, evidence_until }
        }
    }
}

fn granted(head: &data::Head, repeated: bool) -> New {
    let grant = head.grant().expect("a granted record has a grant");
    New {
        fence: grant.fence(),
        attempt: grant.attempt,
        attempt_id: grant.attempt_id,
        phase: if grant.begun.is_some() { Phase::Begun } else { Phase::Staged },
        version: head.version,
        repeated,
        lease_ms: grant.lease_ms,
        lease_deadline: grant.deadline,
        checkpoint: grant.checkpoint.clone(),
        head: Arc::new(pack_head(head)),
    }
}

//! Answers in a form that can be compared.

use semel_core::refusal::{Code, Obstacle, Refusal};

use crate::data::{Answer, ClaimAnswer, ExpiredReason, KeyedDigest, Phase, ReasonTag, Sealed, StateWord};

/// An answer. The fields are those of [`Answer`].
#[derive(Clone, Debug, PartialEq)]
#[expect(missing_docs)]
pub enum Said {
    New {
        fence: u64,
        attempt: u32,
        begun: bool,
        version: u64,
        repeated: bool,
        lease_ms: u32,
        deadline: u64,
        point: Option<KeyedDigest>,
    },
    InProgress {
        retry_after_ms: u64,
        since: u64,
    },
    Conflict {
        state: StateWord,
        since: u64,
    },
    Indeterminate {
        since: u64,
        tag: ReasonTag,
        retry_after_ms: u64,
    },
    Completed {
        at: u64,
        meta: Sealed,
        body: Option<Sealed>,
    },
    Expired {
        reason: ExpiredReason,
        at: Option<u64>,
        until: Option<u64>,
    },
    Changed {
        state: StateWord,
        begun: Option<bool>,
        lease_ms: Option<u32>,
        deadline: Option<u64>,
        version: Option<u64>,
    },
    Investigated {
        version: u64,
    },
    /// A success with nothing to compare.
    Done,
    /// The claim was not addressed to the record that answers for it.
    Moved,
    OwnerMayAct {
        retry_after_ms: u64,
    },
    Refused(Code),
}

impl Said {
    /// A record that is absent now.
    pub fn absent() -> Self {
        Said::Changed { state: StateWord::Absent, begun: None, lease_ms: None, deadline: None, version: None }
    }

    /// What the core answered.
    pub fn of(answer: &Result<Answer, Refusal>) -> Self {
        match answer {
            Err(refusal) if refusal.is(Obstacle::Moved) => Said::Moved,
            Err(Refusal { code: Code::OwnerMayAct, retry_after_ms, .. }) => {
                Said::OwnerMayAct { retry_after_ms: retry_after_ms.map_or(0, u64::from) }
            }
            Err(refusal) => Said::Refused(refusal.code),
            Ok(Answer::Claim(claim)) => Self::of_claim(claim),
            Ok(Answer::Changed(changed)) => Said::Changed {
                state: changed.state,
                begun: changed.phase.map(|phase| phase == Phase::Begun),
                lease_ms: changed.lease_ms,
                deadline: changed.lease_deadline.map(|time| time.0),
                version: changed.version.map(|version| version.0),
            },
            Ok(Answer::Investigated(head)) => Said::Investigated { version: head.version.0 },
            Ok(Answer::Done | Answer::Policy(_) | Answer::Token(_)) => Said::Done,
        }
    }

    /// The code of a refusal.
    pub fn code(&self) -> Option<Code> {
        match self {
            Said::Moved => Some(Code::Unavailable),
            Said::OwnerMayAct { .. } => Some(Code::OwnerMayAct),
            Said::Refused(code) => Some(*code),
            _ => None,
        }
    }

    fn of_claim(answer: &ClaimAnswer) -> Self {
        match answer {
            ClaimAnswer::New { head, repeated } => {
                let grant = head.grant().expect("a granted record has a grant");
                Said::New {
                    fence: grant.fence().0,
                    attempt: grant.attempt,
                    begun: grant.begun.is_some(),
                    version: head.version.0,
                    repeated: *repeated,
                    lease_ms: grant.lease_ms,
                    deadline: grant.deadline.0,
                    point: grant.checkpoint.as_ref().map(|point| point.digest),
                }
            }
            ClaimAnswer::Cancelled { until } => {
                Said::Expired { reason: ExpiredReason::Forgotten, at: None, until: Some(until.0) }
            }
            ClaimAnswer::InProgress { retry_after_ms, since } => {
                Said::InProgress { retry_after_ms: *retry_after_ms, since: since.0 }
            }
            ClaimAnswer::Conflict { state, since } => Said::Conflict { state: *state, since: since.0 },
            ClaimAnswer::Indeterminate { since, reason, retry_after_ms } => {
                Said::Indeterminate { since: since.0, tag: reason.tag, retry_after_ms: *retry_after_ms }
            }
            ClaimAnswer::Completed(replay) => Said::Completed {
                at: replay.completed_at.0,
                meta: replay.outcome.meta.clone(),
                body: replay.sealed_body().cloned(),
            },
            ClaimAnswer::Expired { reason, completed_at, evidence_until } => Said::Expired {
                reason: *reason,
                at: completed_at.map(|time| time.0),
                until: evidence_until.map(|time| time.0),
            },
        }
    }
}

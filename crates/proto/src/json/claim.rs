//! A claim's answer has the members of its kind, null or not, and none of another kind.

use prost_types::Timestamp;
use serde::{Serialize, Serializer};

use super::field::{Decimal, Rfc3339, Word};
use crate::v1;

#[derive(Serialize)]
struct Members<'a> {
    #[serde(flatten)]
    kind: Kind<'a>,
    /// The derived part: the fields that any kind may have, if they are set.
    #[serde(flatten, with = "v1::ClaimAnswer")]
    rest: &'a v1::ClaimAnswer,
    attempt_id: &'a str,
    #[serde(with = "Decimal")]
    index: u64,
}

#[derive(Serialize)]
struct Time(#[serde(with = "Rfc3339")] Option<Timestamp>);

#[derive(Serialize)]
#[serde(tag = "answer", rename_all = "snake_case")]
enum Kind<'a> {
    New {
        #[serde(with = "Decimal")]
        fence: Option<u64>,
        attempt: Option<u32>,
        #[serde(with = "Word::<v1::Phase>")]
        phase: Option<i32>,
        #[serde(with = "Decimal")]
        version: Option<u64>,
        repeated: Option<bool>,
        lease_ms: Option<u32>,
        lease_deadline: Time,
        downstream_key: &'a Option<String>,
        checkpoint: &'a Option<v1::CheckpointData>,
    },
    InProgress {
        retry_after_ms: Option<u32>,
        since: Time,
    },
    Completed {
        replayed: Option<bool>,
        stale: Option<bool>,
        not_stored: Option<bool>,
        outcome: &'a Option<v1::Outcome>,
        completed_at: Time,
    },
    Conflict {
        #[serde(with = "Word::<v1::State>")]
        state: Option<i32>,
        since: Time,
    },
    Indeterminate {
        since: Time,
        reason: &'a Option<String>,
        retry_after_ms: Option<u32>,
    },
    Expired {
        reason: &'a Option<String>,
        completed_at: Time,
        evidence_until: Time,
    },
    Unspecified,
}

impl Serialize for v1::ClaimAnswer {
    fn serialize<S: Serializer>(&self, out: S) -> Result<S::Ok, S::Error> {
        let Self { fence, attempt, phase, version, repeated, lease_ms, replayed, stale, not_stored, .. } = *self;
        let Self { downstream_key, checkpoint, outcome, reason, .. } = self;
        let (since, completed_at, retry_after_ms) = (Time(self.since), Time(self.completed_at), self.retry_after_ms);
        let kind = match self.answer() {
            v1::Answer::New => {
                let lease_deadline = Time(self.lease_deadline);
                Kind::New {
                    fence,
                    attempt,
                    phase,
                    version,
                    repeated,
                    lease_ms,
                    lease_deadline,
                    downstream_key,
                    checkpoint,
                }
            }
            v1::Answer::InProgress => Kind::InProgress { retry_after_ms, since },
            v1::Answer::Completed => Kind::Completed { replayed, stale, not_stored, outcome, completed_at },
            v1::Answer::Conflict => Kind::Conflict { state: self.state, since },
            v1::Answer::Indeterminate => Kind::Indeterminate { since, reason, retry_after_ms },
            v1::Answer::Expired => Kind::Expired { reason, completed_at, evidence_until: Time(self.evidence_until) },
            v1::Answer::Unspecified => Kind::Unspecified,
        };
        Members { kind, rest: self, attempt_id: &self.attempt_id, index: self.index }.serialize(out)
    }
}

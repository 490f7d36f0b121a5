//! Compares what a client was told with an answer in the log or of the reference model.

use semel_proto::v1;
use semel_records::{
    data::{Sealed, StateWord},
    model::Said,
};

/// Whether a client got this answer to a claim. Digests and sealed fields are not compared.
pub fn agrees_with_claim(said: &Said, told: &v1::ClaimAnswer) -> bool {
    let time = |time: &Option<prost_types::Timestamp>| time.as_ref().map(ms);
    match said {
        Said::New { fence, attempt, begun, version, repeated, lease_ms, deadline, point } => {
            told.answer() == v1::Answer::New
                && told.fence == Some(*fence)
                && told.attempt == Some(*attempt)
                && (told.phase() == v1::Phase::Begun) == *begun
                && told.version == Some(*version)
                && told.repeated() == *repeated
                && told.lease_ms == Some(*lease_ms)
                && time(&told.lease_deadline) == Some(*deadline)
                && told.checkpoint.is_some() == point.is_some()
        }
        Said::InProgress { retry_after_ms, since } => {
            told.answer() == v1::Answer::InProgress
                && u64::from(told.retry_after_ms()) == *retry_after_ms
                && time(&told.since) == Some(*since)
        }
        Said::Conflict { state, since } => {
            told.answer() == v1::Answer::Conflict
                && word(told.state()) == Some(*state)
                && time(&told.since) == Some(*since)
        }
        Said::Indeterminate { since, retry_after_ms, .. } => {
            told.answer() == v1::Answer::Indeterminate
                && u64::from(told.retry_after_ms()) == *retry_after_ms
                && time(&told.since) == Some(*since)
        }
        Said::Completed { at, body, .. } => {
            told.answer() == v1::Answer::Completed
                && time(&told.completed_at) == Some(*at)
                && told.outcome.as_ref().is_some_and(|outcome| agrees_with_body(body.as_ref(), outcome))
        }
        Said::Expired { reason, at, until } => {
            told.answer() == v1::Answer::Expired
                && told.reason() == reason.as_str()
                && time(&told.completed_at) == *at
                && time(&told.evidence_until) == *until
        }
        _ => false,
    }
}

/// The same for an owner's, a verdict's or a forget's answer.
pub fn agrees_with_owner(said: &Said, told: &v1::OwnerAnswer) -> bool {
    let Said::Changed { state, begun, lease_ms, deadline, version } = said else { return false };
    word(told.state()) == Some(*state)
        && told.phase.map(|phase| phase == i32::from(v1::Phase::Begun)) == *begun
        && told.lease_ms == *lease_ms
        && told.lease_deadline.as_ref().map(ms) == *deadline
        && told.version == *version
}

/// Whether a shown outcome has the stored body. A body under a key can't be read here.
pub fn agrees_with_body(stored: Option<&Sealed>, shown: &v1::Outcome) -> bool {
    match stored {
        None => shown.not_stored && shown.body.is_none(),
        Some(sealed) if sealed.key_id == 0 => shown.body.as_ref() == Some(&sealed.bytes.0),
        Some(_) => shown.body.is_some(),
    }
}

/// Milliseconds of cluster time.
pub fn ms(time: &prost_types::Timestamp) -> u64 {
    u64::try_from(time.seconds * 1_000 + i64::from(time.nanos) / 1_000_000).unwrap_or_default()
}

/// A state of the wire.
pub fn word(state: v1::State) -> Option<StateWord> {
    Some(match state {
        v1::State::Absent => StateWord::Absent,
        v1::State::InProgress => StateWord::InProgress,
        v1::State::Indeterminate => StateWord::Indeterminate,
        v1::State::Completed => StateWord::Completed,
        v1::State::Expired => StateWord::Expired,
        v1::State::Unspecified => return None,
    })
}

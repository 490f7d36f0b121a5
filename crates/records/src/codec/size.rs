//! The sizes that quotas and counters go by. They follow the stored form, and are the same on every replica and engine.

use super::{bundle, slot::Extension};
use crate::data::{BodyPlace, Fingerprints, Head, Holder, Outcome, Request, Sealed, Stored};

/// Bytes counted for a head beside its fields of variable length: key, times, positions and its index entries.
const HEAD_BYTES: usize = 200;

/// Bytes counted for fingerprints: the sealed digests, and the keyed ones with their schemes.
fn fingerprint_bytes(fingerprints: &Fingerprints) -> usize {
    fingerprints.sealed.len() + 36 * fingerprints.keyed.len()
}

/// The bytes that a record counts for.
pub fn of_head(head: &Head) -> u64 {
    let of_grant = head.grant().map_or(0, |grant| {
        let labels = grant.labels.as_ref();
        let labels = match head.terms.is_empty() {
            true => labels.map_or(0, Sealed::len),
            false => Extension::Terms(head.terms.clone()).attached_len(labels),
        };
        let checkpoint = grant.checkpoint.as_ref().map_or(0, |point| point.sealed.len() + 32);
        fingerprint_bytes(&grant.fingerprints) + grant.actor.len() + labels + checkpoint
            - bundle::shared_bytes(grant, &head.id)
    });
    let of_state = match &head.stored {
        Stored::Indeterminate(_, why) => why.reason.as_ref().map_or(0, Sealed::len),
        Stored::Completed(_, done) => done.outcome.as_ref().map_or(0, outcome_bytes),
        Stored::Reserved { holders, .. } => holder_bytes(holders),
        Stored::Trace { freed: Some(freed), .. } => Extension::Freed(freed.clone()).attached_len(None),
        Stored::InProgress(_) | Stored::Cancelled { .. } | Stored::Trace { .. } => 0,
    };
    (HEAD_BYTES + head.id.len() + history_bytes(head) + of_grant + of_state) as u64
}

/// The bytes that a new record is expected to count for. It keeps the history of `trace`.
pub(crate) fn of_request(request: &Request<'_>, trace: Option<&Head>) -> u64 {
    let claim = &request.claim;
    let own = claim.id.len() + fingerprint_bytes(&claim.fingerprints) + claim.actor.len() + request.logged_bytes;
    (HEAD_BYTES + own + trace.map_or(0, history_bytes)) as u64
}

/// The bytes of a reserved name without a history.
pub(crate) fn of_reservation(holders: &[Holder]) -> u64 {
    (HEAD_BYTES + holder_bytes(holders)) as u64
}

fn holder_bytes(holders: &[Holder]) -> usize {
    Extension::Reservation(holders.into(), false).attached_len(None)
}

fn outcome_bytes(outcome: &Outcome) -> usize {
    let body = match &outcome.body {
        BodyPlace::Inline(body) => body.len(),
        BodyPlace::Separate(length) => *length as usize,
        BodyPlace::NotStored(()) => 0,
    };
    outcome.meta.len() + body
}

/// The history rows and the remembered verdicts.
fn history_bytes(head: &Head) -> usize {
    head.row_bytes as usize + 32 * head.resolves.len()
}

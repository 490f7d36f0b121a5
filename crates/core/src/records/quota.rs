//! Whether a claim fits into the quotas of its tenant and its operation.

use std::sync::Arc;

use super::{
    claim::Request,
    command::Claim,
    policy::{Effective, Quotas},
    record::{Grant, HEAD_BYTES, Head, Moment, Standing, Stored, fingerprint_bytes},
    state::State,
    sweep,
};
use crate::{
    id::{KeyedHash, Time},
    refusal::{Code, Refusal},
};

/// Judges the quotas of a claim that would create a record; a sweep makes room first where it can. Returns the head as
/// it is after that sweep.
pub(super) fn admit(
    state: &mut impl State,
    Request { claim, options }: Request<'_>,
    head: Option<Arc<Head>>,
    policy: &Effective,
    moment: Moment,
) -> Result<Option<Arc<Head>>, Refusal> {
    let absent = matches!(Standing::of(head.as_deref(), moment.at, state.globals()), Standing::Absent { .. });
    if !absent {
        return Ok(head);
    }
    let mut head = head;
    let levels = [(policy.tenant, None), (policy.operation, Some(claim.record.operation))];
    if is_over_records(state, claim, head.as_deref(), &levels) {
        sweep::sweep(state, moment.position, moment.at);
        head = state.head(&claim.record);
        if is_over_records(state, claim, head.as_deref(), &levels) {
            return Err(over_quota("records_max"));
        }
    }
    for (quotas, level) in levels {
        if quotas.indeterminate_max.is_none() && quotas.bytes_max.is_none() {
            continue;
        }
        let counters = state.counters(&claim.record.tenant, level);
        if quotas.indeterminate_max.is_some_and(|max| counters.indeterminate >= max) {
            return Err(over_quota("indeterminate_max"));
        }
        let own = head.as_ref().map_or(0, |head| head.bytes());
        let bytes = || {
            claim_bytes(claim, head.as_deref(), moment.at, state)
                + options.identities.bytes_to_reserve(state, &claim.record, &claim.fingerprints.keyed, level, moment.at)
        };
        if quotas.bytes_max.is_some_and(|max| (counters.bytes - own).saturating_add(bytes()) > max) {
            return Err(over_quota("bytes_max"));
        }
    }
    Ok(head)
}

/// Checks `bytes_max` for a claim that only reserves names. It gets no answer without them: its retry could run.
pub(super) fn admit_link(
    state: &impl State,
    Request { claim, options }: Request<'_>,
    grant: &Grant,
    policy: &Effective,
    now: Time,
) -> Result<(), Refusal> {
    for (quotas, level) in [(policy.tenant, None), (policy.operation, Some(claim.record.operation))] {
        let Some(max) = quotas.bytes_max else { continue };
        let free = max.saturating_sub(state.counters(&claim.record.tenant, level).bytes);
        if options.identities.bytes_to_reserve(state, &claim.record, &grant.fingerprints.keyed, level, now) > free {
            return Err(over_quota("bytes_max"));
        }
    }
    Ok(())
}

/// Whether a record more would be one too many, at either level. The record's own head, where it is past its evidence
/// and not swept yet, makes room for itself.
fn is_over_records(
    state: &impl State,
    claim: &Claim,
    head: Option<&Head>,
    levels: &[(Quotas, Option<KeyedHash>)],
) -> bool {
    let own = u64::from(head.is_some_and(|head| !matches!(head.stored, Stored::Trace(_))));
    levels.iter().any(|(quotas, level)| {
        quotas.records_max.is_some_and(|max| state.counters(&claim.record.tenant, *level).records - own >= max)
    })
}

/// Bytes that the record will count for, with what a trace hands on.
fn claim_bytes(claim: &Claim, head: Option<&Head>, now: Time, state: &impl State) -> u64 {
    let labels = claim.labels.as_ref().map_or(0, super::command::Sealed::len);
    let own = claim.id.len() + fingerprint_bytes(&claim.fingerprints) + claim.actor.len() + labels;
    let carried = match Standing::of(head, now, state.globals()) {
        Standing::Absent { trace: Some(trace) } => trace.carried_bytes(),
        _ => 0,
    };
    (HEAD_BYTES + own + carried) as u64
}

/// `quota_exceeded`, naming the quota.
pub(super) fn over_quota(quota: &'static str) -> Refusal {
    let detail =
        format!("{quota} of the tenant or operation is used up; raise it in the policy, or wait until records expire");
    Refusal::new(Code::QuotaExceeded, detail).retry_after_ms(QUOTA_RETRY_AFTER_MS)
}

/// A quota frees up as records expire: no sooner than a client would look again.
const QUOTA_RETRY_AFTER_MS: u64 = 10_000;

//! Whether a claim fits into the quotas of its tenant and its operation.

use std::sync::Arc;

use semel_core::{
    id::{KeyedHash, Time},
    refusal::{Code, Refusal},
};

use super::names;
use crate::{
    codec::size,
    data::{Claim, Effective, Feature, Grant, Head, Moment, Quotas, Request, Standing, WAITING_CALLS_MAX},
    rules::{
        index::{queue, sweep},
        state::State,
    },
};

/// Judges the quotas of a claim that would create a record; a sweep makes room first where it can. Returns the head as
/// it is after that sweep.
pub(crate) fn admit(
    state: &mut impl State,
    request: &Request<'_>,
    head: Option<Arc<Head>>,
    policy: &Effective,
    moment: Moment,
) -> Result<Option<Arc<Head>>, Refusal> {
    let absent = matches!(Standing::of(head.as_deref(), moment.at, state.globals()), Standing::Absent { .. });
    if !absent {
        return Ok(head);
    }
    let (Request { claim, options, kind, .. }, mut head) = (request, head);
    let levels = [(policy.tenant, None), (policy.operation, Some(claim.record.operation))];
    if is_over_records(state, claim, head.as_deref(), &levels) {
        sweep::sweep(state, moment.position, moment.at);
        head = state.load(&claim.record);
        if is_over_records(state, claim, head.as_deref(), &levels) {
            return Err(over_quota("records_max"));
        }
    }
    // R61. The total is at hand, so that only a large store reads another counter.
    if kind.call().is_some()
        && state.globals().total.records >= WAITING_CALLS_MAX
        && queue::waiting_calls(state, &claim.record.tenant) >= WAITING_CALLS_MAX
    {
        let detail = format!("the tenant has {WAITING_CALLS_MAX} waiting calls; retry once some of them have ended");
        return Err(Refusal::new(Code::QuotaExceeded, detail).retry_after_ms(QUOTA_RETRY_AFTER_MS));
    }
    for (quotas, level) in levels {
        if quotas.indeterminate_max.is_none() && quotas.bytes_max.is_none() {
            continue;
        }
        let counters = state.counters(&claim.record.tenant, level);
        // A backlog of requests can only shrink if their steps run.
        let is_step = || (kind.step().is_some() || kind.item().is_some()) && Feature::Functions.is_on(state.globals());
        if quotas.indeterminate_max.is_some_and(|max| counters.indeterminate >= max) && !is_step() {
            return Err(over_quota("indeterminate_max"));
        }
        let own = head.as_deref().map_or(0, size::of_head);
        let bytes = || {
            let trace = head.as_deref().filter(|head| !Standing::of(Some(head), moment.at, state.globals()).is_gone());
            let (names, fingerprints) = (&options.identities, &claim.fingerprints.keyed);
            size::of_request(request, trace)
                + names::bytes_to_reserve(state, names, &claim.record, fingerprints, level, moment.at)
        };
        if quotas.bytes_max.is_some_and(|max| (counters.bytes - own).saturating_add(bytes()) > max) {
            return Err(over_quota("bytes_max"));
        }
    }
    Ok(head)
}

/// Checks `bytes_max` for a claim that only reserves names. It gets no answer without them: its retry could run.
pub(crate) fn admit_names(
    state: &impl State,
    Request { claim, options, .. }: &Request<'_>,
    grant: &Grant,
    policy: &Effective,
    now: Time,
) -> Result<(), Refusal> {
    for (quotas, level) in [(policy.tenant, None), (policy.operation, Some(claim.record.operation))] {
        let Some(max) = quotas.bytes_max else { continue };
        let free = max.saturating_sub(state.counters(&claim.record.tenant, level).bytes);
        if names::bytes_to_reserve(state, &options.identities, &claim.record, &grant.fingerprints.keyed, level, now)
            > free
        {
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
    let own = u64::from(head.is_some_and(|head| head.grant().is_some()));
    levels.iter().any(|(quotas, level)| {
        quotas.records_max.is_some_and(|max| state.counters(&claim.record.tenant, *level).records - own >= max)
    })
}

/// `quota_exceeded`, naming the quota.
pub(crate) fn over_quota(quota: &'static str) -> Refusal {
    let detail =
        format!("{quota} of the tenant or operation is used up; raise it in the policy, or wait until records expire");
    Refusal::new(Code::QuotaExceeded, detail).retry_after_ms(QUOTA_RETRY_AFTER_MS)
}

/// A quota frees up as records expire: no sooner than a client would look again.
const QUOTA_RETRY_AFTER_MS: u64 = 10_000;

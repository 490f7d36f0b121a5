//! Lets a later attempt at a call go past the steps of earlier ones without a claim for each (R92).
//!
//! The claim of a finished step changes only the call's path. A listed step answers whatever its kind and fingerprints are,
//! also after a stop and in a quarantine, and keeps its result while the call is open. So the grant can bring the results, and
//! one command can report what the attempt has reached.
//!
//! # Rules
//!
//! - R92 An attempt must reach every step of the earlier ones (R45). It may do so by listing them in one report,
//!   instead of claiming each. So a call with 100 finished steps doesn't need 100 claims in every attempt. The report
//!   may also list a read (R46) that has no result yet, and that the attempt runs without a claim. That read then
//!   counts as running, and not as failed (R44). The call can't complete until the read's result is recorded.

use std::collections::BTreeSet;

use semel_core::{
    id::{Tenant, Time},
    planted,
    refusal::Refusal,
};

use super::path::{self, reach};
use crate::{
    data::{Answer, Head, Name, OwnerCommand, RecordRef, Replay, Standing, Terms},
    rules::{
        admin::tenant::open_tenant,
        answers::{changed, stale},
        key::{read, repeat},
        state::State,
    },
};

/// What the claim of a listed step would replay, if that has a body and at most this size.
pub fn result(state: &impl State, step: &RecordRef, bytes_max: usize, now: Time) -> Option<Replay> {
    let head = read::head(state, step, now)?;
    let Standing::Completed { done, expired_since: None, .. } = Standing::of(Some(&head), now, state.globals()) else {
        return None;
    };
    let outcome = done.outcome.clone().filter(|outcome| outcome.meta.len() + done.body_bytes as usize <= bytes_max)?;
    let body = if head.has_body() { state.body(step) } else { None };
    Some(Replay { outcome, body, completed_at: done.completed.at }).filter(|replay| replay.sealed_body().is_some())
}

/// The reads of earlier attempts that have no result, and whose claim would be granted.
pub fn open_reads(state: &impl State, tenant: &Tenant, call: &Terms, now: Time) -> Vec<Name> {
    let runs_at = |step: RecordRef| repeat::next_attempt(state, &step, &*read::head(state, &step, now)?, now)?.ok();
    call.reads().iter().copied().filter(|step| runs_at(step.within(tenant)).is_some_and(|at| at <= now)).collect()
}

/// Takes note that an attempt has reached these steps. Like its result, this counts after a lapse too. Any step that needs a
/// claim stays unreached.
pub(crate) fn apply(
    state: &mut impl State,
    command: &OwnerCommand,
    steps: &[Name],
    now: Time,
) -> Result<Answer, Refusal> {
    let (record, tenant) = (&command.record, &command.record.tenant);
    open_tenant(state, tenant)?;
    let is_current = |head: &Head| {
        let standing = Standing::of(Some(head), now, state.globals());
        command.fence.0 >= state.globals().fence_floor.0
            && standing.present().is_some_and(|(_, grant)| grant.fence() == command.fence && grant.attempt > 0)
    };
    let head = read::head(state, record, now).filter(|head| is_current(head)).ok_or_else(stale)?;
    if head.terms.is_call() {
        let (named, mut call) = (BTreeSet::from_iter(steps), Terms::clone(&head.terms));
        let path = &mut call.path;
        let mut stays = |step: &Name| {
            if !named.contains(step) && !planted!(ReportReachesAll) {
                return true;
            }
            let is_finished = read::completion(state, &step.within(tenant), now).is_some();
            let runs = !is_finished && head.terms.reads().contains(step);
            path.unrecorded.extend(runs.then_some(*step));
            !(is_finished || runs)
        };
        path.unreached.retain(&mut stays);
        path.waived.retain(&mut stays);
        if path.unreached.len() < head.terms.path.unreached.len() {
            path.waits_since = None;
        }
        if path::unreached(state, tenant, &call, now).next().is_none() {
            call.path.diverged.clear();
        }
        reach::store(state, record, call.path, now);
    }
    Ok(Answer::Changed(changed(Some(&head), now, state)))
}

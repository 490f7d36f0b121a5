//! Says when a call of a durable function is due or why it is held, and keeps its place in the queue (R48, R49, R56 and R61).
//!
//! # Rules
//!
//! - R49 An open call that nobody runs is either due or held for a stated reason, so none is forgotten. Attempts are
//!   spaced by a backoff, and their number has no limit, so an outage doesn't use them up. A worker's claim only
//!   resumes a call, and never creates one. Example: a worker sees a call in the queue, and the key is freed before its
//!   claim arrives. The caller may have been told that nothing happened, so the call must not run.

use std::{collections::BTreeSet, sync::Arc};

use semel_core::{id::Time, planted};

use super::{calls, links, steps, waits};
use crate::{
    data::{Command, Head, Held, Name, RecordRef, Role, Standing, Stored, Terms, WAIT_MS_MAX, WHILE_OPEN},
    rules::{
        admin::tenant::open_tenant,
        index::{change::change, queue},
        key::{read, repeat, sender},
        restore::{losses, quarantine},
        state::State,
    },
};

// Replicas must agree on these numbers.
/// How often the sweep looks at a queued call, s. That finds what time, a policy or an operator's statement has changed.
const RECHECK_S: u32 = 600;
/// The same after a restore, when such statements are expected, and for a call that its inner call won't wake.
const RECHECK_SOON_S: u32 = 30;

/// The most inner calls that are read to tell whether a call is held. Each of them is listed by itself too.
const INNER_CALLS_MAX: usize = 512;

/// From when a worker may take a call, which may be in the past. None if it is running or held.
pub fn due_at(state: &impl State, record: &RecordRef, head: &Head, now: Time) -> Option<Time> {
    if head.terms.is_call() { next(state, record, head, now)?.ok() } else { None }
}

/// Why a call needs a person. One that has diverged stays due, because other code may match.
pub(crate) fn held(state: &impl State, record: &RecordRef, head: &Head, now: Time) -> Option<Held> {
    held_itself(state, record, head, now).or_else(|| held_inside(state, record, head, now))
}

/// R56: the open calls inside a call, directly or through others.
pub fn inner_calls(state: &impl State, call: &RecordRef) -> Vec<(RecordRef, Arc<Head>)> {
    let now = state.globals().time;
    let mut found = Vec::from_iter(read::head(state, call, now).map(|head| (call.clone(), head)));
    let (mut next, mut seen) = (0, BTreeSet::from([call.clone()]));
    while let Some((_, head)) = found.get(next).filter(|_| next < INNER_CALLS_MAX) {
        for inner in links::awaited(state, &call.tenant, &head.terms, now) {
            if seen.insert(inner.0.clone()) {
                found.push(inner);
            }
        }
        next += 1;
    }
    found.into_iter().skip(1).collect()
}

/// R56: searches the calls that this one waits for, directly or through others.
fn held_inside(state: &impl State, record: &RecordRef, head: &Head, now: Time) -> Option<Held> {
    let awaited = |call: &Head| match Standing::of(Some(call), now, state.globals()) {
        Standing::Indeterminate { .. } => links::awaited(state, &record.tenant, &call.terms, now),
        _ => Vec::new(),
    };
    let (mut left, mut seen) = (awaited(head), BTreeSet::new());
    while let Some((inner, head)) = left.pop().filter(|_| seen.len() < INNER_CALLS_MAX) {
        if inner == *record {
            // R59: it waits for itself.
            return Some(Held::Code);
        }
        if seen.insert(inner.clone()) {
            if held_itself(state, &inner, &head, now).or_else(|| calls::held_while_tried(state, &head)).is_some() {
                return Some(Held::InnerCall);
            }
            left.extend(awaited(&head));
        }
    }
    None
}

fn held_itself(state: &impl State, record: &RecordRef, head: &Head, now: Time) -> Option<Held> {
    match next(state, record, head, now)? {
        Ok(_) | Err(Held::Overdue) if let Some(held) = calls::stuck(state, &record.tenant, &head.terms, now) => {
            Some(held)
        }
        next => next.err(),
    }
}

/// None while it is running, and once nothing is left to do.
fn next(state: &impl State, record: &RecordRef, head: &Head, now: Time) -> Option<Result<Time, Held>> {
    if !matches!(head.stored, Stored::Completed(..)) {
        return repeat::next_attempt(state, record, head, now);
    }
    let Role::Call(function) = head.terms.role() else { return None };
    let open = steps::open_ones(state, &record.tenant, &head.terms, now);
    let Some((first, _)) = open.first() else { return Some(Ok(function.next_attempt_at())) };
    let runs_at = |(step, open): &(RecordRef, Arc<Head>)| match repeat::next_attempt(state, step, open, now) {
        Some(next) => Some(next.ok()?.max(delayed_until(state, &head.terms, step, open, now))),
        None => open.grant().map(|running| running.deadline),
    };
    let ready_at = open.iter().filter_map(runs_at).min().ok_or(Held::Step(Name::of(first)));
    let due_at = |at: Time| calls::postponed(state, record, head, at.max(function.next_attempt_at()), now);
    Some(calls::unless_held(function, ready_at, now).map(due_at))
}

/// R61: the time before which an optional step of a call that has its result doesn't want to run.
fn delayed_until(state: &impl State, call: &Terms, step: &RecordRef, head: &Head, now: Time) -> Time {
    let Some(until) = waits::end_of_step(state, call, Name::of(step)) else { return Time(0) };
    let since = Standing::of(Some(head), now, state.globals()).since().unwrap_or(now);
    sender::halfway(state, step, head, since).map_or(until, |at| at.min(until))
}

/// R81: whether a record is an optional step whose provider's pause is not over.
pub(crate) fn is_paused(state: &impl State, step: &RecordRef, head: &Head, now: Time) -> bool {
    head.terms.step_of.and_then(|call| state.load(&call.within(&step.tenant))).is_some_and(|call| {
        waits::optional_pauses(state, &call.terms, now).iter().any(|pause| pause.step == Name::of(step))
            && now < delayed_until(state, &call.terms, step, head, now)
    })
}

/// The request that a record is, or is a step of. It may be a durable function.
#[inline]
pub(crate) fn request_of(state: &impl State, record: &RecordRef) -> Option<RecordRef> {
    let head = state.load(record)?;
    let terms = head.kept_attempt().map_or(&head.terms, |freed| &freed.terms);
    let own = terms.is_call().then(|| record.clone());
    own.or_else(|| Some(terms.step_of?.within(&record.tenant)))
}

/// The request that must be [updated](update) after a command.
#[inline]
pub(crate) fn affected_by(state: &impl State, command: &Command<'_>) -> Option<RecordRef> {
    match command {
        Command::Claim(request) | Command::LateReport(request, _) => {
            let (record, kind) = (&request.claim.record, &request.kind);
            kind.step_of().map(|of| of.request.within(&record.tenant)).or(kind.call().map(|_| record.clone()))
        }
        Command::Owner(command, _) => request_of(state, &command.record),
        Command::Investigate(command, _) => request_of(state, &command.record),
        Command::Resolve(command, ..) | Command::Correct(command, _) | Command::Steer(command, _) => {
            request_of(state, &command.record)
        }
        Command::Wake(call) => Some((*call).clone()),
        _ => None,
    }
}

/// Ends a call that has nothing left to do, and moves any other to its place in the queue.
pub(crate) fn update(state: &mut impl State, request: &RecordRef, now: Time) {
    let Some(head) = state.load(request).filter(|head| head.terms.is_call()) else { return };
    let is_over = matches!(head.stored, Stored::Completed(..))
        && steps::open_ones(state, &request.tenant, &head.terms, now).is_empty();
    if is_over && open_tenant(state, &request.tenant).is_ok() {
        change(state, request, Some(&head), Some(head.without_function(now)), now);
    } else {
        schedule(state, request, now);
    }
}

/// Moves a call to its place in the queue, which changes no answer.
pub(crate) fn schedule(state: &mut impl State, request: &RecordRef, now: Time) {
    let Some(head) = read::head(state, request, now).filter(|head| head.terms.is_call()) else { return };
    let Some(next) = next(state, request, &head, now).filter(|_| open_tenant(state, &request.tenant).is_ok()) else {
        return;
    };
    let is_overlooked = planted!(LapseNeverDue) && matches!(head.stored, Stored::InProgress(_));
    let at = next.ok().filter(|_| !is_overlooked).unwrap_or(WHILE_OPEN).min(WHILE_OPEN);
    calls::edit(state, request, now, |function| function.queued_at = Some(at));
    let is_restored = quarantine::is_recent(state, now)
        && head.terms.steps.iter().zip(head.grant()).any(|(steps, grant)| losses::may_lack_steps(state, steps, grant));
    links::keep_for_older_links(state, &request.tenant, &head.terms, now);
    let is_woken = links::subscribe(state, request, &head.terms, now);
    // R61: a waiting call causes no writes.
    let is_waiting = next.is_ok() && head.terms.progress().is_some_and(|it| it.waits.waiting().next().is_some());
    let quiet_until = if is_waiting { at.clamp(now, now.plus_ms(WAIT_MS_MAX.into())) } else { now };
    let recheck_at = if is_restored || !is_woken { now.plus_s(RECHECK_SOON_S) } else { quiet_until.plus_s(RECHECK_S) };
    queue::add(state, request, at, recheck_at, now);
}

//! Updates a call of a durable function as its attempts start and end, and says when the next one may run.
//!
//! # Rules
//!
//! - R48 A call keeps its arguments and its steps' results while an optional step is open, because a worker must run
//!   the function again to reach that step. After the call's result, only such steps run. Example: an order is answered
//!   although its mail failed, and a worker sends the mail later. If a restore has lost the attempt at that order, its
//!   late result doesn't complete the call. The restored store may not know of the mail, so the function must run again
//!   to rediscover its open optional steps.
//! - R52 A call keeps the context of its first claim, such as the user's language, and is granted only to an attempt
//!   that can restore it. Once the call has had a check or a wait, the attempt must support those too. Otherwise a
//!   worker with an older SDK would run the same function differently.

use std::mem::replace;

use semel_core::{
    id::{Tenant, Time},
    planted,
};

use super::{attempts, links, optional, path, steps, waits};
use crate::{
    data::{
        Attempt, FAILURES_WITHOUT_BACKOFF, Feature, Function, Grant, Head, Held, Moment, Name, OwnerOption, Progress,
        RecordRef, Reread, Role, Runner, Standing, Started, StepOf, Stored, Terms, WHILE_OPEN, Waits,
    },
    rules::{
        index::change::amend,
        key::{read, sender::halfway},
        replay::request_outcome,
        restore::{backup_calls, first_effect, losses, lost_items},
        state::State,
    },
};

/// Passes a record's terms to a new attempt at a call. `grant` is the last attempt's, and `new` is what a first one gets.
pub(crate) fn take_over(state: &impl State, terms: &mut Terms, grant: &Grant, new: Function) {
    terms.function = Some(match terms.function.take() {
        Some(Function { since, reads, reread, wanted, progress, unknown_items, .. }) => {
            // R49: waiting is no outage, so it must not lengthen the delay after a failure.
            let has_waited = progress.attempt == Some(Attempt::Waiting) && Feature::FreshBackoff.is_on(state.globals());
            let since = if has_waited { new.since } else { since };
            // What an operator has accepted doesn't cover a later restore.
            let is_outdated = reread == Reread::Accepted && grant.granted.position < losses::loss(state).floor;
            let wanted = if new.runner == Runner::Worker { wanted } else { new.wanted };
            let reread = if is_outdated { Reread::No } else { reread };
            Function { since, reads, reread, wanted, unknown_items, ..new }
        }
        None => {
            // The request becomes a durable function, which needs its arguments in place of what was kept.
            terms.request = None;
            new
        }
    });
}

/// From when this runner may take over a call whose last attempt ended `since`, and whose steps are `ready` then.
pub(crate) fn runs_at(
    state: &impl State,
    record: &RecordRef,
    head: &Head,
    runner: Option<Runner>,
    ready: Result<Time, Held>,
    since: Time,
    now: Time,
) -> Result<Time, Held> {
    let (terms, tenant) = (&head.terms, &record.tenant);
    let Some(function) = &terms.function else { return ready };
    let ready = ready.and_then(|at| asking_read(state, tenant, terms).map(Held::Step).map_or(Ok(at), Err));
    let runs_at = unless_held(function, ready, now)
        .and_then(|at| turn(state, tenant, head, function, runner, at.max(since), now));
    let is_worker = runner == Some(Runner::Worker);
    let runs_at = runs_at.map(|at| if is_worker { postponed(state, record, head, at, now) } else { at });
    runs_at.map(|at| at.max(paused_until(state, tenant, terms, since, now)))
}

pub(crate) fn postponed(state: &impl State, record: &RecordRef, call: &Head, at: Time, now: Time) -> Time {
    let (tenant, lapse_delay) = (&record.tenant, || attempts::lapse_delay(state, record, call, now));
    let delay = match Standing::of(Some(call), now, state.globals()) {
        Standing::Indeterminate { since, .. } => waits::first_end(state, tenant, &call.terms, now)
            .or_else(|| (!links::awaited(state, tenant, &call.terms, now).is_empty()).then_some(WHILE_OPEN))
            .map(|until| (since, until))
            .or_else(lapse_delay)
            .or_else(|| Some((since, waits::pause_end(&call.terms)?))),
        _ => lapse_delay(),
    };
    delay.map_or(at, |(from, until)| at.max(within_windows(state, tenant, &call.terms, from, until, now)))
}

/// R81: the time before which nobody runs a call whose attempt ended `since`.
fn paused_until(state: &impl State, tenant: &Tenant, call: &Terms, since: Time, now: Time) -> Time {
    let until = waits::pause_end(call).filter(|_| waits::are_pauses_binding(state));
    until.map_or(Time(0), |until| within_windows(state, tenant, call, since, until, now))
}

/// The end of a call's delay, cut to [`halfway`] for each of its open steps.
fn within_windows(state: &impl State, tenant: &Tenant, call: &Terms, from: Time, until: Time, now: Time) -> Time {
    let open = steps::open_ones(state, tenant, call, now);
    open.iter().filter_map(|(step, head)| halfway(state, step, head, from)).fold(until, Time::min)
}

/// Why further attempts at a request are unlikely to end it. They still run, because the cause may go away.
pub(crate) fn stuck(state: &impl State, tenant: &Tenant, request: &Terms, now: Time) -> Option<Held> {
    let is_open = |step: &&Name| {
        Standing::of(read::head(state, &step.within(tenant), now).as_deref(), now, state.globals()).is_open()
    };
    let is_required = |step: &&Name| {
        request.started().iter().any(|one| one.name == **step && !one.is_optional) && request.link(**step).is_none()
    };
    let of_path = match request.role() {
        Role::Call(function) => stuck_on_path(state, request, function),
        _ => request_outcome::stuck(request),
    };
    of_path.or_else(|| request.path.waived.iter().filter(is_required).find(is_open).map(|step| Held::Step(*step)))
}

/// When this runner may take over a call whose steps are ready at the given time.
fn turn(
    state: &impl State,
    tenant: &Tenant,
    head: &Head,
    function: &Function,
    runner: Option<Runner>,
    ready_at: Time,
    now: Time,
) -> Result<Time, Held> {
    if lost_items::awaits_decision(state, head) {
        return Err(Held::Restored);
    }
    let is_worker = runner == Some(Runner::Worker);
    // R86 rules out a cancellation, and R53 that the key of a promised call was freed.
    let is_wanted = || function.progress.is_promised && backup_calls::is_trusted(state, head);
    // R51. The lost cluster may have freed or cancelled the key, unless a step had acted or waited by then.
    if is_worker
        && function.wanted < losses::loss(state).floor
        && !head.terms.has_waited()
        && !steps::has_finished_one(state, tenant, &head.terms, now)
        && !is_wanted()
        && !planted!(RestoredCallResumed)
    {
        return Err(Held::Restored);
    }
    if is_worker && first_effect::awaits_statement(state, &head.terms) {
        return Err(Held::Restored);
    }
    let waits = is_worker || head.grant().is_some_and(|grant| grant.attempt > FAILURES_WITHOUT_BACKOFF);
    Ok(if waits { ready_at.max(function.next_attempt_at()) } else { ready_at })
}

/// Adds the reasons to hold a call to those of its steps.
pub(crate) fn unless_held(function: &Function, ready_at: Result<Time, Held>, now: Time) -> Result<Time, Held> {
    match ready_at {
        _ if function.progress.is_contradicted => Err(Held::Contradicted),
        _ if function.is_stopped && !planted!(StopIgnored) => Err(Held::Stopped),
        Ok(_) if function.is_overdue(now) => Err(Held::Overdue),
        _ => ready_at,
    }
}

/// Why the path that a call has taken keeps further attempts from ending it.
fn stuck_on_path(state: &impl State, call: &Terms, function: &Function) -> Option<Held> {
    if call.path.diverged.is_empty() {
        let is_restored = path::may_have_lost_path(state, call, function) && !first_effect::is_released(state, call);
        let held = is_restored.then_some(Held::Restored).or(function.progress.is_refused.then_some(Held::Code));
        return held.or(call.needs_person.then_some(Held::Unsupported));
    }
    // A step that a restore has lost looks like a new one, so the code may not have changed.
    let may_lack_steps = call.steps.iter().any(|steps| steps.is_incomplete);
    Some(if may_lack_steps { Held::Restored } else { Held::Diverged })
}

/// Why a call still needs a person while an attempt at it runs.
pub(crate) fn held_while_tried(state: &impl State, call: &Head) -> Option<Held> {
    let (function, grant) = call.terms.function.as_ref().zip(call.grant())?;
    let is_retried = matches!(call.stored, Stored::InProgress(_)) && grant.attempt > 1;
    let was_refused = function.progress.was_refused && function.progress.attempt == Some(Attempt::Unreported);
    is_retried.then(|| stuck_on_path(state, &call.terms, function)).flatten().or(was_refused.then_some(Held::Code))
}

/// R44 and R53: whether a call stays after a failure even if no step may have acted. A worker has no caller to tell of one.
pub(crate) fn outlasts_failure(state: &impl State, terms: &Terms, option: Option<&OwnerOption>) -> bool {
    let Role::Call(function) = terms.role() else { return false };
    option.is_some_and(OwnerOption::keeps_call)
        || matches!(option, Some(OwnerOption::Delayed(delay, _)) if waits::is_binding(state, *delay))
        || function.is_stopped
        || (function.progress.is_promised && !planted!(PromiseBroken))
        || (function.runner == Runner::Worker && !planted!(WorkerFreesKey))
}

/// R50: lets a call go on, as an operator has decided.
pub(crate) fn go_on(function: &mut Function, moment: Moment) {
    function.start_anew(moment.at);
    (function.wanted, function.is_stopped) = (moment.position, false);
    function.progress.is_contradicted = false;
    if function.progress.attempt == Some(Attempt::Waiting) {
        function.progress.waits.woken_at.get_or_insert(moment.at);
    }
    if function.reread == Reread::Maybe {
        function.reread = Reread::Accepted;
    }
}

/// R46: adds a required `retry` step to its call.
pub(crate) fn enlist_read(state: &mut impl State, of: &StepOf, step: &RecordRef, now: Time) {
    path::note_start(state, of, step, now);
    let call = of.request.within(&step.tenant);
    if state.load(&call).is_some_and(|head| !head.terms.reads().contains(&Name::of(step))) {
        optional::note_new_read(state, &call, now);
    }
    amend(state, &call, now, |head| {
        head.terms.edit(|terms| {
            let Some(function) = &mut terms.function else { return };
            if !function.reads.contains(&Name::of(step)) {
                function.reads.push(Name::of(step));
            }
            if terms.steps.as_ref().is_some_and(|steps| steps.is_incomplete) {
                function.note_reread();
            }
        });
    });
}

/// Lists a call's `retry` steps like its others in its completed `head`. R48: while an optional step is open, it keeps
/// everything. `before` and `function` are from before the result.
pub(crate) fn complete(
    state: &impl State,
    tenant: &Tenant,
    before: &Terms,
    function: &Function,
    head: &mut Head,
    now: Time,
) {
    let reads = function.reads.iter().map(|name| Started { name: *name, is_optional: false });
    let started = reads.chain(before.started().iter().copied()).collect();
    head.terms.edit(|terms| terms.steps.get_or_insert_default().started = started);
    if steps::open_ones(state, tenant, before, now).is_empty() || planted!(OptionalStepDropped) {
        return;
    }
    let windows = head.edit_completion(|done| {
        (replace(&mut done.replay_until, WHILE_OPEN), replace(&mut done.evidence_until, WHILE_OPEN))
    });
    // R64 also holds for a call whose last attempt began before feature level 8.
    let only_superseded = || Progress { superseded: function.progress.superseded.clone(), ..Progress::default() };
    let mut progress = before.progress().map_or_else(only_superseded, |progress| Progress {
        attempt: Some(Attempt::Unreported),
        waiters: Vec::new(),
        was_refused: false,
        // R62: labels may have come with the result.
        waits: Waits { data: None, has_new_label: true, ..progress.waits.clone() },
        ..progress.clone()
    });
    progress.supersede(optional::in_doubt(state, tenant, before, head, now));
    let mut function =
        Function { taken_at: now, reads: Vec::new(), reread: Reread::No, windows, progress, ..*function };
    function.start_anew(now);
    head.terms.edit(|terms| (terms.function, terms.request) = (Some(function), before.request.clone()));
    head.terms.edit(|terms| terms.wakes.clone_from(&before.wakes));
}

/// Whether a record is a step of a call that has work left.
pub(crate) fn is_step_of_call(state: &impl State, step: &RecordRef, terms: &Terms, now: Time) -> bool {
    steps::open_request(state, step, terms, now)
        .is_some_and(|request| request.terms.is_call() && request.terms.has_step(Name::of(step)))
}

/// Changes a request without a new version, if it is a call of a durable function.
pub(crate) fn edit(state: &mut impl State, request: &RecordRef, now: Time, edit: impl FnOnce(&mut Function)) {
    amend(state, request, now, |head| head.terms.edit(|terms| terms.function.as_mut().map_or((), edit)));
}

/// R36 and R61: whether a call can be cancelled, because none of its steps may have acted or has waited.
pub(crate) fn is_idle(state: &impl State, standing: Standing<'_>) -> bool {
    let Some((head, grant)) = standing.present().filter(|_| standing.is_open()) else { return false };
    head.terms.is_call()
        && !head.terms.has_waited()
        && head.terms.steps.iter().any(|steps| !losses::may_have_acted(state, steps, grant))
}

/// R80: the first of a call's `retry` steps that has asked for a person.
fn asking_read(state: &impl State, tenant: &Tenant, call: &Terms) -> Option<Name> {
    call.reads().iter().copied().find(|read| state.load(&read.within(tenant)).is_some_and(|it| it.terms.needs_person))
}

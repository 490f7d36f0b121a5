//! Changes a record for a command, and updates what depends on that record: its entries in the search index, and
//! its request or its steps.

use std::sync::Arc;

use semel_core::{
    id::{Tenant, Time},
    planted,
};

use super::{history, indexed, is_swept, linked, queue, reindex, search};
use crate::{
    data::{
        Each, Feature, Grant, Head, Item, Items, Moment, Name, Progress, RecordRef, Row, RowKind, Standing, Stored,
        Tally,
    },
    rules::{index, key::read, restore::losses, state::State},
};

/// Writes or removes a head, and everything that follows from it.
pub(crate) fn change(
    state: &mut impl State,
    record: &RecordRef,
    old: Option<&Arc<Head>>,
    new: Option<Head>,
    now: Time,
) -> Option<Arc<Head>> {
    let new = index::write(state, record, old, new, now)?;
    search::follow(state, record, old.map(|old| &**old), &new, now);
    count_item(state, &record.tenant, old.map(|old| &**old), &new, now);
    if let Some(old) = old {
        queue::follow(state, record, old, &new, now);
        linked::follow(state, record, old, &new, now);
        if let Some(request) = old.terms.step_of.filter(|_| new.grant().is_none()) {
            remove_step(
                state,
                &request.within(&record.tenant),
                record,
                new.freed().is_some(),
                Moment { position: new.version, at: now },
            );
        }
        if old.terms.has_steps()
            && let Some(until) = steps_needed_until(state, old, &new, now)
        {
            old.terms.all_steps().for_each(|step| limit_windows(state, &step.within(&record.tenant), until, now));
            let moment = Moment { position: new.version, at: now };
            let links = old.terms.links().iter().map(|(step, _)| step).filter(|step| old.terms.has_step(**step));
            old.terms
                .reads()
                .iter()
                .chain(links)
                .for_each(|step| free_read(state, &step.within(&record.tenant), moment));
        }
        if old.terms.is_call() && !unlisted_steps(old).eq(unlisted_steps(&new)) {
            let unwanted = unlisted_steps(old).filter(|step| unlisted_steps(&new).all(|other| other != *step));
            unwanted.for_each(|step| drop_released_attempt(state, &step.within(&record.tenant), now));
        }
        if let Some(function) = &old.terms.function
            && !matches!(new.stored, Stored::InProgress(_) | Stored::Indeterminate(..))
        {
            function.progress.waiters.iter().for_each(|outer| wake(state, &outer.within(&record.tenant), now));
        }
    }
    Some(new)
}

/// Writes a head that reads like the one before but is stored differently. Watchers get no event.
pub(crate) fn rewrite(state: &mut impl State, record: &RecordRef, old: &Arc<Head>, new: Head, now: Time) {
    let swept = is_swept(state, record, old, now);
    reindex(state, record, indexed(old, swept), indexed(&new, swept), None);
    let new = Arc::new(new);
    state.save(record, Some(new.clone()));
    search::follow(state, record, Some(old), &new, now);
    queue::follow(state, record, old, &new, now);
    linked::follow(state, record, old, &new, now);
}

/// Like [`read::head`], but stores what it reads, as every command must before it changes the head.
#[inline]
pub(crate) fn load_for_update(state: &mut impl State, record: &RecordRef, now: Time) -> Option<Arc<Head>> {
    let head = state.load(record)?;
    match read::changed_by_time(state, &record.tenant, &head, now) {
        Some(completed) => change(state, record, Some(&head), Some(completed), now),
        None => Some(head),
    }
}

/// Changes a record without a new version, if it exists.
pub(crate) fn amend(state: &mut impl State, record: &RecordRef, now: Time, edit: impl FnOnce(&mut Head)) {
    let Some(old) = load_for_update(state, record, now) else { return };
    let mut new = (*old).clone();
    edit(&mut new);
    if new != *old {
        rewrite(state, record, &old, new, now);
    }
}

/// Changes the progress of a record without a new version, if it is a call.
pub(crate) fn amend_progress(state: &mut impl State, call: &RecordRef, now: Time, edit: impl FnOnce(&mut Progress)) {
    amend(state, call, now, |head| {
        head.terms.edit(|terms| terms.function.as_mut().map_or((), |function| edit(&mut function.progress)))
    });
}

/// Changes the counts of an item's step, without a new version.
pub(crate) fn amend_items(
    state: &mut impl State,
    tenant: &Tenant,
    item: &Item,
    now: Time,
    edit: impl FnOnce(&mut Items),
) {
    if read::step_of(state, tenant, item, now).is_some() {
        amend(state, &item.step.within(tenant), now, |step| {
            step.terms.edit(|terms| {
                if let Some(Each::Step(items)) = &mut terms.each {
                    edit(items);
                }
            })
        });
    }
}

/// R77: counts the change of an item in its step, and wakes the call if that settles the item.
#[inline]
fn count_item(state: &mut impl State, tenant: &Tenant, old: Option<&Head>, new: &Head, now: Time) {
    let Some(item) = new.terms.item().or_else(|| old?.terms.item()) else { return };
    // A finished item of an earlier step has been ended before anything takes its place.
    let (before, after) = (old.map_or(Tally::None, Head::tally), new.tally());
    if before != after {
        amend_items(state, tenant, item, now, |items| items.count(before, after, now));
    }
    let standing = |head| Standing::of(head, now, state.globals());
    // The step's running attempt knows what becomes of its own items. It may have gone to sleep over any other.
    let is_news = |step: &Arc<Head>| match standing(old) {
        Standing::Indeterminate { .. } => true,
        _ if before == after || !Feature::ItemsAsSteps.is_on(state.globals()) => false,
        Standing::InProgress { grant, .. } => step.grant().is_some_and(|step| grant.fence() < step.fence()),
        _ => after == Tally::Finished,
    };
    if !standing(Some(new)).is_open()
        && let Some(call) = read::step_of(state, tenant, item, now).filter(is_news).and_then(|step| step.terms.step_of)
    {
        let call = call.within(tenant);
        amend_progress(state, &call, now, |progress| progress.waits.woken_at = progress.waits.woken_at.or(Some(now)));
        wake(state, &call, now);
    }
}

/// R56: moves a queued call up to where workers look. It may wait for more, so the next sweep gives it its exact place.
fn wake(state: &mut impl State, call: &RecordRef, now: Time) {
    if state.load(call).is_some_and(|head| head.terms.queued_at() > Some(now)) && !planted!(OuterNeverWoken) {
        amend(state, call, now, |head| {
            head.terms.edit(|terms| terms.function.iter_mut().for_each(|function| function.queued_at = Some(now)))
        });
        queue::add(state, call, now, now.plus_ms(1), now);
    }
}

/// R32: once a request can't run again, its steps are kept only as long as its outcome. None if this change to the
/// request leaves them as they are.
fn steps_needed_until(state: &impl State, old: &Head, new: &Head, now: Time) -> Option<Time> {
    match (&old.stored, &new.stored) {
        // A later change, such as a row of history, must not shorten the windows of a step that ended after its request.
        (Stored::Completed(_, was), Stored::Completed(_, done))
            if (was.forgotten, was.replay_until) == (done.forgotten, done.replay_until) =>
        {
            None
        }
        // Nor must a forget after the replay window, when the sweep may or may not have dropped the list.
        (Stored::Completed(_, was), Stored::Completed(..))
            if now >= was.replay_until && Feature::Functions.is_on(state.globals()) =>
        {
            None
        }
        // Nor must the next use of an expired key, which the sweep may or may not have removed first.
        (Stored::Completed(_, was), Stored::Indeterminate(..)) if now >= was.evidence_until => None,
        (_, Stored::Completed(_, done)) => {
            Some(done.forgotten.map_or(done.replay_until, |at| at.min(done.replay_until)))
        }
        (_, Stored::Cancelled { grant, .. }) => Some(grant.granted.at),
        (_, Stored::Trace { .. }) if old.terms.is_call() => Some(now),
        // A late report has given the key to another request.
        (_, Stored::Indeterminate(other, _)) if other.attempt == 0 && other.granted != old.grant()?.granted => {
            Some(now)
        }
        _ => None,
    }
}

fn limit_windows(state: &mut impl State, step: &RecordRef, end: Time, now: Time) {
    let keeps_cancellation = Feature::WholeCancellation.is_on(state.globals());
    amend(state, step, now, |head| {
        if let Stored::Cancelled { until, .. } = &mut head.stored
            && !keeps_cancellation
        {
            *until = end.min(*until);
        }
        head.edit_completion(|done| {
            (done.replay_until, done.evidence_until) = (done.replay_until.min(end), done.evidence_until.min(end));
        });
    });
}

/// R69: the steps of an open call that may have been released.
fn unlisted_steps(call: &Head) -> impl Iterator<Item = Name> {
    let is_open = call.terms.is_call() && matches!(call.stored, Stored::InProgress(_) | Stored::Indeterminate(..));
    let failed = call.terms.path.failed.iter().map(|one| one.name);
    failed.chain(call.terms.reads().iter().copied()).filter(move |_| is_open)
}

/// R69: a released step that its call no longer wants keeps only its history, for the evidence window.
fn drop_released_attempt(state: &mut impl State, step: &RecordRef, now: Time) {
    let Some(evidence_s) = state.load(step).and_then(|head| Some(head.released_step()?.grant.evidence_s)) else {
        return;
    };
    amend(state, step, now, |head| {
        if let Stored::Trace { until, freed, .. } = &mut head.stored {
            (*until, *freed) = (now.plus_s(evidence_s), None);
        }
    });
}

/// R46 and R55: an unfinished `retry` step or link ends with its request, and needs no verdict.
fn free_read(state: &mut impl State, step: &RecordRef, moment: Moment) {
    let Some(old) = state.load(step) else { return };
    let standing = Standing::of(Some(&old), moment.at, state.globals());
    if let Some((_, grant)) = standing.present().filter(|_| standing.is_open()) {
        let row = Row::new(RowKind::Released, moment, grant.fence(), None, None);
        let freed = history::trace(state, step, &old, row, Some(grant.fence()), moment);
        change(state, step, Some(&old), Some(freed), moment.at);
    }
}

/// Takes a step without effect off its open request's list. R31: if it was the last, nobody has to settle the request.
/// `may_return`: the step can still report a success.
fn remove_step(state: &mut impl State, request: &RecordRef, step: &RecordRef, may_return: bool, moment: Moment) {
    let Some(old) = state.load(request) else { return };
    let (Stored::InProgress(grant) | Stored::Indeterminate(grant, _)) = &old.stored else { return };
    let Some(place) = old.terms.started().iter().position(|one| one.name == Name::of(step)) else { return };
    let mut new = Head { version: moment.position, ..(*old).clone() };
    new.terms.edit(|terms| terms.remove_step(place, Feature::Functions.is_on(state.globals())));
    // R44: a durable function goes on until its caller is told of the failure.
    let is_idle =
        new.terms.steps.iter().any(|steps| !losses::may_have_acted(state, steps, grant)) && !new.terms.is_call();
    if is_idle && matches!(old.stored, Stored::InProgress(_)) {
        new.stored = Stored::InProgress(Arc::new(Grant { begun: None, begun_before: false, ..(**grant).clone() }));
    } else if is_idle {
        let row = Row::new(RowKind::Released, moment, grant.fence(), None, None);
        let idle = std::mem::replace(&mut new, history::trace(state, request, &old, row, Some(grant.fence()), moment));
        if may_return {
            history::keep_attempt(&mut new, &idle);
        }
    }
    change(state, request, Some(&old), Some(new), moment.at);
}

//! The order in which a call's steps first ended, which every later attempt replays (R54).
//!
//! Most steps end with their result, whose record has that moment. So the call stores only the exceptions, and one that
//! never fails stores nothing. People are shown the order in which the steps began, which their records tell.
//!
//! # Rules
//!
//! - R54 A call's steps are ordered by when each first ended, and none changes its place. Later attempts get the
//!   results in that order, so code that runs steps side by side goes the same way again. Example: two quotes race, and
//!   the faster one is booked. A replay must not let the other win.

use semel_core::{
    id::{Position, Tenant, Time},
    planted,
};

use super::path::reach;
use crate::{
    data::{Head, Moment, Name, RecordRef, Row, RowKind, Stored, Terms, VerdictWord},
    rules::{index::change::amend, key::read, replay::fallbacks, state::State},
};

/// The steps that have ended, without the links inside other steps. A waived step stays, because code may still reach it.
pub fn of(state: &impl State, tenant: &Tenant, call: &Terms, now: Time) -> Vec<Name> {
    let Some(progress) = call.progress() else { return Vec::new() };
    let is_asked_for = |step: &Name| call.link(*step).is_none_or(|link| link.inside.is_none());
    let end = |step: Name| {
        let noted = progress.end_of(step).filter(|_| !planted!(OptionalStepMoves));
        Some((noted.or_else(|| read::completion(state, &step.within(tenant), now))?, step))
    };
    let mut ends: Vec<_> = call.all_steps().filter(is_asked_for).filter_map(end).collect();
    // A report that has waited for a lapse has the time of that lapse, but an earlier position (R25).
    ends.sort_by_key(|(end, _)| (end.at, end.position));
    ends.into_iter().map(|(_, step)| step).collect()
}

/// All steps of a request, released ones too, in the order in which they began. It may have ended.
pub fn by_start(state: &impl State, tenant: &Tenant, request: &Terms) -> Vec<Name> {
    let released = reach::freed(request).filter(|_| request.is_call());
    let mut steps: Vec<_> = request.all_steps().chain(released).collect();
    steps.sort_by_cached_key(|step| start(state, tenant, request, *step).unwrap_or(Position(u64::MAX)));
    steps
}

/// Where a step began, as far as its history goes back. A read that ran without a claim began with its record, which
/// precedes the next step's.
///
/// A required step begins anew once it has been freed, because the attempts before that may be those of an earlier
/// request with the same key. An optional step keeps its request from being freed.
fn start(state: &impl State, tenant: &Tenant, request: &Terms, step: Name) -> Option<Position> {
    let record = step.within(tenant);
    let head = state.load(&record)?;
    let rows: Vec<_> = (0..head.rows).filter_map(|slot| state.row(&record, slot)).collect();
    let positions = |is_it: fn(&Row) -> bool| rows.iter().filter(move |row| is_it(row)).map(|row| row.moment.position);
    let granted = head.grant().map(|grant| grant.granted.position);
    let attempts = positions(|row| row.kind == RowKind::Attempt).chain(granted);
    let last = attempts.clone().max()?;
    let ends = positions(|row| {
        let has_expired = row.attempt.as_ref().is_some_and(|past| past.completed.is_some());
        row.kind == RowKind::Released || row.verdict == Some(VerdictWord::NoEffect) || has_expired
    });
    let freed = ends.filter(|at| *at < last && !fallbacks::is_optional(request, step)).max();
    attempts.filter(|at| Some(*at) > freed).min()
}

/// Whether a step is an optional one that the function has not gone past yet.
pub(crate) fn lacks_end(call: &Terms, step: Name) -> bool {
    fallbacks::is_optional(call, step) && call.progress().is_some_and(|progress| progress.end_of(step).is_none())
}

/// Gives a listed step its place.
pub(crate) fn note_end(state: &mut impl State, call: &RecordRef, step: Name, moment: Moment) {
    amend(state, call, moment.at, |head| {
        let Some(progress) = head.terms.progress() else { return };
        let others = progress.ends.iter().filter(|(name, _)| *name != step);
        let ends = others.copied().chain([(step, moment)]).collect();
        head.terms.edit(|terms| terms.function.as_mut().map(|function| function.progress.ends = ends));
    });
}

/// Takes note that the owner of a record has reported a failure, which ends an optional step. It doesn't once a later
/// attempt at the call has begun, because that has been told the order already.
pub(crate) fn note_failure(state: &mut impl State, step: &RecordRef, moment: Moment) {
    let Some(own) = state.load(step) else { return };
    let fence = |head: &Head| head.grant().map(|grant| grant.fence());
    if let Some(call) = own.terms.step_of.map(|call| call.within(&step.tenant))
        && state.load(&call).is_some_and(|head| lacks_end(&head.terms, Name::of(step)) && fence(&head) < fence(&own))
    {
        note_end(state, &call, Name::of(step), moment);
    }
}

/// Places the optional steps of a call from level 7 that did not succeed at once. Nothing tells when the function went
/// past one, so it gets the earliest moment in its history, which is before the steps that follow it.
pub(crate) fn estimated_ends(state: &impl State, tenant: &Tenant, call: &Terms, now: Time) -> Vec<(Name, Moment)> {
    let estimate = |name: Name| {
        let step = name.within(tenant);
        let head = read::head(state, &step, now)?;
        if head.rows == 0 && matches!(&head.stored, Stored::Completed(_, done) if done.lapsed_at.is_none()) {
            return None;
        }
        let rows = (0..head.rows).filter_map(|slot| Some(state.row(&step, slot)?.moment));
        Some((name, rows.chain([head.grant()?.granted]).min_by_key(|moment| moment.position)?))
    };
    call.started().iter().filter(|step| step.is_optional).filter_map(|step| estimate(step.name)).collect()
}

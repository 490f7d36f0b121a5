//! Applies an operator's `stop` of a call, and `continue` of a call or an unqueued request (R50).
//!
//! # Rules
//!
//! - R50 A call that an operator has stopped starts no step and records no result, until an operator continues it. Only
//!   an operator can let the code skip a step that an earlier attempt began (R45), because the store can't tell a
//!   removed step from a renamed one. A decision that names a version never overrules a later decision.

use semel_core::{id::Position, refusal::Refusal};

use super::{calls, held, path, steps, waits};
use crate::{
    data::{Answer, AuditKind, Feature, Head, Moment, Resolve, Role, Row, RowKind, Standing, Steering, Terms},
    rules::{
        admin::tenant::open_tenant,
        answers::{not_found, wrong_state},
        index::{change::load_for_update, history::add_row},
        key::reconcile,
        obstacle,
        restore::{lost_items, other_names},
        state::State,
    },
};

/// Applies the decision.
pub(crate) fn apply(
    state: &mut impl State,
    command: &Resolve,
    steering: Steering,
    moment: Moment,
) -> Result<Answer, Refusal> {
    let (record, now) = (&command.record, moment.at);
    open_tenant(state, &record.tenant)?;
    if let Some(first) = reconcile::known_request(state, command, now) {
        return Ok(Answer::Changed(first));
    }
    let old = load_for_update(state, record, now).ok_or_else(not_found)?;
    let standing = Standing::of(Some(&old), now, state.globals());
    let (_, grant) = standing.present().ok_or_else(not_found)?;
    check_version(state, &old, command.version, steering)?;
    match old.terms.role() {
        Role::Call(_) => {}
        _ if !matches!(standing, Standing::Indeterminate { .. }) => return Err(wrong_state(standing.word())),
        Role::Request(_) if matches!(steering, Steering::Skip | Steering::Continue) => {}
        Role::Request(_) | Role::Step | Role::Key => {
            return Err(Refusal::invalid(
                "only a call of a durable function can be stopped, and only a request with steps can be continued; \
                 for a step, name its request",
            ));
        }
    }
    if !matches!(steering, Steering::Skip | Steering::Stop) && !path::skipped_effects(&old.terms).is_empty() {
        return Err(obstacle::skips_effects());
    }
    if steering == Steering::Continue && lost_items::awaits_decision(state, &old) {
        return Err(lost_items::undecided());
    }
    let mut new = Head { version: moment.position, ..(*old).clone() };
    new.terms.edit(|terms| match (steering, &mut terms.function) {
        (Steering::Stop, Some(function)) => function.is_stopped = true,
        _ => go_on(terms, moment),
    });
    if let Some(decision) = steering.unknown_items() {
        new.terms.edit(|terms| terms.function.iter_mut().for_each(|call| lost_items::decide(state, call, decision)));
    }
    if steering != Steering::Stop && Feature::SafeRestores.is_on(state.globals()) {
        new.terms.edit(|terms| terms.function.iter_mut().for_each(|call| call.progress.continued = moment.position));
    }
    if steering != Steering::Stop && held::awaits_optional_steps(state, record, &old, now) {
        new.terms.edit(|terms| terms.function.iter_mut().for_each(|call| call.progress.superseded.clear()));
    }
    // R29: the operator confirms that the settled steps ran under this name.
    if steering != Steering::Stop
        && other_names::may_have_run_elsewhere(state, record, &old, true, now)
        && steps::has_finished_one(state, &record.tenant, &old.terms, now)
    {
        new.cleared = moment.position;
    }
    let row = Row::new(RowKind::Resolved, moment, grant.fence(), Some(&command.by.actor), Some(&command.evidence));
    add_row(state, record, &mut new, row);
    let answer = reconcile::store_decision(state, command, &old, new, Some(AuditKind::Resolved), moment);
    if steering != Steering::Stop {
        held::dismiss(state, &record.tenant, &old.terms, now);
        waits::end_pauses(state, record, now);
    }
    waits::end_quiet(state, record, now);
    Ok(answer)
}

/// `seen` is 0 if the decision names no version. Every step changes that of a running call, so nobody could stop a busy
/// one at an exact version. A stop starts nothing and can be taken back, so only a later decision makes it stale.
fn check_version(state: &impl State, call: &Head, seen: Position, steering: Steering) -> Result<(), Refusal> {
    let decided = call.resolves.last().map_or(Position(0), |decision| decision.version);
    let is_timely_stop = steering == Steering::Stop && (decided..=call.version).contains(&seen);
    if seen == Position(0) || is_timely_stop || !Feature::SteeredVersions.is_on(state.globals()) {
        return Ok(());
    }
    reconcile::same_version(call, seen)
}

fn go_on(request: &mut Terms, moment: Moment) {
    let mut skipped = path::skipped(request);
    request.path.diverged.clear();
    request.function.iter_mut().for_each(|function| calls::go_on(function, moment));
    request.path.unreached.retain(|name| !skipped.contains(name));
    request.path.failed.retain(|one| !skipped.contains(&one.name));
    skipped.retain(|name| request.has_step(*name));
    request.path.waived.extend(skipped);
}

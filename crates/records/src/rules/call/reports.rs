//! Applies an owner's command by the rules of its key, and then notes what it means for the record's call.

use semel_core::refusal::Refusal;

use super::{attempts, held, items, order, path::reach, waits};
use crate::{
    data::{
        Answer, CallEnding, Delay, Delayed, Moment, Name, OwnerAction, OwnerCommand, OwnerOption, RecordRef, Terms,
        WAIT_MS_MAX, WHILE_OPEN,
    },
    rules::{
        admin::tenant::open_tenant,
        index::change::{amend, amend_progress},
        key::{
            details,
            owner::{is_failure, run},
            repeat,
        },
        replay::request_path,
        state::State,
    },
};

/// Applies an owner's command.
pub(crate) fn apply(
    state: &mut impl State,
    command: &OwnerCommand,
    option: Option<&OwnerOption>,
    moment: Moment,
) -> Result<Answer, Refusal> {
    open_tenant(state, &command.record.tenant)?;
    let (record, now) = (&command.record, moment.at);
    let details = if let Some(OwnerOption::Details(details)) = option { Some(details) } else { None };
    if let (OwnerAction::Renew(_), Some(added)) = (&command.action, details) {
        let answer = run(state, command, option, &mut None, moment)?;
        details::set_labels(state, record, added.labels.as_ref(), &added.search, now);
        waits::note_labels(state, record, &added.wakes, now);
        return Ok(answer);
    }
    if !is_failure(&command.action) {
        return details::with_outcome(state, record, details, now, |state, details| {
            run(state, command, option, details, moment)
        });
    }
    // A release may free a step, which then no longer names its call.
    let call = state.load(record).and_then(|head| Some(head.terms.step_of?.within(&record.tenant)));
    let answer = run(state, command, option, &mut None, moment);
    request_path::note_error(state, record, command.fence, now);
    if answer.is_err() {
        attempts::note_late_end(state, record, command.fence, now);
        return answer;
    }
    order::note_failure(state, record, moment);
    attempts::note_end(state, record, option.and_then(OwnerOption::call_ending), now);
    // A repeated report must not start its delay anew.
    if state.load(record).is_some_and(|head| head.version == moment.position) {
        match (option, call) {
            (Some(OwnerOption::Delayed(delay, _)), Some(call)) => note_delay(state, &call, record, *delay, moment),
            (Some(OwnerOption::Delayed(delay, _)), None) if waits::is_binding(state, *delay) => {
                note_delay(state, record, record, *delay, moment)
            }
            (Some(OwnerOption::NeedsPerson), Some(call)) => held::note_question(state, &call, record, now),
            (Some(OwnerOption::NeedsPerson), None) => items::note_question(state, record, now),
            (Some(OwnerOption::Delayed(Delay { is_wait: true, .. }, _)), None) => items::note_wait(state, record, now),
            (Some(OwnerOption::CallEnded(CallEnding::Wait, data)), _) => {
                waits::note_wait(state, record, data.as_ref(), now)
            }
            _ => {}
        }
    }
    answer
}

/// Takes note that a step of this call has just ended its attempt with a delay. For a read without a record, the call
/// reports the pause, and stands for the step.
fn note_delay(state: &mut impl State, call: &RecordRef, step: &RecordRef, delay: Delay, moment: Moment) {
    let (name, now) = (Name::of(step), moment.at);
    let Some(head) = state.load(call).filter(|head| step == call || reach::is_known(&head.terms, name)) else { return };
    let Some(mut progress) = head.terms.progress().cloned() else { return };
    progress.count_results(attempts::results(state, &call.tenant, &head.terms, now));
    let (waits, mut until) = (&mut progress.waits, now.plus_ms(delay.ms.into()));
    if delay.is_wait && waits_for_inner_call(&head.terms, name) {
        until = WHILE_OPEN;
    } else if delay.is_wait {
        let limit = waits.since.get_or_insert(now).plus_ms(WAIT_MS_MAX.into());
        (until, waits.is_overdue) = (until.min(limit), now >= limit);
    }
    waits.delayed.retain(|one| one.step != name);
    waits.delayed.push(Delayed { step: name, reported: moment.position, until, is_wait: delay.is_wait });
    progress.needs_later |= delay.is_wait;
    // R81: a freed key would forget the pause.
    let is_optional = head.terms.started().iter().any(|one| one.is_optional && one.name == name);
    progress.is_promised |= !is_optional && waits::is_binding(state, delay);
    let runs_again = state.load(step).and_then(|head| repeat::next_attempt(state, step, &head, now)?.ok()).is_some();
    if delay.is_wait && runs_again && !progress.waits.is_overdue {
        amend(state, step, now, |head| head.terms.edit(|terms| terms.waits_until = Some(until)));
    }
    amend_progress(state, call, now, |stored| *stored = progress);
}

/// Whether a step is a link that the store can follow, or is around such a link that waits.
fn waits_for_inner_call(call: &Terms, step: Name) -> bool {
    let is_waiting = |link: Name| call.progress().is_some_and(|it| it.waits.waiting().any(|one| one.step == link));
    let mut followed = call.links().iter().filter(|(_, link)| link.call.is_some());
    followed.any(|(name, link)| *name == step || (link.inside == Some(step) && is_waiting(*name)))
}

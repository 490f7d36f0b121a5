//! Lets a step's check settle an attempt whose outcome is unknown (R60).
//!
//! The check runs under a grant of the step. Unless that may send the request again, it counts as no attempt that may
//! have acted, so asking doesn't put off the time from which a "no" counts. That time is in `in_flight`.
//!
//! # Rules
//!
//! - R60 A *check* is a step's function that asks the provider what became of an attempt. If an attempt may have acted,
//!   the step is granted again so that its check can run. It may send its request again only as R15 allows. A result
//!   that the check finds counts at once. A refusal or "not found" counts only if the check began at least
//!   `settles_after` later than the last attempt that may have acted, because the provider may not show a request
//!   earlier. While the resend window is open, "not found" never counts: the step is sent again, which is safe either
//!   way. If an earlier attempt later reports a success that the check has denied, the call stops for a person.

use std::sync::Arc;

use semel_core::{
    id::{Fence, Time},
    refusal::{Code, Refusal},
};

use super::{calls, steps, waits};
use crate::{
    data::{
        AuditKind, Check, Ending, Grant, Head, Indeterminate, Moment, Name, OwnerAction, OwnerCommand, ReasonTag,
        RecordRef, Request, Row, RowKind, Standing, Stored, Turn, VerdictWord,
    },
    rules::{
        admin::{audit, policy::effective},
        index::{change::amend_progress, history::add_row},
        key::{
            in_flight::{last_sent, settles_in_ms},
            repeat,
            sender::Sender,
        },
        state::State,
    },
};

/// The check of a new attempt. `before` is the head that it takes over, if that may have acted.
pub(crate) fn of_attempt(state: &impl State, claim: &Request<'_>, before: Option<&Head>, now: Time) -> Option<Check> {
    let declared = steps::settles_after_ms(state, claim);
    let stored = before.and_then(|head| head.terms.check).map(|check| check.settles_after_ms);
    let turn = before.filter(|_| declared.is_some()).map_or(Turn::Run, |head| turn_after(state, claim, head, now));
    Some(Check { settles_after_ms: declared.max(stored)?, turn })
}

fn turn_after(state: &impl State, claim: &Request<'_>, head: &Head, now: Time) -> Turn {
    let step = &claim.claim.record;
    let sender = Sender::of_claim(state, claim, &effective(state, step)).ok();
    let is_in_window =
        sender.and_then(|sender| repeat::decide(state, &sender, head, now).resend_until).map(|until| now < until);
    match (steps::awaits_first_run(state, step, head, now), is_in_window) {
        (true, None | Some(true)) => Turn::Run,
        (false, Some(true)) => Turn::AskOrSend,
        (false, None) | (_, Some(false)) => Turn::Ask,
    }
}

/// The last time at which the attempt of a step with a check may have acted. A look-up also lags behind a request that
/// was no longer in flight when its owner gave up.
pub(crate) fn last_acted(state: &impl State, head: &Head, now: Time) -> Option<Time> {
    let may_have_acted = head.terms.turn() != Turn::Ask && head.terms.recovery?.ending != Ending::Released;
    let ended_at = || Standing::of(Some(head), now, state.globals()).since().filter(|_| may_have_acted);
    last_sent(state, head, now).or_else(ended_at)
}

/// Notes in its call that a step with a check has been granted.
pub(crate) fn enlist(state: &mut impl State, step: &RecordRef, head: &Head, now: Time) {
    if let Some(call) = head.terms.check.and(head.terms.step_of) {
        amend_progress(state, &call.within(&step.tenant), now, |progress| progress.needs_later = true);
    }
}

/// What a check has found.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Finding {
    Result,
    Refusal,
    NoEffect,
}

impl Finding {
    /// What a command of the step's owner states. Under a grant that may not send, every outcome is the check's.
    ///
    /// # Errors
    /// The finding doesn't count yet.
    pub(crate) fn of(
        state: &impl State,
        head: &Head,
        action: &OwnerAction,
        is_checked: bool,
        is_refusal: bool,
    ) -> Result<Option<Self>, Refusal> {
        let turn = head.terms.turn();
        let finding = match action {
            _ if turn == Turn::Run => return Ok(None),
            OwnerAction::Complete(_) if (is_checked || turn == Turn::Ask) && is_refusal => Self::Refusal,
            OwnerAction::Complete(_) if is_checked || turn == Turn::Ask => return Ok(Some(Self::Result)),
            OwnerAction::Release(_) if is_checked => Self::NoEffect,
            _ => return Ok(None),
        };
        let detail = match finding {
            _ if settles_in_ms(state, head) > 0 => "this check began before settles_after_ms was over; ask again later",
            _ if head.terms.waiting.is_some() => "an earlier attempt has reported a success; release this one",
            Self::NoEffect if turn == Turn::AskOrSend => "the resend window is open; send the request again",
            _ => return Ok(Some(finding)),
        };
        Err(Refusal::new(Code::WrongState, detail))
    }

    /// Shows the verdict in the history of the step's new `head`, and in the audit log. The call remembers a "no".
    pub(crate) fn record(self, state: &mut impl State, command: &OwnerCommand, head: &mut Head, moment: Moment) {
        let (step, actor) = (&command.record, Some(&command.actor));
        let detail = if let OwnerAction::Release(evidence) = &command.action { evidence.as_ref() } else { None };
        let verdict = Some(if self == Self::NoEffect { VerdictWord::NoEffect } else { VerdictWord::Completed });
        let row = Row { verdict, fence: None, ..Row::new(RowKind::Resolved, moment, command.fence, actor, detail) };
        add_row(state, step, head, row);
        let note = audit::Note { kind: AuditKind::Resolved, record: Some(step.record), actor, detail };
        audit::append(state, Some(&step.tenant), moment.position, moment.at, note);
        if let Some(call) = head.terms.step_of.filter(|_| self != Self::Result) {
            amend_progress(state, &call.within(&step.tenant), moment.at, |progress| {
                progress.denied.retain(|(other, _)| *other != Name::of(step));
                progress.denied.push((Name::of(step), command.fence));
            });
        }
    }
}

/// A step that is known to have had no effect, and whose next attempt runs it. It still takes a late success.
pub(crate) fn never_ran(head: &Head, grant: &Arc<Grant>, Moment { position, at }: Moment) -> Head {
    let stored = Stored::Indeterminate(grant.clone(), Indeterminate::new(at, ReasonTag::Owner).into());
    let mut new = Head { cleared: position, ..head.moved_to(position, stored) };
    new.terms.edit(|terms| {
        terms.recovery.iter_mut().for_each(|recovery| recovery.start_anew(at));
        terms.check.iter_mut().for_each(|check| check.turn = Turn::Run);
        (terms.waits_until, terms.needs_person) = (None, false);
    });
    new
}

/// Takes note that the success of a step's attempt was not recorded. If a later check has denied it, the call stops.
pub(crate) fn note_lost_success(state: &mut impl State, step: &RecordRef, fence: Fence, now: Time) {
    let Some(call) = state.load(step).and_then(|head| head.terms.step_of) else { return };
    let denies = |(name, check): &(Name, Fence)| *name == Name::of(step) && fence < *check;
    let call = call.within(&step.tenant);
    if state.load(&call).is_some_and(|head| head.terms.progress().is_some_and(|it| it.denied.iter().any(denies))) {
        calls::edit(state, &call, now, |function| {
            function.progress.denied.retain(|one| !denies(one));
            (function.is_stopped, function.progress.is_contradicted) = (true, true);
        });
        waits::end_quiet(state, &call, now);
    }
}

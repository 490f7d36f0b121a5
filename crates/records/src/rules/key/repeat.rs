//! Decides whether a request may be sent again after a failed attempt (R15 to R21, and R26).
//!
//! A failed attempt leaves its record indeterminate under every method, so that resolvers and operators see it. The
//! method only decides whether the next claim may take that record over. A record that declares no method follows its
//! `on_lapse` rule instead, which only the claims of nodes up to 0.6.0 let be `retake`.
//!
//! Claims, resolvers and every view of a record ask `decide`.
//!
//! # Rules
//!
//! - R15 A further attempt takes the record over: it keeps the request and the checkpoint, and gets a larger fence. The
//!   record's method says when that is safe. Under `resend`, the provider ignores a repeat only while it remembers the
//!   key, so the whole attempt must fit into `resend_for`, counted from the first attempt. Under `retry`, the effect
//!   may be repeated, but two handlers must not run at once, so the attempt waits until the last handler has ended or
//!   has had `effect_ms_max` to do so. It doesn't wait for the requests that this handler sent. Under `hold` there is
//!   no further attempt, except of a step that has never acted (R34) or that has a check (R60).
//! - R17 A failed attempt is repeated only by the method that it declared itself, and not by another service, because a
//!   repeat is safe only if both attempts keep the same promise. Example: an attempt under `hold` may have sent no
//!   downstream key, so a retry under `resend` would charge again, and is refused. Likewise, a missing receipt proves
//!   something only about an attempt that declared `receipt`.
//! - R20 Failed attempts are spaced by a delay that doubles, and after `attempts_max` of them the record is held for a
//!   person. So a request that always fails doesn't load its provider for ever. The steps of a call are paced by that
//!   call instead (R49).
//! - R26 A request is sent again only if all settings that apply allow it: those stored in the record, those of the new
//!   claim, and today's policies of the record's operation and of the claim's. Example: an operator learns that the
//!   provider remembers keys for an hour and not for a day, and lowers the policy's `resend_for_s`. That also stops the
//!   resends of open records that took their window from the policy.

use semel_core::{
    id::{Tenant, Time},
    planted, services,
};

use super::{in_flight::last_sent, read, sender::Sender};
use crate::{
    data::{Ending, Feature, Head, Held, Name, OnFailure, ReasonTag, RecordRef, Recovery, Standing, Steps},
    rules::{
        admin::policy::effective_recovery,
        call::hooks,
        restore::{
            other_names,
            quarantine::{of_lost_owners, restored_at},
        },
        state::State,
    },
};

/// What a sender may do once the record's attempt has failed.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Repeat {
    /// From when it may take the record over, which may be in the past.
    pub runs_at: Result<Time, Held>,
    /// Under `resend`: until when the request may be sent. A resolver may do so also after `attempts_max`.
    pub resend_until: Option<Time>,
}

impl From<Held> for Repeat {
    fn from(held: Held) -> Self {
        Self { runs_at: Err(held), resend_until: None }
    }
}

/// Decides by the strictest of the sender's settings, the record's and today's policies.
pub(crate) fn decide(state: &impl State, sender: &Sender<'_>, head: &Head, now: Time) -> Repeat {
    let standing = Standing::of(Some(head), now, state.globals());
    let Some((_, grant)) = standing.present() else { return Held::Hold.into() };
    let (mut terms, tenant) = (head.terms.clone(), &sender.record.tenant);
    if !terms.is_supported_by(sender.supports) {
        return Held::Unsupported.into();
    }
    // R37: a pending cancellation holds the record, unless a step turns out to have acted.
    if terms.is_barred && (terms.is_inferred || !hooks::has_finished_step(state, tenant, &terms, now)) {
        return Held::Hold.into();
    }
    // R64 and R80.
    if hooks::is_superseded(state, sender.record, &terms) || (terms.needs_person && !terms.is_call()) {
        return Held::Hold.into();
    }
    let (since, tag) = match standing {
        Standing::Indeterminate { since, tag, .. } => (since, tag),
        _ => (grant.deadline, ReasonTag::LeaseLapsed),
    };
    if hooks::is_held_in_vain(state, sender.record, head, now) {
        return Repeat { runs_at: Ok(since), resend_until: None };
    }
    if matches!(standing, Standing::InProgress { .. }) && terms.recovery.is_none() && sender.may_retake {
        // Its attempts allow any repeat, so only the sender's own method can forbid one.
        let declared = sender.declared.filter(|_| Feature::StrictRepeats.is_on(state.globals()));
        let Some(declared) = declared else { return Repeat { runs_at: Ok(since), resend_until: None } };
        let recovery = declared.first_attempt(grant.granted.at);
        terms.edit(|terms| (terms.recovery, terms.has_own_window) = (Some(recovery), true));
    }

    // R17. A repeat is safe only if both attempts keep the same promise, such as sending the downstream key.
    let method = sender.declared.map_or(OnFailure::Hold, |declared| declared.on_failure);
    let has_steps = sender.declared.is_some_and(|declared| declared.has_steps);
    let recorded = terms.recovery.map_or(OnFailure::Hold, |recovery| recovery.on_failure);
    let drops_function = terms.is_call() && sender.runner.is_none();
    if ((method, has_steps, sender.has_items) != (recorded, terms.has_steps(), terms.items().is_some())
        || drops_function)
        && !planted!(MethodLoosened)
    {
        return Held::MethodChanged.into();
    }
    let has_check = sender.has_check && hooks::is_step_of_call(state, sender.record, &terms, now);
    let may_repeat =
        |_: &_| method != OnFailure::Hold || has_check || hooks::awaits_first_run(state, sender.record, head, now);
    let Some((declared, recovery)) = sender.declared.zip(terms.recovery).filter(may_repeat) else {
        return Held::Hold.into();
    };
    if services::differ(sender.service, terms.service.as_deref()) {
        return Held::OtherService.into();
    }
    // R29. The provider and the receipts table know a request only by its downstream key.
    if (method != OnFailure::Retry || has_steps)
        && other_names::may_have_run_elsewhere(state, sender.record, head, sender.has_other_names, now)
        && !other_names::has_run_here(state, sender.record, head, now)
    {
        return Held::OtherName.into();
    }
    let ready = terms.steps.as_ref().map_or(Ok(since), |steps| ready_at(state, tenant, steps, now)).map_err(Held::Step);
    if terms.is_call() {
        let runs_at = hooks::call_runs_at(state, sender.record, head, sender.runner, ready, since, now);
        return Repeat { runs_at, resend_until: None };
    }
    let steps_ready_at = match ready {
        Ok(at) => at,
        Err(held) => return held.into(),
    };
    // R49. A durable function paces its steps and limits their time, so an outage uses up no attempts.
    let is_paced = (hooks::is_step_of_call(state, sender.record, &terms, now) || terms.item().is_some())
        && !planted!(OutageUsesAttempts);
    let backoff_ms = if is_paced { Some(0) } else { sender.backoff_ms(state, &recovery) };
    // R15. The whole attempt must fit into the time for which the provider remembers the key.
    let arrives_until =
        sender.arrives_until(state, &terms).filter(|_| !hooks::is_unsent(state, sender.record, head, now));
    let resend_until = arrives_until.map(|until| Time(until.0.saturating_sub(declared.lease_ms.into())));
    let must_not_overlap = method == OnFailure::Retry && !has_steps && !is_paced;
    let running = must_not_overlap.then(|| may_run_until(state, head, tag, recovery.ending, now));
    let safe_at = running.flatten().map_or(since.max(steps_ready_at), |at| at.plus_ms(sender.effect_ms(state)));
    let runs_at = match backoff_ms.map(|ms| safe_at.max(grant.granted.at.plus_ms(ms))) {
        None => Err(Held::AttemptsMax),
        Some(at) if !has_check && resend_until.is_some_and(|until| at.max(now) >= until) => Err(Held::ResendWindow),
        Some(at) => Ok(at),
    };
    Repeat { runs_at, resend_until }
}

/// R56, R57 and R61: when a worker may take a call that would otherwise be due `at`.
/// From when a claim like the last one may take a record over. None unless it is indeterminate.
pub(crate) fn next_attempt(
    state: &impl State,
    record: &RecordRef,
    head: &Head,
    now: Time,
) -> Option<Result<Time, Held>> {
    let Standing::Indeterminate { grant, .. } = Standing::of(Some(head), now, state.globals()) else { return None };
    Some(
        Sender::like(record, grant, &head.terms)
            .map_or(Err(Held::Hold), |sender| decide(state, &sender, head, now).runs_at),
    )
}

/// The time from which `effect_ms_max` counts for a handler that may still be running. None: it has ended.
fn may_run_until(state: &impl State, head: &Head, tag: ReasonTag, ending: Ending, now: Time) -> Option<Time> {
    if tag != ReasonTag::Restored && restored_at(state.globals(), of_lost_owners(state, head), head).is_none() {
        return last_sent(state, head, now).filter(|_| ending == Ending::Unknown && !planted!(RetryOverlaps));
    }
    // R21. The lost cluster may have started an attempt of which the backup knows nothing.
    last_sent(state, head, now).filter(|_| !planted!(LostOwnersIgnored))
}

/// What will happen to an open record that declared a method.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Outlook {
    /// The method.
    pub on_failure: OnFailure,
    /// From when the next claim runs, which may be in the past. None while an owner holds the record, and if it has to
    /// be resolved.
    pub runs_at: Option<Time>,
    /// Under `resend`: the time from which the request must not be sent again.
    pub resend_until: Option<Time>,
}

/// The outlook for a resolver, and for a claim with the same settings as the last one.
pub fn outlook(state: &impl State, record: &RecordRef, head: &Head, now: Time) -> Option<Outlook> {
    let (recovery, outlook) = outlook_for_same_method(state, record, head, now)?;
    // Changing the policy stops the retries that inherited their method, so it stops a resolver's resends too.
    let inherited = || effective_recovery(state, &record.tenant, Some(record.operation)).on_failure;
    let is_withdrawn = recovery.from_policy && inherited() != Some(recovery.on_failure);
    let is_stuck = hooks::stuck(state, &record.tenant, &head.terms, now).is_some();
    Some(if is_withdrawn || is_stuck { Outlook { runs_at: None, resend_until: None, ..outlook } } else { outlook })
}

fn outlook_for_same_method(
    state: &impl State,
    record: &RecordRef,
    head: &Head,
    now: Time,
) -> Option<(Recovery, Outlook)> {
    let (grant, terms) = (head.grant()?, &head.terms);
    let (recovery, repeat) = (terms.recovery?, decide(state, &Sender::like(record, grant, terms)?, head, now));
    let has_failed = matches!(Standing::of(Some(head), now, state.globals()), Standing::Indeterminate { .. });
    let runs_at = repeat.runs_at.ok().filter(|_| has_failed);
    let resend_until = repeat.resend_until.filter(|_| recovery.first_at > Time(0));
    Some((recovery, Outlook { on_failure: recovery.on_failure, runs_at, resend_until }))
}

/// The next time after `now` at which a record reads differently, or answers a claim differently, without a command.
pub fn next_change(state: &impl State, record: &RecordRef, head: Option<&Head>, now: Time) -> Option<Time> {
    let outlook = head.and_then(|head| outlook_for_same_method(state, record, head, now));
    let times = outlook.into_iter().flat_map(|(_, outlook)| [outlook.runs_at, outlook.resend_until]).flatten();
    times.filter(|time| *time > now).chain(Standing::of(head, now, state.globals()).next_change(now)).min()
}

/// R33: from when no required step is running or waiting for its next attempt.
///
/// # Errors
/// The first required step that is held.
fn ready_at(state: &impl State, tenant: &Tenant, steps: &Steps, now: Time) -> Result<Time, Name> {
    let mut ready_at = Time(0);
    for step in steps.required(tenant).filter(|_| !planted!(HeldStepIgnored)) {
        let head = read::head(state, &step, now);
        let at = match Standing::of(head.as_deref(), now, state.globals()) {
            Standing::InProgress { grant, lapsed: false, .. } => grant.deadline,
            Standing::Indeterminate { head, .. } => {
                let runs_at = outlook(state, &step, head, now).and_then(|outlook| outlook.runs_at);
                runs_at.ok_or(Name::of(&step))?
            }
            _ => continue,
        };
        ready_at = ready_at.max(at);
    }
    Ok(ready_at)
}

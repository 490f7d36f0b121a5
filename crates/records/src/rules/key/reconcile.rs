//! Investigations and verdicts, by a person or an automatic resolver. Neither blocks an owner.
//!
//! # Rules
//!
//! - R6 A record whose outcome is unknown never becomes free just because time passes, since its effect may have
//!   happened. It can be claimed again only after the verdict `no_effect`, after its owner's release, or by the method
//!   that it declared (R15). Example: a handler charges a card and crashes. Under `hold`, every retry is told
//!   `indeterminate` until a person has looked at the provider.
//! - R18 A resolver settles only the records of the services that it names. It asks its own provider or database, which
//!   has never heard of another service's request, and would wrongly report "no effect".

use std::sync::Arc;

use semel_core::{
    id::{Position, Time},
    planted,
    refusal::{Code, Refusal},
    services,
};

use super::{cancel, completion::Completion, details, in_flight::owner_may_act_ms, read, repeat};
use crate::{
    data::{
        Answer, AuditKind, Basis, Changed, Feature, Grant, Head, Indeterminate, Investigate, Investigation,
        KeyedDigest, Moment, OnFailure, OutcomeDetails, ReasonTag, RecordRef, Resolve, Resolved, ResolverOptions, Role,
        Row, RowKind, Standing, StateWord, Stored, Terms, Verdict, VerdictWord,
    },
    rules::{
        admin::{
            audit,
            policy::{self, effective},
            tenant::open_tenant,
        },
        answers::{absent, changed, not_found, wrong_state},
        call::hooks,
        index::{
            change::{change, load_for_update},
            history::{self, add_row, merge_row},
        },
        restore::other_names,
        state::State,
    },
};

/// A record that a reconciler may settle: indeterminate (stored so, or derived from its times) or abandoned.
struct Found {
    stored: Arc<Head>,
    grant: Arc<Grant>,
    indeterminate: Indeterminate,
    is_abandoned: bool,
}

impl Found {
    /// R40: whether the verdict `no_effect` can turn out wrong. It can't if it has fenced off every attempt in the
    /// receipts table, or if the only owner has said that its attempt is over.
    fn may_still_succeed(&self, options: &ResolverOptions) -> bool {
        let terms = &self.stored.terms;
        let is_over =
            self.grant.attempt == 0 || (self.indeterminate.tag == ReasonTag::Owner && terms.earlier_fences.is_empty());
        !is_over && options.basis.is_none() && !terms.has_steps() && !planted!(SuccessAfterVerdictDropped)
    }

    /// The head at a new version, still unsettled. An abandoned record stays in progress.
    fn unsettled(&self, at: Position, indeterminate: Indeterminate) -> Head {
        let grant = self.grant.clone();
        let stored = if self.is_abandoned {
            Stored::InProgress(grant)
        } else {
            Stored::Indeterminate(grant, Box::new(indeterminate))
        };
        self.stored.moved_to(at, stored)
    }
}

fn unsettled(state: &impl State, stored: Arc<Head>, by: &KeyedDigest, now: Time) -> Result<Found, Refusal> {
    let standing = Standing::of(Some(&stored), now, state.globals());
    let is_abandoned = standing.is_abandoned(state.globals());
    let (grant, indeterminate) = match standing {
        Standing::Absent { .. } => return Err(not_found()),
        Standing::Indeterminate { grant, since, tag, stored, .. } => {
            (grant.clone(), stored.cloned().unwrap_or(Indeterminate::new(since, tag)))
        }
        Standing::InProgress { grant, .. } if is_abandoned => {
            (grant.clone(), Indeterminate::new(grant.deadline, ReasonTag::LeaseLapsed))
        }
        other => return Err(wrong_state(other.word())),
    };
    let holds = |other: &Investigation| now < other.deadline && other.by.digest != *by;
    if indeterminate.investigation.as_ref().is_some_and(holds) && !planted!(InvestigationIgnored) {
        let detail = "another actor is investigating the record; retry after that investigation ends";
        return Err(Refusal::new(Code::WrongState, detail));
    }
    Ok(Found { stored, grant, indeterminate, is_abandoned })
}

pub(crate) fn same_version(found: &Head, wanted: Position) -> Result<(), Refusal> {
    if found.version == wanted || planted!(ResolveWithoutVersion) {
        return Ok(());
    }
    let detail = format!("the record is now at version {}; read it again before deciding", found.version);
    Err(Refusal::new(Code::VersionChanged, detail))
}

/// Applies an investigation.
pub(crate) fn investigate(
    state: &mut impl State,
    command: &Investigate,
    options: &ResolverOptions,
    moment: Moment,
) -> Result<Answer, Refusal> {
    let Moment { position: at, at: now } = moment;
    open_tenant(state, &command.record.tenant)?;
    let stored = load_for_update(state, &command.record, now).ok_or_else(not_found)?;
    let mut found = unsettled(state, stored, &command.by.digest, now)?;
    check_service(options, &found.stored.terms)?;
    if let Some(version) = command.version {
        same_version(&found.stored, version)?;
    }
    let lease_ms = policy::lease_ms(state, &effective(state, &command.record), command.lease_ms);
    let running = found.indeterminate.investigation.as_ref().map_or(now, |own| own.deadline);
    let deadline = running.max(now.plus_ms(u64::from(lease_ms)));
    let row = Row::new(RowKind::Investigated, moment, found.grant.fence(), Some(&command.by.actor), None);
    found.indeterminate.investigation = Some(Investigation { by: command.by.clone(), deadline });
    let mut head = found.unsettled(at, found.indeterminate.clone());
    let resend_until = || repeat::outlook(state, &command.record, &found.stored, now)?.resend_until;
    if options.resend && resend_until().is_some_and(|until| now < until) {
        head.terms.edit_recovery(|recovery| recovery.sent_until = recovery.sent_until.max(Some(deadline)));
    }
    add_question(state, &command.record, &mut head, row, options);
    match change(state, &command.record, Some(&found.stored), Some(head), now) {
        Some(head) => Ok(Answer::Investigated(head)),
        None => Err(not_found()),
    }
}

/// Adds a row that settles nothing, and returns whether it repeats an earlier one. An automatic resolver's rows carry
/// no fence and are merged, so that they neither push the cause out of the history nor replace a person's notes.
fn add_question(state: &mut impl State, record: &RecordRef, head: &mut Head, row: Row, by: &ResolverOptions) -> bool {
    if by.is_automatic() {
        return merge_row(state, record, head, Row { fence: None, ..row });
    }
    add_row(state, record, head, row);
    false
}

/// Applies a verdict.
pub(crate) fn resolve(
    state: &mut impl State,
    command: &Resolve,
    options: &ResolverOptions,
    details: Option<&OutcomeDetails>,
    moment: Moment,
) -> Result<Answer, Refusal> {
    open_tenant(state, &command.record.tenant)?;
    if let Some(first) = known_request(state, command, moment.at) {
        return Ok(Answer::Changed(first));
    }
    details::with_outcome(state, &command.record, details, moment.at, |state, _| {
        store_verdict(state, command, options, details, moment)
    })
}

fn store_verdict(
    state: &mut impl State,
    command: &Resolve,
    options: &ResolverOptions,
    details: Option<&OutcomeDetails>,
    moment: Moment,
) -> Result<Answer, Refusal> {
    let Moment { position: at, at: now } = moment;
    let stored = load_for_update(state, &command.record, now).ok_or_else(not_found)?;
    let is_refusal = details.is_some_and(|it| it.is_refusal);
    let has_receipt = details.is_some_and(|it| it.receipt.is_some());
    let is_declined_by_hand = is_refusal && !has_receipt && !options.is_automatic();
    let may_reopen = matches!(command.verdict, Verdict::Completed(_)) && !options.is_automatic();
    let reopened =
        hooks::reopened_step(state, &command.record.tenant, &stored, now).filter(|_| may_reopen).map(Arc::new);
    let is_released = reopened.is_some();
    let found = unsettled(state, reopened.unwrap_or_else(|| stored.clone()), &command.by.digest, now)?;
    let (by, terms) = (&command.by, &found.stored.terms);
    check_service(options, terms)?;
    same_version(&found.stored, command.version)?;
    let word = match &command.verdict {
        Verdict::Completed(_) => VerdictWord::Completed,
        Verdict::NoEffect(()) => VerdictWord::NoEffect,
        Verdict::Unknown(_) => VerdictWord::Unknown,
    };
    let row = Row {
        verdict: Some(word),
        fence: (!is_released).then(|| found.grant.fence()),
        ..Row::new(RowKind::Resolved, moment, found.grant.fence(), Some(&by.actor), Some(&command.evidence))
    };
    let is_of_function = hooks::is_step_of_call(state, &command.record, terms, now);
    let stays_queued = is_of_function && hooks::stays_queued(state, &command.record, terms, now);
    let mut head = match &command.verdict {
        Verdict::Completed(outcome) => {
            let (record, head, grant) = (&command.record, &*found.stored, &found.grant);
            // R55: the function would go on, perhaps with an undo, while the inner call may still act.
            if hooks::awaits_inner_call(state, record, &head.terms, now) {
                let detail = "the call inside this step is still open and may act; settle that call, and this step then \
                              gets its result";
                return Err(Refusal::new(Code::WrongState, detail));
            }
            // R19: the function may answer a refusal with a fallback, while the first request is still on its way.
            if is_declined_by_hand && (is_of_function || is_released) {
                owner_is_out(owner_may_act_ms(state, record, head, now))?;
            }
            if other_names::holds_an_open_step(state, record, head, now) {
                let detail = "before the restore, this request may have run under another name or key; search by its \
                              content, and first resolve each open step as completed, also the optional ones; perform \
                              a step by hand if it never ran";
                return Err(Refusal::new(Code::WrongState, detail));
            }
            if is_released {
                Completion::check_size(&effective(state, record), outcome)?;
                hooks::relist_released_step(state, record, head, moment);
            }
            let completion = Completion {
                record,
                head,
                grant,
                outcome,
                is_refusal,
                fence: grant.fence(),
                moment,
                is_by_other: true,
            };
            let mut completed = Head { cleared: at, ..completion.store(state)? };
            if (is_of_function || is_released) && !has_receipt {
                allow_correction(state, terms, options, &mut completed);
            }
            completed
        }
        Verdict::NoEffect(())
            if stays_queued
                && hooks::awaits_first_run(state, &command.record, &found.stored, now)
                && options.is_automatic() =>
        {
            return Err(Refusal::new(
                Code::WrongState,
                "this step is known to have had no effect, and a worker will run it",
            ));
        }
        // R48: the step stays in sight until a worker has run it.
        Verdict::NoEffect(()) if stays_queued => {
            check_no_effect(state, &command.record, &found.stored, options, now)?;
            let mut head = hooks::never_ran(&found.stored, &found.grant, moment);
            add_row(state, &command.record, &mut head, Row { fence: None, ..row.clone() });
            head
        }
        Verdict::NoEffect(()) => {
            check_no_effect(state, &command.record, &found.stored, options, now)?;
            let mut freed = history::trace(state, &command.record, &found.stored, row.clone(), None, moment);
            if Feature::LateEvidence.is_on(state.globals()) && found.may_still_succeed(options) {
                history::keep_attempt(&mut freed, &found.stored);
            }
            if terms.is_barred { cancel::finish(state, freed, &found.grant, terms, moment) } else { freed }
        }
        Verdict::Unknown(check_again_at) => {
            let indeterminate = Indeterminate {
                check_again_at: Some(*check_again_at),
                investigation: None,
                ..found.indeterminate.clone()
            };
            found.unsettled(at, indeterminate)
        }
    };
    let mut is_repeat = false;
    match word {
        VerdictWord::Completed | VerdictWord::Corrected => add_row(state, &command.record, &mut head, row),
        VerdictWord::Unknown => is_repeat = add_question(state, &command.record, &mut head, row, options),
        VerdictWord::NoEffect => {}
    }
    // R49: the time for which a call was held doesn't count against it.
    let was_held = is_of_function
        && !is_released
        && repeat::next_attempt(state, &command.record, &found.stored, now).is_some_and(|next| next.is_err());
    if let Some(request) = terms.step_of.filter(|_| was_held && word != VerdictWord::Unknown) {
        hooks::edit_call(state, &request.within(&command.record.tenant), now, |function| function.start_anew(now));
    }
    Ok(store_decision(state, command, &stored, head, (!is_repeat).then_some(AuditKind::Resolved), moment))
}

/// R90: marks the value that a verdict has just given to a step of a call. `step` are its terms from before.
fn allow_correction(state: &impl State, step: &Terms, by: &ResolverOptions, completed: &mut Head) {
    let is_from_receipt = by.is_automatic() && step.recovery.is_some_and(|it| it.on_failure == OnFailure::Receipt);
    if step.role() == Role::Step && !is_from_receipt && Feature::Corrections.is_on(state.globals()) {
        completed.edit_completion(|done| done.is_given = true);
    }
}

/// Stores the head that a decision leaves, which remembers it for a repeated request.
pub(crate) fn store_decision(
    state: &mut impl State,
    command: &Resolve,
    old: &Arc<Head>,
    mut head: Head,
    audited_as: Option<AuditKind>,
    moment: Moment,
) -> Answer {
    let Moment { position: at, at: now } = moment;
    let kept = state.globals().formed.as_ref().map_or(1, |formed| usize::from(formed.limits.resolves_kept.max(1)));
    let to = Standing::of(Some(&head), now, state.globals()).word();
    head.resolves.push(Resolved { request_id: command.request_id, state: to, version: at });
    let surplus = head.resolves.len().saturating_sub(kept);
    head.resolves.drain(..surplus);
    let head = change(state, &command.record, Some(old), Some(head), now);
    if let Some(kind) = audited_as {
        let (actor, detail) = (Some(&command.by.actor), Some(&command.evidence));
        let note = audit::Note { kind, record: Some(command.record.record), actor, detail };
        audit::append(state, Some(&command.record.tenant), at, now, note);
    }
    Answer::Changed(changed(head.as_deref(), now, state))
}

/// Refuses the verdict `no_effect` where freeing the key could repeat an effect or lose one.
fn check_no_effect(
    state: &impl State,
    record: &RecordRef,
    head: &Head,
    options: &ResolverOptions,
    now: Time,
) -> Result<(), Refusal> {
    hooks::check_no_effect(state, record, head, options, now)?;
    if (options.is_automatic() || options.basis.is_some())
        && other_names::may_have_run_elsewhere(state, record, head, false, now)
    {
        let detail = "before the restore, this request may have run under another name or key, which a look-up \
                      by its downstream key would miss; search by the request's content, and resolve the record by hand";
        return Err(Refusal::new(Code::WrongState, detail));
    }
    if has_fenced_owners(options, &head.terms)? {
        return Ok(());
    }
    owner_is_out(owner_may_act_ms(state, record, head, now))
}

/// R18: a resolver settles only the records of the services that it names.
fn check_service(options: &ResolverOptions, terms: &Terms) -> Result<(), Refusal> {
    if services::selects(&options.services, terms.service.as_deref()) || planted!(ServiceIgnored) {
        return Ok(());
    }
    let detail = "the record belongs to another service; leave it to that service's resolver, or name it in services";
    Err(Refusal::new(Code::WrongState, detail))
}

/// Whether a `no_effect` verdict has fenced off every earlier attempt, so that it need not wait for them.
///
/// # Errors
/// R17: it rests on a missing receipt that the record never promised.
fn has_fenced_owners(options: &ResolverOptions, terms: &Terms) -> Result<bool, Refusal> {
    match (options.basis, terms.recovery.map(|recovery| recovery.on_failure)) {
        (Some(_), Some(OnFailure::Receipt)) => Ok(true),
        (None, _) | (Some(Basis::AdoptedReceipt), None) => Ok(false),
        _ if planted!(ReceiptAssumed) => Ok(false),
        _ => Err(Refusal::new(
            Code::WrongState,
            "the attempt did not declare on_failure=receipt, so a missing receipt does not show that it had no \
                 effect; check the effect itself and resolve the record",
        )),
    }
}

/// The first answer of a request that is known, also where its verdict left the record absent.
pub(crate) fn known_request(state: &impl State, command: &Resolve, now: Time) -> Option<Changed> {
    let head = read::head(state, &command.record, now)?;
    if Standing::of(Some(&head), now, state.globals()).is_gone() {
        return None;
    }
    let is_it = |known: &&Resolved| known.request_id == command.request_id && !planted!(RequestIdIgnored);
    let known = head.resolves.iter().find(is_it)?;
    let version = (known.state != StateWord::Absent).then_some(known.version);
    Some(Changed { state: known.state, version, ..absent() })
}

/// Rejects `no_effect` while the owner may still act.
fn owner_is_out(wait_ms: u64) -> Result<(), Refusal> {
    if wait_ms == 0 || planted!(NoEffectTooEarly) {
        return Ok(());
    }
    let detail = "the owner's request may still take effect; wait for retry_after_ms, then check again \
             whether it happened";
    Err(Refusal::new(Code::OwnerMayAct, detail).retry_after_ms(wait_ms))
}

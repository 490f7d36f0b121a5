//! Stores a new attempt at a record: its grant, whose position in the log is its fence, and the terms that it inherits.

use std::sync::Arc;

use semel_core::{
    id::{Position, Time},
    planted,
    refusal::{Code, Refusal},
};

use super::{in_flight::last_sent, method::Declared, names};
use crate::{
    codec::bundle,
    data::{
        Claim, ClaimOptions, EARLIER_FENCES_MAX, Effective, Feature, Fingerprints, Globals, Grant, Head, Indeterminate,
        Kind, LapseRule, Moment, Name, OnFailure, ReasonTag, Recovery, Request, Role, Stored, Terms,
    },
    rules::{
        admin::policy::{self, effective},
        call::hooks,
        index::{
            change::{amend, change},
            history::{self, add_row},
            search,
        },
        restore::{other_names, quarantine::Gap},
        state::State,
    },
};

/// What a claim that changes the record makes of it.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Change {
    /// A first owner.
    Fresh,
    /// The next owner of a record that lapsed.
    Takeover,
    /// The next owner of an indeterminate record, as its `on_failure` allows.
    Recovery,
    /// A first owner again, over an expired record, one that was held in vain, or an item that runs again by R79.
    Again,
}

/// An attempt that is about to be granted.
pub(crate) struct NewAttempt<'a> {
    pub request: &'a Request<'a>,
    pub policy: &'a Effective,
    pub declared: Option<Declared>,
    pub change: Change,
    pub moment: Moment,
}

impl NewAttempt<'_> {
    /// Stores its grant in the place of `old`, and reserves its other names. With a gap, it is a lost attempt.
    pub(crate) fn store(
        &self,
        state: &mut impl State,
        old: Option<&Arc<Head>>,
        gap: Option<Gap>,
    ) -> Result<Arc<Head>, Refusal> {
        let (claim, Moment { position: at, at: now }) = (&*self.request.claim, self.moment);
        let taken_over = old.filter(|_| matches!(self.change, Change::Takeover | Change::Recovery));
        let before = taken_over.and_then(|head| head.grant()).map(|grant| &**grant);
        let acted = before.filter(|grant| grant.ever_begun() || matches!(self.change, Change::Recovery));
        let grant = Arc::new(self.grant(state, before, acted, taken_over.is_some_and(|head| head.terms.is_inferred)));
        let mut new = Head::new(claim.id.clone(), at, at, Stored::InProgress(grant.clone()));
        new.terms = match taken_over.zip(acted) {
            Some((head, grant)) => self.terms_after(state, head, grant).into(),
            None => self.first_terms(state).into(),
        };
        if let Some(call) = self.request.kind.call() {
            new.terms.edit(|terms| hooks::add_wakes(terms, &call.wakes));
        }
        // R29: running a job again doesn't tell what a lost attempt has done under another key.
        if let Some(head) = taken_over.filter(|_| new.terms.role() == Role::Key)
            && Feature::KeptOtherNames.is_on(state.globals())
            && other_names::may_have_run_elsewhere(state, &claim.record, head, new.terms.has_other_names, now)
        {
            new.cleared = head.cleared;
        }
        let past = history::inherit(state, &claim.record, old.map(|old| &**old), &mut new, now);
        if let Some(row) = past.filter(|past| !past.is_cancelled()).and_then(|past| history::past_attempt(past, now)) {
            add_row(state, &claim.record, &mut new, row);
        }
        names::reserve(state, &self.request.options.identities, claim, old, &grant, self.moment);
        if let Some(gap) = gap {
            new.cleared = past.map_or(Position(0), |head| head.cleared);
            mark_lost(state.globals(), &mut new, &grant, gap, now);
        }
        let stored = change(state, &claim.record, old, Some(new), now);
        stored.ok_or_else(|| Refusal::new(Code::Internal, "the claim was not recorded"))
    }

    /// `before` is the grant that it takes over, and `acted` is the same if that may have had an effect.
    fn grant(&self, state: &impl State, before: Option<&Grant>, acted: Option<&Grant>, is_inferred: bool) -> Grant {
        let Self { request, policy, declared, moment, .. } = *self;
        let (claim, options, kind) = (&*request.claim, &request.options, &request.kind);
        let lease_ms =
            declared.map_or_else(|| policy::lease_ms(state, policy, claim.lease_ms), |declared| declared.lease_ms);
        // R16: a further attempt is never staged, because a staged claim frees its key when its lease lapses.
        let recovered = acted.filter(|_| declared.is_some());
        let (replay_s, evidence_s) = policy.windows_s(claim.replay_s, claim.evidence_s);
        let (promised_replay_s, promised_evidence_s) =
            recovered.map_or((0, 0), |grant| (grant.replay_s, grant.evidence_s));
        let holds = declared.is_some() || options.never_retake;
        // R28: reservations know the record by its fingerprints, so a retry that matched a former one doesn't replace them.
        let matched_former = |grant: &&Grant| {
            Feature::NameOwners.is_on(state.globals()) && !grant.fingerprints.matches(&claim.fingerprints)
        };
        let first = recovered.or(acted.filter(matched_former)).filter(|_| !is_inferred);
        let Fingerprints { keyed, sealed } = first.map_or(&claim.fingerprints, |grant| &grant.fingerprints);
        Grant {
            granted: before.filter(|_| planted!(FenceReused)).map_or(moment, |grant| grant.granted),
            attempt: before.map_or(1, |grant| grant.attempt.saturating_add(1)),
            attempt_id: claim.attempt_id,
            fingerprints: Fingerprints { keyed: keyed.clone(), sealed: bundle::resolve(sealed, &claim.id).clone() },
            labels: claim.labels.clone().or_else(|| recovered?.labels.clone()),
            lease_ms,
            deadline: moment.at.plus_ms(u64::from(lease_ms)),
            on_lapse: if holds { LapseRule::Hold } else { claim.on_lapse.unwrap_or(policy.policy.on_lapse) },
            replay_s_wanted: claim.replay_s,
            evidence_s_wanted: claim.evidence_s,
            replay_s: replay_s.max(promised_replay_s),
            evidence_s: evidence_s.max(promised_evidence_s),
            begun: (!(claim.staged || kind.has_steps()) || kind.call().is_some() || recovered.is_some())
                .then_some(moment),
            begun_before: acted.is_some(),
            checkpoint: before.filter(|_| !planted!(CheckpointLost)).and_then(|grant| grant.checkpoint.clone()),
            actor: bundle::resolve(&claim.actor, &claim.id).clone(),
        }
    }

    /// The terms of a record in which nothing has acted yet.
    fn first_terms(&self, state: &impl State) -> Terms {
        let globals = state.globals();
        let (Request { claim, options, .. }, declared) = (self.request, self.declared);
        let mut terms = Terms {
            service: options.service.clone(),
            recovery: declared.map(|declared| declared.first_attempt(self.moment.at)),
            request: options.request.clone(),
            owner: options.identities.owner_of(Name::of(&claim.record)),
            has_other_names: options.identities.has_other_names() && Feature::OtherNames.is_on(globals),
            has_own_window: declared.is_some_and(|it| it.has_own_window) && Feature::StrictRepeats.is_on(globals),
            search: options.search.clone(),
            ..Terms::default()
        };
        hooks::assign_role(state, self.request, &mut terms, self.moment);
        terms
    }

    /// The terms after taking over a head whose grant may have acted.
    fn terms_after(&self, state: &impl State, head: &Head, grant: &Grant) -> Terms {
        let globals = state.globals();
        let (first, mut before) = (self.first_terms(state), Terms::clone(&head.terms));
        search::extend(&mut before.search, &first.search);
        let now = self.moment.at;
        hooks::carry_role_over(state, self.request, (head, grant), first.function, &mut before, self.moment);
        let recovery = self.declared.map(|declared| {
            let so_far = before.recovery.unwrap_or(declared.first_attempt(grant.granted.at));
            let sent =
                if before.check.is_some() { hooks::last_acted(state, head, now) } else { last_sent(state, head, now) };
            let first_at =
                if hooks::is_unsent(state, &self.request.claim.record, head, now) { now } else { so_far.first_at };
            Recovery { first_at, ..declared.next_attempt(so_far, sent) }
        });
        let mut earlier_fences = before.earlier_fences;
        earlier_fences.extend((Feature::LateReports.is_on(globals) && grant.attempt > 0).then(|| grant.fence()));
        earlier_fences.drain(..earlier_fences.len().saturating_sub(EARLIER_FENCES_MAX));
        Terms {
            service: before.service,
            recovery: if planted!(ResendWindowRestarted) { first.recovery } else { recovery },
            request: before.request.or(first.request),
            owner: if before.is_inferred { first.owner } else { before.owner },
            has_other_names: before.has_other_names || first.has_other_names,
            has_own_window: first.has_own_window && (before.has_own_window || before.recovery.is_none()),
            earlier_fences,
            waiting: None,
            steps: before.steps.or(first.steps),
            step_of: first.step_of.or(before.step_of),
            search: before.search,
            is_barred: false,
            no_receipt_before: before.no_receipt_before,
            is_inferred: false,
            function: before.function,
            path: before.path,
            check: before.check,
            waits_until: None,
            each: before.each,
            needs_person: false,
            wakes: before.wakes,
        }
    }
}

/// R21: makes a new head that of an attempt that the gap may hide. It began as early, and kept its lease as long, as it
/// could have.
fn mark_lost(globals: &Globals, head: &mut Head, grant: &Grant, gap: Gap, now: Time) {
    let counts_from_gap = Feature::LostAttempts.is_on(globals);
    let deadline = if counts_from_gap { gap.end.plus_ms(u64::from(grant.lease_ms)) } else { grant.deadline };
    let first_at = if planted!(ResendWindowRestarted) { grant.granted.at } else { gap.start.unwrap_or(Time(0)) };
    let grant = Grant { attempt: 0, deadline, ..grant.clone() };
    head.stored = Stored::Indeterminate(grant.into(), Indeterminate::new(now, ReasonTag::Restored).into());
    head.terms.edit_recovery(|lost| lost.first_at = first_at);
}

/// R25: stores the record of an attempt that a restore has lost, in the place of `old`.
pub(crate) fn store_lost(
    state: &mut impl State,
    request: &Request<'_>,
    old: Option<&Arc<Head>>,
    moment: Moment,
) -> Result<Arc<Head>, Refusal> {
    let policy = &effective(state, &request.claim.record);
    let gap = Gap { start: None, end: moment.at, new_after: None };
    NewAttempt { request, policy, declared: None, change: Change::Fresh, moment }.store(state, old, Some(gap))
}

/// R40: stores a lost request of which only a step or an outcome is known, in the place of `old`. Its retry finishes it.
pub(crate) fn store_inferred(
    state: &mut impl State,
    claim: &Claim,
    old: Option<&Arc<Head>>,
    service: Option<String>,
    moment: Moment,
) -> Result<(), Refusal> {
    let options = ClaimOptions { on_failure: Some(OnFailure::Retry), service, ..Default::default() };
    let (request, policy) = (&Request::new(claim.clone(), options, Kind::Unqueued), &effective(state, &claim.record));
    let declared = Declared::of(state, request, claim.record.operation, policy)?;
    let gap = Gap::of(state).unwrap_or(Gap { start: Some(moment.at), end: moment.at, new_after: None });
    NewAttempt { request, policy, declared, change: Change::Fresh, moment }.store(state, old, Some(gap))?;
    amend(state, &claim.record, moment.at, |head| head.terms.edit(|terms| terms.is_inferred = true));
    Ok(())
}

//! A claim before it is encoded and encrypted. One that changes nothing never reaches the log, so it skips that work.

use semel_core::{
    fingerprint::Fingerprint,
    id::{Fence, Time, Uuid},
    limits,
    refusal::{Obstacle, Refusal},
};
use semel_records::{
    codec::{self, Logged, bundle::reference},
    data::{
        Blob, Claim, ClaimAnswer, ClaimOptions, Command, Fingerprints, Held, Identities, Identity, Kind, Name,
        NameOwner, ORIGIN_FENCE, Origin, Reason, ReasonTag, RecordRef, Request, Sealed, Standing,
    },
    rules::{
        State,
        claim::{self, Decision},
        key::{
            cancel::{self, Fate},
            late_report,
        },
    },
};
use semel_runtime::entropy;
use semel_storage::encryption::{Field, Subject, bundle};

use super::terms::{claim_terms, claim_wakes};
use crate::{
    auth::Caller,
    service::{
        identity::{links, users::User},
        replica::Target,
        request::{CallRequest, ClaimRequest, Outcome},
    },
};

/// A claim whose sealed fields are still empty: nothing is decided by them. The only way to a command is [`Draft::sealed`].
#[derive(Clone)]
pub(crate) struct Draft<'a> {
    unsealed: Box<Request<'static>>,
    request: &'a ClaimRequest,
    is_late_report: bool,
}

impl<'a> Draft<'a> {
    /// The claim of a plain key.
    pub(crate) fn of(
        target: &Target,
        all: Vec<Identity>,
        request: &'a ClaimRequest,
        not_after: Option<Time>,
        created_at: Option<Time>,
    ) -> Self {
        let kept = kept_fingerprints(request);
        let keyed = request.fingerprints.iter().chain(&kept).map(|one| target.names.fingerprint(one)).collect();
        let identities = Identities {
            all,
            within: request.recovery.within,
            kept_schemes: kept.iter().map(Fingerprint::scheme).collect(),
            read_only: false,
        };
        let options = ClaimOptions { identities, created_at, ..request.recovery.options() };
        let claim = Claim {
            record: target.record.clone(),
            id: Sealed::default(),
            fingerprints: Fingerprints { keyed, sealed: Sealed::default() },
            attempt_id: request.attempt_id.unwrap_or_else(entropy::uuid),
            lease_ms: request.lease_ms,
            staged: request.staged,
            on_lapse: request.on_lapse,
            first_sent_at: request.first_sent_at,
            labels: None,
            replay_s: request.replay_s,
            evidence_s: request.evidence_s,
            not_after,
            actor: Sealed::default(),
        };
        Self { unsealed: Box::new(Request::new(claim, options, Kind::Key)), request, is_late_report: false }
    }

    /// Makes it another kind of claim.
    pub(crate) fn with_kind(mut self, kind: Kind) -> Self {
        self.unsealed.kind = kind;
        self
    }

    /// The record that the claim must be addressed to at `now`.
    pub(crate) fn holder(&self, state: &impl State, now: Time) -> RecordRef {
        if self.is_late_report {
            late_report::holder(state, &self.unsealed, now)
        } else {
            claim::holder(state, &self.unsealed, now)
        }
    }

    /// Makes it the request of a late report, which asks for no grant.
    pub(crate) fn for_late_report(mut self) -> Self {
        (self.is_late_report, self.unsealed.options.identities.within) = (true, None);
        // R40: a success is recorded under its own name, whichever user the cancellation there belongs to.
        self.unsealed.options.identities.all.retain(|one| one.owner != NameOwner::Rehashed);
        self
    }

    /// What has become of its key, at applied time.
    pub(crate) fn fate(&self, state: &impl State) -> Fate {
        cancel::fate(state, &self.unsealed, state.globals().time)
    }

    /// Whether cancelling its key would change anything.
    pub(crate) fn would_cancel(&self, state: &impl State) -> bool {
        cancel::would_change(state, &self.unsealed, state.globals().time)
    }

    /// Adds the terms that find the addressed record. A claim that changes nothing is spared them.
    pub(crate) fn searchable(mut self, target: &Target, outcome: Option<&Outcome>) -> Self {
        self.unsealed.options.search = claim_terms(target, self.request, outcome);
        let inner = self.inner_call().map(|inner| links::term(&target.names, &inner));
        if let Some(term) = inner {
            let terms = &mut self.unsealed.options.search;
            terms.insert(terms.partition_point(|other| *other < term), term);
        }
        if let Kind::Start(call) | Kind::Resume(call) = &mut self.unsealed.kind {
            call.wakes = claim_wakes(target, self.request);
        }
        self
    }

    /// The call that it is a link to.
    fn inner_call(&self) -> Option<RecordRef> {
        Some(self.unsealed.kind.link()?.call?.within(&self.unsealed.claim.record.tenant))
    }

    /// Lets it start its step only if that other step is completed with this fence.
    pub(crate) fn after(&mut self, other: Option<(Name, Fence)>) {
        if let Kind::Step(step, _) | Kind::Link(step, _) | Kind::Each(step) = &mut self.unsealed.kind {
            step.after = other;
        }
    }

    /// Whether a wait has ended between applied time and `now`, so that only the log can answer. `decision` is the one at
    /// applied time. These waits depend on other records, so the addressed one has no deadline for them.
    pub(crate) fn is_outdated(&self, state: &impl State, decision: &Result<Decision, Refusal>, now: Time) -> bool {
        let waits = |decision: &Result<_, Refusal>| decision.as_ref().is_err_and(|refusal| refusal.is(Obstacle::Waits));
        if waits(decision) {
            return !waits(&claim::decide(state, &self.unsealed, now));
        }
        self.request.recovery.resumes() && claim::would_change(state, &self.unsealed, now)
    }

    /// Why it may not take the addressed record over.
    pub(crate) fn held_because(&self, state: &impl State) -> Option<Held> {
        claim::held_because(state, &self.unsealed, state.globals().time)
    }

    /// Addresses the claim to a record that one of its names led to.
    pub(crate) fn address(&mut self, caller: &Caller, holder: &Target) {
        let identities = &mut self.unsealed.options.identities;
        if identities.all.is_empty() {
            identities.all.push(Identity::current(&self.unsealed.claim.record));
        }
        // A lost report needs no further call, so older code may bring it too.
        let can_report = self.request.recovery.follows_answer() || self.is_late_report;
        identities.read_only = !(can_report && caller.allows(&holder.id.operation))
            || User::of(self.request).is_other(holder.id.principal.as_str());
        self.unsealed.claim.to_mut().record = holder.record.clone();
    }

    pub(crate) fn record(&self) -> &RecordRef {
        &self.unsealed.claim.record
    }

    pub(crate) fn attempt_id(&self) -> Uuid {
        self.unsealed.claim.attempt_id
    }

    /// What it would do to this state, at applied time.
    pub(crate) fn decide(&self, state: &impl State) -> Result<Decision, Refusal> {
        let decision = claim::decide(state, &self.unsealed, state.globals().time)?;
        // The rules let a claim that may only read wait for the retake of an abandoned record, but none will come.
        if self.unsealed.options.identities.read_only
            && matches!(decision, Decision::Answer(ClaimAnswer::InProgress { .. }))
            && let Some(since) = self.abandoned_since(state)
        {
            let reason = Reason { tag: ReasonTag::LeaseLapsed, text: None };
            let retry_after_ms = limits::RETRY_AFTER_MS_INDETERMINATE.into();
            return Ok(Decision::Answer(ClaimAnswer::Indeterminate { since, reason, retry_after_ms }));
        }
        Ok(decision)
    }

    fn abandoned_since(&self, state: &impl State) -> Option<Time> {
        let (head, globals) = (state.load(self.record())?, state.globals());
        Standing::of(Some(&head), globals.time, globals).is_abandoned(globals).then_some(head.grant()?.deadline)
    }

    /// Brings an answer up to `now`, because on an idle node applied time is as old as the last write. Its retry hint
    /// shrinks, and a wait that has ended leaves the claim to the log.
    pub(crate) fn refresh(&self, state: &impl State, mut answer: ClaimAnswer, now: Time) -> Decision {
        use ClaimAnswer::{InProgress, Indeterminate};
        let is_waiting = matches!(answer, InProgress { .. });
        if let InProgress { retry_after_ms: hint, .. } | Indeterminate { retry_after_ms: hint, .. } = &mut answer {
            match claim::decide(state, &self.unsealed, now) {
                Ok(Decision::Answer(InProgress { retry_after_ms, .. } | Indeterminate { retry_after_ms, .. })) => {
                    *hint = retry_after_ms.min(*hint);
                }
                Ok(Decision::Propose) if is_waiting => return Decision::Propose,
                _ => {}
            }
        }
        Decision::Answer(answer)
    }

    /// Whether that is to change it.
    pub(crate) fn would_change(&self, state: &impl State) -> bool {
        claim::would_change(state, &self.unsealed, state.globals().time)
    }

    /// The command that asks the log for the grant.
    pub(crate) fn into_command(self, caller: &Caller, target: &Target) -> Logged {
        Logged::from(Command::Claim(self.searchable(target, None).sealed(caller, target)))
    }

    /// The claim as it is proposed: under the data key of now, however long it has waited.
    pub(crate) fn sealed(self, caller: &Caller, target: &Target) -> Request<'static> {
        self.sealed_as(caller, target, target.names.cipher().current() != 0)
    }

    /// The same, with the identity, the fingerprints and the actor in one ciphertext only if `may_bundle`.
    pub(crate) fn sealed_as(self, caller: &Caller, target: &Target, may_bundle: bool) -> Request<'static> {
        let linked = self.inner_call().map(|inner| self.request.labels.clone().with(&links::label(&inner)));
        let (Self { mut unsealed, request, is_late_report }, Target { names, record, joined, id }) = (self, target);
        let claim = unsealed.claim.to_mut();
        let shown: Vec<_> = request
            .fingerprints
            .iter()
            .chain(&kept_fingerprints(request))
            .map(|one| (one.scheme(), *one.digest()))
            .collect();
        let (shown, actor, subject) = (codec::encode(&shown), caller.actor(None), Subject::Record(record.record));
        if may_bundle && let Some(all) = bundle::seal(names.cipher(), subject, id, &shown, actor.as_bytes()) {
            (claim.fingerprints.sealed, claim.actor) = (reference(&all), reference(&all));
            claim.id = all;
        } else {
            claim.id = names.seal(Field::Id, record, joined.clone());
            claim.fingerprints.sealed = names.seal(Field::Fingerprints, record, shown);
            claim.actor = names.text(Field::Actor, record, actor);
        }
        let labels = linked.as_ref().unwrap_or(&request.labels);
        claim.labels = (!labels.is_empty()).then(|| names.labels(record, labels));
        let kept = request.recovery.kept_request.as_ref().map(|text| names.kept_request(record, text));
        unsealed.options.request = kept.filter(|_| !is_late_report);
        if let Kind::Start(call) | Kind::Resume(call) = &mut unsealed.kind {
            call.origin = request.recovery.kind.call().and_then(|own| origin(own, target));
        }
        *unsealed
    }
}

/// The former fingerprints that the record stores: one for each scheme below the claim's own, as far as there is room.
fn kept_fingerprints(request: &ClaimRequest) -> Vec<Fingerprint> {
    let is_older = |former: &Fingerprint| request.fingerprints.iter().all(|own| former.scheme() < own.scheme());
    let formers = request.recovery.formerly.iter().filter(|former| former.keep_fingerprints);
    let mut kept: Vec<_> = formers.flat_map(|former| &former.fingerprints).copied().filter(is_older).collect();
    kept.sort_by_key(Fingerprint::scheme);
    kept.dedup_by_key(|one| one.scheme());
    kept.truncate(limits::FINGERPRINTS_MAX.saturating_sub(request.fingerprints.len()));
    kept
}

/// The context and the trace, encrypted for this record.
pub(crate) fn origin(request: &CallRequest, call: &Target) -> Option<Box<Origin>> {
    let has_context = request.context.is_some();
    (has_context || request.traceparent.is_some()).then(|| {
        let plain = codec::encode(&(request.context.as_ref().map(|text| Blob(text.0.clone())), &request.traceparent));
        let subject = Subject::Record(call.record.record);
        let sealed = call.names.cipher().seal_fenced(Field::OutcomeBody, subject, ORIGIN_FENCE, plain);
        Box::new(Origin { sealed, has_context })
    })
}

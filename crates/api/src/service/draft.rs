//! A claim before it is sealed. One that changes nothing never reaches the log, and is spared encoding and encrypting three or
//! four fields.

use semel_core::{
    fingerprint::Fingerprint,
    id::{Time, Uuid},
    records::{
        Decision, Request,
        answer::ClaimAnswer,
        bundle::reference,
        cancel::{self, Cancellation, Fate},
        codec,
        command::{Claim, Fingerprints, RecordRef, Sealed},
        former::{Identities, Identity},
        late_report::LostReport,
        recovery::{ClaimOptions, Held},
        state::State,
        steps::StepOf,
    },
    refusal::Refusal,
};
use semel_runtime::entropy;
use semel_storage::seal::{Field, Subject, bundle};

use super::{
    Log,
    replica::{Replica, Target},
    request::{ClaimRequest, Outcome},
    users::User,
};
use crate::auth::Caller;

/// A claim whose sealed fields are still empty: nothing is decided by them. The only way to a command is [`Draft::sealed`].
#[derive(Clone)]
pub(super) struct Draft<'a> {
    claim: Box<Claim>,
    request: &'a ClaimRequest,
    options: ClaimOptions,
}

impl<'a> Draft<'a> {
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
        let claim = Box::new(Claim {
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
        });
        Self { claim, request, options }
    }

    /// The record that the claim must be addressed to at `now`.
    pub(super) fn holder(&self, state: &impl State, now: Time) -> RecordRef {
        self.decoded().holder(state, now)
    }

    fn decoded(&self) -> Request<'_> {
        Request { claim: &self.claim, options: &self.options }
    }

    /// Makes it the report of a lost attempt, which asks for no grant.
    pub(super) fn report(&mut self, report: LostReport) {
        (self.options.report, self.options.identities.within) = (Some(Box::new(report)), None);
    }

    /// Makes it a cancellation, which asks for no grant.
    pub(super) fn cancel(&mut self, by: Cancellation) {
        self.options.cancellation = Some(Box::new(by));
    }

    /// What has become of its key, at applied time.
    pub(super) fn fate(&self, state: &impl State) -> Fate {
        cancel::fate(state, self.decoded(), state.globals().time)
    }

    /// Whether cancelling its key would change anything.
    pub(super) fn would_cancel(&self, state: &impl State) -> bool {
        cancel::would_change(state, self.decoded(), state.globals().time)
    }

    /// Adds the terms that find the addressed record. A claim that changes nothing is spared them.
    pub(super) fn searchable(
        mut self,
        replica: &Replica<impl Log>,
        target: &Target,
        outcome: Option<&Outcome>,
    ) -> Self {
        self.options.search = replica.claim_terms(target, self.request, outcome);
        self
    }

    /// Makes it a step of a request.
    pub(super) fn step_of(&mut self, request: Option<StepOf>) {
        self.options.step_of = request;
    }

    /// Why it may not take the addressed record over.
    pub(super) fn held_because(&self, state: &impl State) -> Option<Held> {
        self.decoded().held_because(state, state.globals().time)
    }

    /// Addresses the claim to a record that one of its names led to.
    pub(super) fn address(&mut self, caller: &Caller, holder: &Target) {
        let identities = &mut self.options.identities;
        if identities.all.is_empty() {
            identities.all.push(Identity::current(&self.claim.record));
        }
        // A lost report needs no further call, so older code may bring it too.
        let can_report = self.request.recovery.follows_answer() || self.options.report.is_some();
        identities.read_only = !(can_report && caller.allows(&holder.id.operation))
            || User::of(self.request).is_other(holder.id.principal.as_str());
        self.claim.record = holder.record.clone();
    }

    pub(crate) fn record(&self) -> &RecordRef {
        &self.claim.record
    }

    pub(crate) fn attempt_id(&self) -> Uuid {
        self.claim.attempt_id
    }

    /// What it would do to this state, at applied time.
    pub(crate) fn decide(&self, state: &impl State) -> Result<Decision, Refusal> {
        self.decoded().decide(state, state.globals().time)
    }

    /// Brings an answer up to `now`, because on an idle node applied time is as old as the last write. Its retry hint
    /// shrinks, and a wait that has ended leaves the claim to the log.
    pub(super) fn refresh(&self, state: &impl State, mut answer: ClaimAnswer, now: Time) -> Decision {
        use ClaimAnswer::{InProgress, Indeterminate};
        let is_waiting = matches!(answer, InProgress { .. });
        if let InProgress { retry_after_ms: hint, .. } | Indeterminate { retry_after_ms: hint, .. } = &mut answer {
            match self.decoded().decide(state, now) {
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
        self.decoded().would_change(state, state.globals().time)
    }

    /// The claim as it is proposed: under the data key of now, however long it has waited.
    pub(crate) fn sealed(self, caller: &Caller, target: &Target, may_bundle: bool) -> Box<Claim> {
        let (Self { mut claim, request, options }, Target { names, record, joined, id }) = (self, target);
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
        let labels = (!request.labels.is_empty()).then(|| names.labels(record, &request.labels));
        let kept = request.recovery.kept_request.as_ref().map(|text| names.kept_request(record, text));
        let kept = kept.filter(|_| options.report.is_none());
        claim.labels = ClaimOptions { request: kept, ..options }.attach(labels);
        claim
    }
}

/// The former fingerprints that the record stores: one for each scheme below the claim's own, as far as there is room.
fn kept_fingerprints(request: &ClaimRequest) -> Vec<Fingerprint> {
    let is_older = |former: &Fingerprint| request.fingerprints.iter().all(|own| former.scheme() < own.scheme());
    let formers = request.recovery.formerly.iter().filter(|former| former.keep_fingerprints);
    let mut kept: Vec<_> = formers.flat_map(|former| &former.fingerprints).copied().filter(is_older).collect();
    kept.sort_by_key(Fingerprint::scheme);
    kept.dedup_by_key(|one| one.scheme());
    kept.truncate(semel_core::limits::FINGERPRINTS_MAX.saturating_sub(request.fingerprints.len()));
    kept
}

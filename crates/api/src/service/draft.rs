//! A claim before it is sealed. One that changes nothing never reaches the log, and is spared encoding and encrypting three or
//! four fields.

use semel_core::{
    id::{Time, Uuid},
    records::{
        Decision,
        answer::ClaimAnswer,
        codec,
        command::{Claim, Fingerprints, RecordRef, Sealed},
        decide,
        recovery::ClaimOptions,
        state::State,
        would_change,
    },
    refusal::Refusal,
};
use semel_runtime::entropy;
use semel_storage::seal::Field;

use super::{replica::Target, request::ClaimRequest};
use crate::auth::Caller;

/// A claim whose sealed fields are still empty: nothing is decided by them. The only way to a command is [`Draft::sealed`].
#[derive(Clone)]
pub(super) struct Draft<'a> {
    claim: Box<Claim>,
    request: &'a ClaimRequest,
}

impl<'a> Draft<'a> {
    pub(crate) fn of(target: &Target, request: &'a ClaimRequest, not_after: Option<Time>) -> Self {
        let keyed = request.fingerprints.iter().map(|one| target.names.fingerprint(one)).collect();
        let claim = Box::new(Claim {
            record: target.record.clone(),
            id: Sealed::default(),
            fingerprints: Fingerprints { keyed, sealed: Sealed::default() },
            attempt_id: request.attempt_id.unwrap_or_else(entropy::uuid),
            lease_ms: request.lease_ms,
            staged: request.staged,
            on_lapse: request.on_lapse,
            first_sent_at: request.first_sent_at,
            labels: method_of(request).attach(None),
            replay_s: request.replay_s,
            evidence_s: request.evidence_s,
            not_after,
            actor: Sealed::default(),
        });
        Self { claim, request }
    }

    pub(crate) fn record(&self) -> &RecordRef {
        &self.claim.record
    }

    pub(crate) fn attempt_id(&self) -> Uuid {
        self.claim.attempt_id
    }

    /// What it would do to this state, at applied time.
    pub(crate) fn decide(&self, state: &impl State) -> Result<Decision, Refusal> {
        decide(state, &self.claim, state.globals().time)
    }

    /// Recomputes an answer's retry hint for `now`. On an idle node, applied time is as old as the last write.
    pub(super) fn refresh_retry_hint(&self, state: &impl State, answer: &mut ClaimAnswer, now: Time) {
        use ClaimAnswer::{InProgress, Indeterminate};
        let (InProgress { retry_after_ms: hint, .. } | Indeterminate { retry_after_ms: hint, .. }) = answer else {
            return;
        };
        if let Ok(Decision::Answer(InProgress { retry_after_ms, .. } | Indeterminate { retry_after_ms, .. })) =
            decide(state, &self.claim, now)
        {
            *hint = retry_after_ms.min(*hint);
        }
    }

    /// Whether that is to change it.
    pub(crate) fn would_change(&self, state: &impl State) -> bool {
        would_change(state, &self.claim, state.globals().time)
    }

    /// The claim as it is proposed: under the data key of now, however long it has waited.
    pub(crate) fn sealed(self, caller: &Caller, target: &Target) -> Box<Claim> {
        let (Self { mut claim, request }, Target { names, record, joined, .. }) = (self, target);
        let shown: Vec<_> = request.fingerprints.iter().map(|one| (one.scheme(), *one.digest())).collect();
        let labels: Vec<_> = request.labels.as_map().iter().collect();
        claim.id = names.seal(Field::Id, record, joined.clone());
        claim.fingerprints.sealed = names.seal(Field::Fingerprints, record, codec::encode(&shown));
        claim.actor = names.text(Field::Actor, record, caller.actor(None));
        let labels = (!labels.is_empty()).then(|| names.seal(Field::Labels, record, codec::encode(&labels)));
        let kept = request.recovery.kept_request.as_ref().map(|text| names.kept_request(record, text));
        claim.labels = ClaimOptions { service: request.recovery.service.clone(), request: kept, ..method_of(request) }
            .attach(labels);
        claim
    }
}

/// The options that a decision depends on.
fn method_of(ClaimRequest { recovery, .. }: &ClaimRequest) -> ClaimOptions {
    ClaimOptions { on_failure: recovery.on_failure, resend_for_s: recovery.resend_for_s, ..ClaimOptions::default() }
}

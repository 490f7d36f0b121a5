//! A claim before it is sealed. One that changes nothing never reaches the log, and is spared three or four
//! encryptions.

use super::{names::Names, node::Target, request::ClaimRequest};
use crate::{
    auth::Caller,
    entropy,
    id::{Time, Uuid},
    records::{
        Decision, codec,
        command::{Claim, Fingerprints, RecordRef, Sealed},
        decide,
        state::State,
    },
    refusal::Refusal,
    seal::Field,
};

/// A claim with its fields in clear. The only way to a command is [`Draft::sealed`].
#[derive(Clone)]
pub(super) struct Draft(Box<Claim>);

impl Draft {
    pub fn of(caller: &Caller, target: &Target, request: &ClaimRequest, not_after: Option<Time>) -> Self {
        let shown: Vec<(u32, [u8; 32])> =
            request.fingerprints.iter().map(|one| (one.scheme(), *one.digest())).collect();
        let labels: Vec<(String, String)> = request.labels.as_map().clone().into_iter().collect();
        Self(Box::new(Claim {
            record: target.record.clone(),
            id: Sealed::plain(target.joined.clone()),
            fingerprints: Fingerprints {
                keyed: request.fingerprints.iter().map(|one| target.names.fingerprint(one)).collect(),
                sealed: Sealed::plain(codec::encode(&shown)),
            },
            attempt_id: request.attempt_id.unwrap_or_else(entropy::uuid),
            lease_ms: request.lease_ms,
            staged: request.staged,
            on_lapse: request.on_lapse,
            first_sent_at: request.first_sent_at,
            labels: (!labels.is_empty()).then(|| Sealed::plain(codec::encode(&labels))),
            replay_s: request.replay_s,
            evidence_s: request.evidence_s,
            not_after,
            actor: Sealed::plain(caller.actor(None).as_bytes().to_vec()),
        }))
    }

    pub fn record(&self) -> &RecordRef {
        &self.0.record
    }

    pub fn attempt_id(&self) -> Uuid {
        self.0.attempt_id
    }

    /// What it would do to this state, at applied time.
    pub fn decide(&self, state: &impl State) -> Result<Decision, Refusal> {
        decide(state, &self.0, state.globals().time)
    }

    /// The claim as it is proposed: under the data key of now, however long it has waited.
    pub fn sealed(self, names: &Names) -> Box<Claim> {
        let mut claim = self.0;
        let Claim { record, id, fingerprints, labels, actor, .. } = &mut *claim;
        let always = [(Field::Id, id), (Field::Fingerprints, &mut fingerprints.sealed), (Field::Actor, actor)];
        for (field, place) in always.into_iter().chain(labels.as_mut().map(|labels| (Field::Labels, labels))) {
            *place = names.seal(field, record, std::mem::take(&mut place.bytes.0));
        }
        claim
    }
}

//! One investigation of an open record, from `investigate` to the verdict.
//!
//! Every verdict that this crate gives passes through here, so that one rule holds for all of them: `no_effect` counts
//! only if the question was asked after the owner could no longer act. The server checks only the time of the verdict,
//! and a slow "nothing found" may have been overtaken by the effect.

use std::{
    collections::BTreeSet,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::Duration,
};

use semel_core::{
    limits,
    refusal::{Code, Refusal},
    services::selects,
};
use semel_proto::v1;
use semel_runtime::entropy;
use tokio::time::Instant;
use tonic::Request;

use crate::{
    Client, Error, Finding, OnFailure, Unresolved,
    transport::{leader::Node, link::ms, retry::Kind},
    values::outcome::statement,
};

/// Response metadata of `Investigate`: milliseconds until the owner can no longer act.
const OWNER_MAY_ACT_METADATA: &str = "semel-owner-may-act-ms";
/// Most records that are remembered as not to be resent. Another one merely takes longer to free.
const LOOKUP_ONLY_MAX: usize = 100_000;

/// The patterns of the services that a resolver answers for unless it is told otherwise.
pub(crate) fn default_services(own: Option<&str>, names_operations: bool) -> Vec<String> {
    match own {
        Some(own) => vec![own.to_owned()],
        None if names_operations => vec![String::new(), "proxy:*".to_owned()],
        None => vec![String::new()],
    }
}

/// What the investigations of one resolver share.
#[derive(Clone)]
pub(crate) struct Investigator {
    actor: String,
    pub(crate) lease: Duration,
    /// Never empty, which would select every service.
    pub(crate) services: Vec<String>,
    pub(crate) may_resend: bool,
    /// The fences of records that got `no_effect` too early. Each offer to resend would restart their wait.
    lookup_only: Arc<Mutex<BTreeSet<u64>>>,
}

impl Investigator {
    pub(crate) fn new(actor: String, lease: Duration) -> Self {
        Self { actor, lease, services: default_services(None, false), may_resend: false, lookup_only: Arc::default() }
    }

    pub(crate) fn covers(&self, record: &v1::Record) -> bool {
        selects(&self.services, record.service.as_deref())
    }

    fn lookup_only(&self) -> MutexGuard<'_, BTreeSet<u64>> {
        self.lookup_only.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn offers_resend(&self, record: &v1::Record) -> bool {
        self.may_resend && record.on_failure() == v1::OnFailure::Resend && !self.lookup_only().contains(&record.fence)
    }

    fn stop_resending(&self, fence: u64) {
        let mut fences = self.lookup_only();
        if fences.len() >= LOOKUP_ONLY_MAX {
            fences.pop_first();
        }
        fences.insert(fence);
    }
}

/// A record that is reserved for one question. Ask only after [`open`](Self::open) has returned.
pub(crate) struct Investigation<'a> {
    client: &'a Client,
    by: &'a Investigator,
    request: v1::InvestigateRequest,
    question: Unresolved,
    /// Set if the owner could still act when the investigation was opened.
    owner_acts_until: Option<Instant>,
}

impl<'a> Investigation<'a> {
    /// Reserves the record, unless it has changed since it was read.
    pub(crate) async fn open(client: &'a Client, record: &v1::Record, by: &'a Investigator) -> Result<Self, Error> {
        let mut request = v1::InvestigateRequest {
            record: record.record.clone(),
            lease_ms: Some(ms(by.lease)),
            actor: Some(by.actor.clone()),
            version: Some(record.version),
            services: by.services.clone(),
            resend: by.offers_resend(record).then_some(true),
        };
        client.link.options.name(&mut request.record);
        let sent_at = Instant::now();
        let (record, wait_ms) = investigate(client, &request).await?;
        request.version = Some(record.version);
        let mut question = Unresolved::of_record(&record);
        let resend_ms = record.resend_ms_left.filter(|_| request.resend());
        question.resend_until = resend_ms.map(|ms| sent_at + Duration::from_millis(ms.into()));
        if wait_ms == Some(0) {
            by.lookup_only().remove(&record.fence);
        }
        Ok(Self {
            client,
            by,
            request,
            question,
            owner_acts_until: wait_ms.filter(|ms| *ms > 0).map(|ms| Instant::now() + Duration::from_millis(ms)),
        })
    }

    pub(crate) fn question(&self) -> Unresolved {
        self.question.clone()
    }

    /// How long until a new question can lead to `no_effect`, or `None` if this one can.
    pub(crate) fn owner_may_act_for(&self) -> Option<Duration> {
        self.owner_acts_until.map(|until| until.saturating_duration_since(Instant::now()))
    }

    /// Extends the reservation. Fails if anything else has changed the record.
    #[cfg(feature = "resolver")]
    pub(crate) async fn renew(&mut self) -> Result<(), Error> {
        self.request.version = Some(investigate(self.client, &self.request).await?.0.version);
        Ok(())
    }

    /// Records the finding. A `no_effect` that was asked for too early fails with `owner_may_act`.
    pub(crate) async fn conclude(&self, finding: Finding) -> Result<(), Error> {
        let mut request = v1::ResolveRequest {
            record: self.request.record.clone(),
            version: self.request.version,
            actor: self.request.actor.clone(),
            evidence: statement(finding.evidence()),
            request_id: Some(entropy::uuid().hyphenated()),
            services: self.request.services.clone(),
            ..v1::ResolveRequest::default()
        };
        match finding {
            Finding::Completed { outcome, .. } => {
                request.set_verdict(v1::Verdict::Completed);
                request.outcome = Some(outcome.into_message());
                request.receipt_fence =
                    self.question.receipt_fence.get().copied().filter(|_| self.question.wants_receipt_fence);
            }
            Finding::NoEffect { .. } => {
                request.basis = self.question.basis.get().copied().map(Into::into);
                let is_fenced = request.basis.is_some() && self.question.on_failure() == Some(OnFailure::Receipt);
                if let Some(wait) = self.owner_may_act_for().filter(|_| !is_fenced) {
                    if self.request.resend() {
                        self.by.stop_resending(self.question.fence);
                    }
                    let detail = "the request could still take effect when the question was asked; ask again later";
                    let refusal = Refusal::new(Code::OwnerMayAct, detail);
                    return Err(refusal.retry_after_ms(u64::from(ms(wait)) + 1).into());
                }
                request.set_verdict(v1::Verdict::NoEffect);
            }
            Finding::Unknown { check_again_after, .. } => {
                let pause = check_again_after.max(Duration::from_millis(limits::RETRY_AFTER_MS_MIN.into()));
                request.set_verdict(v1::Verdict::Unknown);
                request.check_again_at = Some((self.client.link.options.wall.now() + pause).into());
            }
        }
        let resolve = |node: Arc<Node>, request| async move { node.calls().resolve_with_options(request).await };
        self.client.link.call("resolve", Kind::Owner, request, resolve).await.map(drop)
    }
}

/// Returns the record, and the milliseconds for which its owner may still act.
async fn investigate(client: &Client, request: &v1::InvestigateRequest) -> Result<(v1::Record, Option<u64>), Error> {
    let investigate = |node: Arc<Node>, request: Request<v1::InvestigateRequest>| async move {
        let response = node.calls().investigate_with_options(request).await?;
        let wait_ms = response.metadata().get(OWNER_MAY_ACT_METADATA);
        let wait_ms = wait_ms.and_then(|value| value.to_str().ok()?.parse().ok());
        Ok(response.map(|record| (record, wait_ms)))
    };
    client.link.call("investigate", Kind::Owner, request.clone(), investigate).await
}

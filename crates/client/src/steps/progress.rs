//! One attempt at a request with steps: what its steps claim, and which of them it has reached.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{
        Arc, Mutex, MutexGuard, OnceLock, PoisonError,
        atomic::{AtomicBool, Ordering},
    },
};

use semel_proto::wire;

use crate::{Error, Operation, done::Grant, labels::OutcomeLabels, link::Link, status};

// These two texts are those of `conformance/http/rules.json`.
pub(crate) const STEP_OPEN: &str =
    "a required step has no result; let its error propagate, or return a refusal from the step as its result";
const STEP_SKIPPED: &str = "the handler ended without reaching its step `{value}`, which an earlier attempt has started; \
                            move checks that this step's effect changes into the step";

tokio::task_local! {
    /// The step whose function is being polled.
    static ENCLOSING: (Arc<Progress>, String);
}

/// A step's name and key.
type Id = (String, String);

pub(crate) struct Progress {
    pub(super) link: Arc<Link>,
    pub(super) downstream_key: String,
    pub(crate) labels: OutcomeLabels,
    /// The name of a required step that is held because a restore may have lost an attempt at it.
    pub(crate) held: OnceLock<String>,
    record: Option<wire::RecordId>,
    fence: u64,
    fingerprints: Vec<wire::Fingerprint>,
    service: Option<String>,
    is_cancelled: AtomicBool,
    /// The request's claim, if a restore may have lost some of its steps.
    #[cfg(feature = "postgres")]
    claim: Option<Box<wire::ClaimRequest>>,
    is_new_after_all: AtomicBool,
    state: Mutex<State>,
}

struct State {
    /// The required steps of earlier attempts that this one has yet to call, in their order.
    unreached: Vec<Id>,
    /// The steps that have failed the handler, each with whether the store knows how.
    failed: BTreeMap<Id, bool>,
    /// The steps that are running or have returned.
    taken: BTreeSet<Id>,
    has_ended: bool,
    /// A step has found a receipt, which the store must know of before any later step, and could not report it.
    has_unreported_receipt: bool,
}

impl Progress {
    /// `None` unless the grant is for a request with steps.
    pub(crate) fn of(
        link: &Arc<Link>,
        record: Option<&wire::RecordId>,
        request: &wire::ClaimRequest,
        grant: &Grant,
    ) -> Option<Arc<Self>> {
        let earlier = grant.earlier_steps.as_ref()?.iter().map(|step| (step.operation.clone(), step.key.clone()));
        let mut record = record.cloned();
        link.options.name(&mut record);
        Some(Arc::new(Self {
            labels: OutcomeLabels::default(),
            held: OnceLock::new(),
            link: Arc::clone(link),
            downstream_key: grant.downstream_key.clone(),
            record,
            fence: grant.fence,
            fingerprints: request.fingerprints.clone(),
            service: request.service.clone(),
            is_cancelled: AtomicBool::new(false),
            #[cfg(feature = "postgres")]
            claim: (grant.on_failure == Some(crate::OnFailure::Resend)).then(|| {
                let attempt_id = Some(grant.attempt_id.clone());
                Box::new(wire::ClaimRequest { attempt_id, wait_ms: None, ..request.clone() })
            }),
            is_new_after_all: AtomicBool::new(false),
            state: Mutex::new(State {
                unreached: earlier.collect(),
                failed: BTreeMap::new(),
                taken: BTreeSet::new(),
                has_ended: false,
                has_unreported_receipt: false,
            }),
        }))
    }

    /// Whether a step has learned that the request's key was cancelled.
    pub(crate) fn is_cancelled(&self) -> bool {
        self.is_cancelled.load(Ordering::Acquire)
    }

    /// Whether a request that may have lost steps in a restore has turned out to be new.
    pub(crate) fn is_new_after_all(&self) -> bool {
        self.is_new_after_all.load(Ordering::Acquire)
    }

    /// Repeats the claim of a request that may have lost steps, to learn whether it has turned out to be new.
    #[cfg(feature = "postgres")]
    pub(super) async fn refresh_method(&self) {
        let Some(claim) = self.claim.as_deref().filter(|_| !self.is_new_after_all() && !self.lock().has_ended) else {
            return;
        };
        // After the lease, the claim would start another attempt.
        let renew = wire::RenewRequest { record: self.record.clone(), fence: Some(self.fence), lease_ms: None };
        if Box::pin(self.link.owner(wire::item::Command::Renew(renew), self.link.deadline())).await.is_ok()
            && let Ok(answer) = Box::pin(self.link.claim(claim.clone())).await
        {
            let is_new = answer.fence == Some(self.fence) && answer.on_failure() == wire::OnFailure::Retry;
            self.is_new_after_all.store(is_new, Ordering::Release);
        }
    }

    #[cfg(feature = "postgres")]
    pub(super) fn note_unreported_receipt(&self) {
        self.lock().has_unreported_receipt = true;
    }

    /// Takes the error of a step's claim.
    pub(super) async fn explain_loss(&self, error: Error) -> Error {
        let error = status::explain_loss(&self.link, self.record.as_ref(), error).await;
        self.is_cancelled.fetch_or(matches!(error, Error::Cancelled), Ordering::AcqRel);
        error
    }

    /// Refuses further steps. Returns why no outcome may be reported, as far as that is known without the store.
    pub(crate) fn end(&self, is_refusal: bool) -> Option<String> {
        let mut state = self.lock();
        state.has_ended = true;
        if state.failed.values().any(|is_known| !(is_refusal && *is_known)) {
            return Some(STEP_OPEN.to_owned());
        }
        state.unreached.first().map(|(name, _)| STEP_SKIPPED.replace("{value}", name))
    }

    /// Checks a step before it has any effect.
    pub(super) fn enter(self: &Arc<Self>, name: &str, key: String) -> Result<Entered<'_>, Error> {
        let outer = ENCLOSING.try_with(|(request, outer)| Arc::ptr_eq(request, self).then(|| outer.clone()));
        let (id, mut state) = ((name.to_owned(), key), self.lock());
        if state.has_unreported_receipt {
            return Err(Error::Unfinished { reason: STEP_OPEN.to_owned() });
        }
        let problem = if state.has_ended {
            "its request has ended; await the step before the handler returns".to_owned()
        } else if let Ok(Some(outer)) = outer {
            format!("it is inside the step `{outer}`; call one after the other")
        } else if state.taken.insert(id.clone()) {
            state.unreached.retain(|step| *step != id);
            state.failed.remove(&id);
            return Ok(Entered { progress: self, id, is_known: AtomicBool::new(false), has_returned: false });
        } else {
            "the request has two steps of this name; in a loop, use steps.item(id)".to_owned()
        };
        Err(Error::setting("step", problem))
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// A step that is running. If it fails or is cancelled, it may be called again.
pub(super) struct Entered<'a> {
    progress: &'a Arc<Progress>,
    id: Id,
    is_known: AtomicBool,
    has_returned: bool,
}

impl Entered<'_> {
    /// The step's claim, without its recovery method.
    pub(super) fn operation(&self, is_optional: bool) -> Operation {
        let (request, (operation, key)) = (self.progress, self.id.clone());
        let tenant = request.record.as_ref().and_then(|record| record.tenant.clone());
        let step_of = wire::StepOf {
            record: request.record.clone(),
            fence: Some(request.fence),
            optional: Some(is_optional),
            ..Default::default()
        };
        let claim = wire::ClaimRequest {
            // An empty principal keeps the client's default out.
            record: Some(wire::RecordId { tenant, principal: Some(String::new()), operation, key }),
            fingerprints: request.fingerprints.clone(),
            service: request.service.clone(),
            step_of: Some(Box::new(step_of)),
            ..Default::default()
        };
        Operation::of_request(Arc::clone(&request.link), claim).begun()
    }

    /// Runs the step's work, in which no other step of this request may start.
    pub(super) fn enclose<F: Future>(&self, work: F) -> impl Future<Output = F::Output> + use<F> {
        ENCLOSING.scope((Arc::clone(self.progress), self.id.0.clone()), work)
    }

    /// From here on the store knows whether the step is open, however it ends.
    pub(super) fn note_known(&self) {
        self.is_known.store(true, Ordering::Release);
    }

    pub(super) fn returned(mut self) {
        self.has_returned = true;
    }
}

impl Drop for Entered<'_> {
    fn drop(&mut self) {
        if !self.has_returned {
            let mut state = self.progress.lock();
            state.taken.remove(&self.id);
            state.failed.insert(self.id.clone(), *self.is_known.get_mut());
        }
    }
}

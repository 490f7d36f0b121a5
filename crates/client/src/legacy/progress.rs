//! One attempt at a request with steps: what its steps claim, and which of them it has reached.

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
    sync::{
        Arc, Mutex, MutexGuard, OnceLock, PoisonError,
        atomic::{AtomicBool, AtomicIsize, Ordering},
    },
};

use semel_proto::v1;

use crate::{Error, Operation, done::Grant, labels::OutcomeLabels, link::Link, status};
#[cfg(feature = "serde")]
use crate::{StepError, StepFailure};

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
    pub(crate) link: Arc<Link>,
    pub(crate) downstream_key: String,
    pub(crate) labels: OutcomeLabels,
    /// The name of a required step that is held because a restore may have lost an attempt at it.
    pub(crate) held: OnceLock<String>,
    /// An enclosing attempt reports, so labels wait for the outcome.
    is_nested: bool,
    /// The steps that may have taken effect. All earlier attempts count as one.
    effects: AtomicIsize,
    record: Option<v1::RecordId>,
    fence: u64,
    fingerprints: Vec<v1::Fingerprint>,
    service: Option<String>,
    is_cancelled: AtomicBool,
    /// The request's claim, if a restore may have lost some of its steps.
    #[cfg(feature = "postgres")]
    claim: Option<Box<v1::ClaimRequest>>,
    is_new_after_all: AtomicBool,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    /// The required steps of earlier attempts that this one has yet to call, in their order.
    unreached: Vec<Id>,
    /// The steps that have failed the handler, each with whether the store knows how.
    failed: BTreeMap<Id, bool>,
    /// The optional steps that have failed.
    skipped: Vec<Id>,
    /// The steps that are running or have returned.
    taken: BTreeSet<Id>,
    /// The errors with which further steps fail, oldest first.
    #[cfg(feature = "serde")]
    errors: Vec<(Id, StepError)>,
    sent_labels: BTreeMap<String, String>,
    has_ended: bool,
    /// A step has found a receipt, which the store must know of before any later step, and could not report it.
    has_unreported_receipt: bool,
}

impl Progress {
    /// `None` unless the grant is for a request with steps.
    pub(crate) fn of(
        link: &Arc<Link>,
        record: Option<&v1::RecordId>,
        request: &v1::ClaimRequest,
        grant: &Grant,
    ) -> Option<Arc<Self>> {
        let earlier = grant.earlier_steps.as_ref()?.iter().map(|step| (step.operation.clone(), step.key.clone()));
        let mut record = record.cloned();
        link.options.name(&mut record);
        Some(Arc::new(Self {
            labels: OutcomeLabels::default(),
            held: OnceLock::new(),
            is_nested: grant.nested,
            effects: AtomicIsize::new(grant.recovering.into()),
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
                Box::new(v1::ClaimRequest { attempt_id, wait_ms: None, ..request.clone() })
            }),
            is_new_after_all: AtomicBool::new(false),
            state: Mutex::new(State { unreached: earlier.collect(), ..State::default() }),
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
        let renew = v1::RenewRequest { record: self.record.clone(), fence: Some(self.fence), lease_ms: None };
        if Box::pin(self.link.owner(v1::item::Command::Renew(renew), self.link.deadline())).await.is_ok()
            && let Ok(answer) = Box::pin(self.link.claim(claim.clone())).await
        {
            let is_new = answer.fence == Some(self.fence) && answer.on_failure() == v1::OnFailure::Retry;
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

    pub(super) fn count_effects(&self, change: isize) {
        self.effects.fetch_add(change, Ordering::AcqRel);
    }

    pub(crate) fn has_acted(&self) -> bool {
        self.effects.load(Ordering::Acquire) > 0
    }

    /// The name of a failed step, if an outcome would leave the request partly done.
    pub(crate) fn failed_after_effect(&self) -> Option<String> {
        self.lock().failed.keys().next().filter(|_| self.has_acted()).map(|(name, _)| name.clone())
    }

    /// The labels for the next write before the outcome.
    pub(crate) fn unsent_labels(&self) -> BTreeMap<String, String> {
        let (mut labels, state) = (self.labels.all(), self.lock());
        labels.retain(|name, value| !self.is_nested && state.sent_labels.get(name) != Some(value));
        labels
    }

    pub(crate) fn note_sent(&self, labels: BTreeMap<String, String>) {
        self.lock().sent_labels.extend(labels);
    }

    /// Sends the queued reports of failed steps. If a fallback overtook them, a retry would run both steps.
    pub(crate) async fn report_failures(&self) -> Result<(), Error> {
        let failed: Vec<_> = {
            let state = self.lock();
            state.failed.keys().chain(&state.skipped).cloned().collect()
        };
        for id in failed {
            let claim = v1::ClaimRequest { record: Some(self.record_of(id)), ..Default::default() };
            self.link.reports.admit(&self.link, &claim).await?;
        }
        Ok(())
    }

    fn record_of(&self, (operation, key): Id) -> v1::RecordId {
        let tenant = self.record.as_ref().and_then(|record| record.tenant.clone());
        // An empty principal keeps the client's default out.
        v1::RecordId { tenant, principal: Some(String::new()), operation, key }
    }

    /// Checks a step before it has any effect.
    #[cfg(feature = "serde")]
    pub(super) fn enter(self: &Arc<Self>, name: &str, key: String) -> Result<Entered<'_>, StepError> {
        let outer = ENCLOSING.try_with(|(request, outer)| Arc::ptr_eq(request, self).then(|| outer.clone()));
        let (id, mut state) = ((name.to_owned(), key), self.lock());
        let is_repeat = state.errors.iter().any(|(failed, _)| *failed == id);
        if let Some((_, error)) = state.errors.first().filter(|_| !is_repeat) {
            return Err(error.copy());
        }
        if state.has_unreported_receipt {
            return Err(StepError::semel(name, Error::Unfinished { reason: STEP_OPEN.to_owned() }));
        }
        let problem = if state.has_ended {
            "its request has ended; await the step before the handler returns".to_owned()
        } else if let Ok(Some(outer)) = outer {
            format!("it is inside the step `{outer}`; call one after the other")
        } else if state.taken.insert(id.clone()) {
            state.unreached.retain(|step| *step != id);
            state.failed.remove(&id);
            state.errors.retain(|(failed, _)| *failed != id);
            return Ok(Entered { progress: self, id, is_known: AtomicBool::new(false), has_returned: false });
        } else {
            "the request has two steps of this name; in a loop, use steps.item(id)".to_owned()
        };
        Err(StepError::semel(name, Error::setting("step", problem)))
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl fmt::Debug for Progress {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Progress").finish_non_exhaustive()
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
        let request = self.progress;
        let step_of = v1::StepOf {
            link: None,
            record: request.record.clone(),
            fence: Some(request.fence),
            optional: Some(is_optional),
            ..Default::default()
        };
        let claim = v1::ClaimRequest {
            record: Some(request.record_of(self.id.clone())),
            fingerprints: request.fingerprints.clone(),
            service: request.service.clone(),
            step_of: Some(Box::new(step_of)),
            ..Default::default()
        };
        let mut operation = Operation::of_request(Arc::clone(&request.link), claim).begun();
        operation.parent = Some(Arc::clone(request));
        operation
    }

    /// Runs the step's work, in which no other step of this request may start.
    pub(super) fn enclose<F: Future>(&self, work: F) -> impl Future<Output = F::Output> + use<F> {
        ENCLOSING.scope((Arc::clone(self.progress), self.id.0.clone()), work)
    }

    /// From here on the store knows whether the step is open, however it ends.
    pub(super) fn note_known(&self) {
        self.is_known.store(true, Ordering::Release);
    }

    /// The request goes on although this optional step has failed.
    pub(super) fn note_skipped(&self) {
        self.progress.lock().skipped.push(self.id.clone());
    }

    /// Ends the step, and returns what the handler gets.
    #[cfg(feature = "serde")]
    pub(super) fn leave<T>(mut self, result: Result<T, StepError>) -> Result<T, StepError> {
        let is_known = *self.is_known.get_mut();
        match &result {
            Ok(_) | Err(StepError::Declined(_)) => self.has_returned = true,
            Err(_) if is_known => {}
            Err(error) if error.indeterminate().is_some_and(|open| open.held() == Some("passed")) => {
                self.has_returned = true;
                self.progress.lock().taken.remove(&self.id);
                let reason = "it failed in an earlier attempt, which went on without it";
                return Err(StepFailure::no_effect(reason).named(&self.id.0));
            }
            // The store may not know of the failure, so a retry would run this step beside its fallback.
            Err(error) => self.progress.lock().errors.push((self.id.clone(), error.copy())),
        }
        result
    }
}

impl Drop for Entered<'_> {
    fn drop(&mut self) {
        let mut state = self.progress.lock();
        if !self.has_returned {
            let is_known = *self.is_known.get_mut();
            state.taken.remove(&self.id);
            state.failed.insert(self.id.clone(), is_known);
            #[cfg(feature = "serde")]
            if !is_known && state.errors.iter().all(|(id, _)| *id != self.id) {
                let problem = "it panicked or was dropped; use join! for try_join!, and put time-outs inside the step";
                state.errors.push((self.id.clone(), StepError::semel(&self.id.0, Error::setting("step", problem))));
            }
        }
    }
}

//! Steps in requests and answers. The rules are in [`semel_records::rules::call::steps`].

use semel_core::{
    id::{Fence, RecordId},
    json::Json,
    refusal::{Code, Refusal},
};
use semel_records::{
    data::{Head, Name, OnFailure, RecordRef, StepOf},
    rules::{State, call::links, restore::losses},
};

use super::{
    Log,
    answer::Record,
    links::{LinkRequest, is_link},
    names::Names,
    recovery::AnswerRecovery,
    replica::{Replica, Target},
    request::{ClaimRequest, Labels, Outcome, OwnerRequest, RecordName},
    users::looks_hashed,
    view,
};
use crate::auth::{Caller, Method};

/// The request that a claim is a step of. The fields are described in `records.proto`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RequestOfStep {
    pub(crate) record: RecordName,
    pub(crate) fence: Fence,
    pub(crate) is_optional: bool,
    pub(crate) labels: Labels,
    pub(crate) after: Option<Box<OwnerRequest>>,
    pub(crate) reads: Vec<StepRead>,
    pub(crate) link: Option<LinkRequest>,
}

impl RequestOfStep {
    /// The request, once [`Replica::step_of`] has accepted the claim of this step.
    pub(super) fn target(&self, step: &Target) -> Target {
        Target::under(step.names.clone(), self.record.clone().within(step.id.tenant.clone()))
    }
}

/// The most reads that travel with one call.
pub(crate) const READS_MAX: usize = 16;

/// A `retry` step that has run without a claim.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StepRead {
    pub(crate) claim: ClaimRequest,
    pub(crate) outcome: Outcome,
}

/// A step as its request shows it.
#[derive(Clone, Debug, PartialEq)]
pub struct Step {
    /// Its record, without the outcome.
    pub record: Record,
    /// Whether the request may finish without it.
    pub is_optional: bool,
    /// Whether the request's last attempt, or the one that diverged, did not get to it.
    pub(crate) is_unreached: bool,
    /// For a link: the inner call.
    pub call: Option<RecordId>,
}

/// What people call the step with this operation and key. One in a loop also has the start of its id's hash.
pub fn step_name(operation: &str, key: &str) -> String {
    const HASH_DIGITS: usize = 8;
    match key.split_once('/') {
        Some((_, id)) if looks_hashed(id) => format!("{operation}/{}", &id[..HASH_DIGITS]),
        Some((_, id)) => format!("{operation}/{id}"),
        None => operation.to_owned(),
    }
}

/// Says which step a credential does not cover.
pub(super) fn naming_step(claim: &ClaimRequest, refusal: Refusal) -> Refusal {
    if claim.recovery.step_of.is_some() { forbidden_step(claim, refusal) } else { refusal }
}

/// The same for a claim that is known to be a step's.
pub(super) fn forbidden_step(claim: &ClaimRequest, refusal: Refusal) -> Refusal {
    if refusal.code != Code::Forbidden {
        return refusal;
    }
    let name = claim.record.operation.as_str();
    Refusal::new(Code::Forbidden, format!("the credential may not claim the step `{name}`; add it to its operations"))
}

/// Whether a step of this request may have this name. Every attempt must arrive at the same one, and no other request may.
pub(super) fn is_step_name(names: &Names, request: &RecordId, step: &RecordId) -> bool {
    request.tenant == step.tenant
        && step.principal.as_str().is_empty()
        && step.key.as_str().starts_with(&names.downstream_key(request))
}

/// Whether a credential covers a step of this request.
fn may_see(caller: &Caller, request: &Target, step: &RecordId) -> bool {
    caller.allows(&step.operation) || (is_link(&step.operation) && caller.allows(&request.id.operation))
}

impl<L: Log> Replica<L> {
    /// Checks what a claim says about steps, and returns the request of a step.
    pub(super) fn step_of(
        &self,
        caller: &Caller,
        claim: &ClaimRequest,
        target: &Target,
    ) -> Result<Option<StepOf>, Refusal> {
        let Some(of) = &claim.recovery.step_of else { return Ok(None) };
        let request = self.authorize(caller, Method::Claim, of.record.clone())?;
        if !is_step_name(&target.names, &request, &target.id) {
            return Err(Refusal::invalid(
                "a step's key must start with the downstream key of the record in step_of, and it takes no principal",
            ));
        }
        let request = Name::of(&Target::under(target.names.clone(), request).record);
        Ok(Some(StepOf { request, fence: of.fence, is_optional: of.is_optional }))
    }

    /// A handler goes on with a step's verdict, which can't be changed. So mistyped JSON must not pass as text.
    pub(super) fn check_step_result(&self, target: &Target, outcome: &Outcome) -> Result<(), Refusal> {
        let head = self.records.read().load(&target.record);
        let is_step = head.is_some_and(|head| head.terms.is_step());
        let is_json = outcome.content_type.as_ref().is_none_or(|kind| kind.to_ascii_lowercase().contains("json"));
        if is_step && is_json && !outcome.body.0.is_empty() && Json::parse(&outcome.body.0).is_err() {
            return Err(Refusal::invalid(
                "a step's result must be JSON, in which text has double quotes, as in \"ch_1\"; correct it, and resolve the \
                 step again",
            ));
        }
        Ok(())
    }

    /// Adds a request's steps, or a step's request, as far as the caller may see their operations.
    pub(super) fn add_steps(&self, caller: &Caller, target: &Target, record: &mut Record) -> Result<(), Refusal> {
        let head = self.records.read().load(&target.record);
        let Some(terms) = head.as_ref().map(|head| &head.terms) else { return Ok(()) };
        let within = |name: Name| name.within(&target.record.tenant);
        for step in terms.all_steps() {
            let shown = self.related(caller, target, &within(step))?;
            let is_optional = terms.started().iter().any(|one| one.is_optional && one.name == step);
            let unreached = if terms.path.diverged.is_empty() { &terms.path.unreached } else { &terms.path.diverged };
            let is_unreached = unreached.contains(&step);
            let inner = {
                let state = self.records.read();
                links::inner_call_of(&*state, terms, &within(step), state.globals().time)
            };
            let call =
                inner.and_then(|inner| self.id_of(target, Name::of(&inner))).filter(|id| caller.allows(&id.operation));
            record.recovery.steps.extend(shown.map(|record| Step { record, is_optional, is_unreached, call }));
        }
        // Reads come first in the store, but the function has got no further than a step that waits.
        record.recovery.steps.sort_by_key(|step| step.record.recovery.waiting.is_some());
        if let Some((waiting, head)) = record.recovery.waiting.as_mut().zip(head.as_ref()) {
            waiting.steps = self.waiting_steps(caller, target, head);
        }
        terms
            .step_of
            .map_or(Ok(()), |request| self.add_request(caller, (&target.names, &target.record), request, record))
    }

    /// Adds what a step shows of its request.
    pub(super) fn add_request(
        &self,
        caller: &Caller,
        (names, step): (&Names, &RecordRef),
        request: Name,
        record: &mut Record,
    ) -> Result<(), Refusal> {
        let found = self.read_other(names, &request.within(&step.tenant))?;
        // A later request with the same key is not this step's.
        let terms = found.iter().map(|(_, loaded)| loaded.terms());
        let own = terms.filter(|terms| terms.all_steps().any(|one| one == Name::of(step)));
        let steps = own.flat_map(|terms| terms.all_steps());
        let count = steps.filter(|other| other.within(&step.tenant).operation == step.operation).count();
        record.recovery.step_count = Some(u32::try_from(count).unwrap_or(u32::MAX));
        if let Some((request, _)) = found.filter(|(request, _)| caller.allows(&request.id.operation)) {
            (record.recovery.step_of, record.recovery.request_labels) = (Some(request.id), request.labels);
        }
        Ok(())
    }

    /// The identity of the step that holds a request.
    pub(super) fn step_id(&self, caller: &Caller, request: &Target, step: Name) -> Option<RecordId> {
        Some(self.related(caller, request, &step.within(&request.record.tenant)).ok()??.id)
    }

    /// The identity of another record of the target's tenant, even if that was freed.
    pub(super) fn id_of(&self, target: &Target, other: Name) -> Option<RecordId> {
        let other = other.within(&target.record.tenant);
        let head = self.records.read().load(&other).filter(|head| head.holders().is_none())?;
        target.names.opened_id(&other, &head.id).ok()
    }

    /// The same for a step of a request, if the caller may see it.
    pub(super) fn known_step(&self, caller: &Caller, request: &Target, step: Name) -> Option<RecordId> {
        self.id_of(request, step).filter(|id| may_see(caller, request, id))
    }

    /// Tells a new attempt what the earlier ones have started.
    pub(super) fn add_earlier_steps(
        &self,
        caller: &Caller,
        request: &Target,
        head: &Head,
        answer: &mut AnswerRecovery,
    ) {
        let Some(steps) = &head.terms.steps else { return };
        let required =
            steps.started.iter().filter(|step| !step.is_optional && !head.terms.path.waived.contains(&step.name));
        let required = required.filter(|step| head.terms.link(step.name).is_none());
        answer.earlier_steps = required.filter_map(|step| self.step_id(caller, request, step.name)).collect();
        if head.terms.progress().is_some_and(|progress| progress.supports.calls) {
            answer
                .earlier_steps
                .extend(head.terms.links().iter().filter_map(|(step, _)| self.known_step(caller, request, *step)));
        }
        if steps.is_incomplete && !losses::had_no_receipt(&*self.records.read(), &head.terms) {
            // A refusal may have seen the effect of a lost step. Under this method, entry points don't record one.
            answer.on_failure = Some(OnFailure::Resend);
        }
    }

    /// Another record of the target's tenant, if it exists and the caller may see its operation.
    fn related(&self, caller: &Caller, target: &Target, other: &RecordRef) -> Result<Option<Record>, Refusal> {
        let record = self.read_other(&target.names, other)?.map(|(record, _)| record);
        Ok(record.filter(|record| may_see(caller, target, &record.id)))
    }

    fn read_other(&self, names: &Names, other: &RecordRef) -> Result<Option<(Record, view::Loaded)>, Refusal> {
        let (globals, loaded) = {
            let state = self.records.read();
            (state.globals().clone(), view::Loaded::read(&*state, other))
        };
        let Some(loaded) = loaded else { return Ok(None) };
        let record = view::record(&globals, (names, other), &loaded, globals.time, globals.position, false, None)?;
        Ok(record.map(|record| (record, loaded)))
    }
}

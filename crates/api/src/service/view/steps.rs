//! Shows a request with its steps. The rules are in [`semel_records::rules::call::steps`].

use std::sync::Arc;

use semel_core::{id::RecordId, refusal::Refusal};
use semel_records::{
    data::{Globals, Head, Name, OnFailure, RecordRef, Standing, Terms},
    rules::{
        State,
        call::{links, order, path, released},
        key::read,
        restore::losses,
    },
};

use super::waiting::waiting_steps;
use crate::{
    auth::Caller,
    service::{
        answer::{AnswerRecovery, Record, Step},
        held::{known::Known, triage},
        identity::{
            self,
            step_names::{known_step, may_see},
        },
        replica::{Replica, Target, log::Log, names::Names},
        request::is_link,
        view,
    },
};

/// Adds a request's steps, or a step's request, as far as the caller may see their operations.
pub(crate) fn add_steps(
    replica: &Replica<impl Log>,
    caller: &Caller,
    target: &Target,
    record: &mut Record,
) -> Result<(), Refusal> {
    let head = judged_head(replica, target);
    let Some(terms) = head.as_ref().map(|head| &head.terms) else { return Ok(()) };
    let within = |name: Name| name.within(&target.record.tenant);
    let known = Known::default();
    let steps = order::by_start(&*replica.records.read(), &target.record.tenant, terms);
    for step in steps {
        let shown = related(replica, caller, target, &known, &within(step))?;
        let is_optional = terms.started().iter().any(|one| one.is_optional && one.name == step);
        let unreached = if terms.path.diverged.is_empty() { &terms.path.unreached } else { &terms.path.diverged };
        let is_unreached = unreached.contains(&step);
        let inner = {
            let state = replica.records.read();
            links::inner_call_of(&*state, terms, &within(step), state.globals().time)
        };
        let link = shown.as_ref().filter(|step| is_link(&step.id.operation));
        let inner = inner.or_else(|| link.and_then(|_| labelled_call(replica, &target.names, &within(step))));
        let call =
            inner.and_then(|inner| replica.id_of(target, Name::of(&inner))).filter(|id| caller.allows(&id.operation));
        record.recovery.steps.extend(shown.map(|record| Step { record, is_optional, is_unreached, call }));
    }
    if let Some((waiting, head)) = record.recovery.waiting.as_mut().zip(head.as_ref()) {
        waiting.steps = waiting_steps(replica, caller, target, head);
    }
    add_outer_call(replica, caller, (&target.names, &target.record), terms, record)?;
    let request = {
        let state = replica.records.read();
        read::request_of(&*state, &target.record.tenant, terms, state.globals().time)
    };
    request.map_or(Ok(()), |request| add_request(replica, caller, (&target.names, &target.record), request, record))
}

/// The head that a verdict is about. That of a released step is not the stored one (R69).
pub(crate) fn judged_head(replica: &Replica<impl Log>, target: &Target) -> Option<Arc<Head>> {
    let state = &*replica.records.read();
    let stored = state.load(&target.record)?;
    Some(released::reopened(state, &target.record.tenant, &stored, state.globals().time).map_or(stored, Arc::new))
}

/// The inner call of a link whose call has ended. It may have a former name.
fn labelled_call(replica: &Replica<impl Log>, names: &Names, link: &RecordRef) -> Option<RecordRef> {
    let labels = names.opened_labels(link, present(replica, link)?.grant()?.labels.as_ref()).ok()?;
    let named = identity::links::labelled_call(&link.tenant, &labels)?;
    let state = replica.records.read();
    let holder = read::holders(&*state, &link.tenant, &*state.load(&named)?, state.globals().time).pop();
    Some(holder.map_or(named, |(record, _)| record))
}

/// Adds the outermost call that waits for a call, or for the call of a step.
pub(crate) fn add_outer_call(
    replica: &Replica<impl Log>,
    caller: &Caller,
    (names, of): (&Names, &RecordRef),
    terms: &Terms,
    record: &mut Record,
) -> Result<(), Refusal> {
    let call = terms.step_of.map(|call| call.within(&of.tenant)).or_else(|| terms.is_call().then(|| of.clone()));
    let outer = call.and_then(|call| triage::outermost(&*replica.records.read(), &call));
    if let Some((outer, head)) = outer.and_then(|outer| present(replica, &outer).map(|head| (outer, head))) {
        record.recovery.outer_call = Some(names.opened_id(&outer, &head.id)?).filter(|id| caller.allows(&id.operation));
    }
    Ok(())
}

/// Adds what a step shows of its request.
pub(crate) fn add_request(
    replica: &Replica<impl Log>,
    caller: &Caller,
    (names, step): (&Names, &RecordRef),
    request: Name,
    record: &mut Record,
) -> Result<(), Refusal> {
    let request = request.within(&step.tenant);
    let found = present(replica, &request);
    // A later request with the same key is not this step's.
    let steps = || found.iter().flat_map(|head| head.terms.all_steps().chain(path::released(&head.terms)));
    let is_own = steps().any(|one| one == Name::of(step));
    let steps = steps().filter(|_| is_own);
    let count = steps.filter(|other| other.within(&step.tenant).operation == step.operation).count();
    // An item has a name of its own, so it is settled like a plain key.
    let is_item = {
        let state = &*replica.records.read();
        let reopened = |head: &Head| released::reopened(state, &step.tenant, head, state.globals().time);
        state.load(step).is_some_and(|head| reopened(&head).as_ref().unwrap_or(&head).terms.item().is_some())
    };
    record.recovery.step_count = (!is_item).then(|| u32::try_from(count).unwrap_or(u32::MAX));
    let Some(head) = found else { return Ok(()) };
    let id = names.opened_id(&request, &head.id)?;
    if caller.allows(&id.operation) {
        let labels = names.opened_labels(&request, head.grant().and_then(|grant| grant.labels.as_ref()))?;
        (record.recovery.step_of, record.recovery.request_labels) = (Some(id), labels);
    }
    Ok(())
}

/// The identity of the step that holds a request.
pub(crate) fn step_id(replica: &Replica<impl Log>, caller: &Caller, request: &Target, step: Name) -> Option<RecordId> {
    let step = step.within(&request.record.tenant);
    let id = request.names.opened_id(&step, &present(replica, &step)?.id).ok()?;
    may_see(caller, request, &id).then_some(id)
}

/// The head of a record that exists.
fn present(replica: &Replica<impl Log>, record: &RecordRef) -> Option<Arc<Head>> {
    let state = replica.records.read();
    let now = state.globals().time;
    read::head(&*state, record, now).filter(|head| Standing::of(Some(head), now, state.globals()).present().is_some())
}

/// Tells a new attempt what the earlier ones have started.
pub(crate) fn add_earlier_steps(
    replica: &Replica<impl Log>,
    caller: &Caller,
    request: &Target,
    head: &Head,
    answer: &mut AnswerRecovery,
) {
    let Some(steps) = &head.terms.steps else { return };
    let required =
        steps.started.iter().filter(|step| !step.is_optional && !head.terms.path.waived.contains(&step.name));
    let required = required.filter(|step| head.terms.link(step.name).is_none());
    answer.earlier_steps = required.filter_map(|step| step_id(replica, caller, request, step.name)).collect();
    if head.terms.progress().is_some_and(|progress| progress.supports.calls) {
        answer
            .earlier_steps
            .extend(head.terms.links().iter().filter_map(|(step, _)| known_step(replica, caller, request, *step)));
    }
    if steps.is_incomplete && !losses::had_no_receipt(&*replica.records.read(), &head.terms) {
        // A refusal may have seen the effect of a lost step. Under this method, entry points don't record one.
        answer.on_failure = Some(OnFailure::Resend);
    }
}

/// Another record of the target's tenant, if it exists and the caller may see its operation.
pub(crate) fn related(
    replica: &Replica<impl Log>,
    caller: &Caller,
    target: &Target,
    known: &Known,
    other: &RecordRef,
) -> Result<Option<Record>, Refusal> {
    let (globals, loaded) = {
        let state = replica.records.read();
        (state.globals().clone(), state.load(other).map(|head| view::Loaded::asked(&*state, known, other, head)))
    };
    loaded.map_or(Ok(None), |loaded| visible(caller, target, &globals, other, &loaded))
}

fn visible(
    caller: &Caller,
    target: &Target,
    globals: &Globals,
    other: &RecordRef,
    loaded: &view::Loaded,
) -> Result<Option<Record>, Refusal> {
    let record = view::record(globals, (&target.names, other), loaded, globals.time, globals.position, false, None)?;
    Ok(record.filter(|record| may_see(caller, target, &record.id)))
}

/// R69: the steps of a call whose last attempt has failed without an effect, unless its record shows them already. They
/// are free, so the API leaves them out, but a person must see what the call fails on.
pub(crate) fn released_steps(
    replica: &Replica<impl Log>,
    caller: &Caller,
    call: &Target,
    record: &Record,
) -> Result<Vec<Step>, Refusal> {
    let (known, mut found) = (Known::default(), Vec::new());
    let head = replica.records.read().load(&call.record);
    for step in head.iter().flat_map(|head| head.terms.all_steps().chain(path::released(&head.terms))) {
        let step = step.within(&call.record.tenant);
        let (globals, loaded) = {
            let state = replica.records.read();
            (state.globals().clone(), view::Loaded::released(&*state, &known, &step))
        };
        found.extend(loaded.map_or(Ok(None), |loaded| visible(caller, call, &globals, &step, &loaded))?);
    }
    found.retain(|step| !is_link(&step.id.operation) && record.recovery.steps.iter().all(|it| it.record.id != step.id));
    Ok(found.into_iter().map(|record| Step { record, is_optional: false, is_unreached: false, call: None }).collect())
}

/// The steps of a call that are free, for example after the verdict `no_effect`. Each still has its history.
pub(crate) fn freed_steps(replica: &Replica<impl Log>, caller: &Caller, call: &Target) -> Vec<RecordId> {
    let head = replica.records.read().load(&call.record);
    let id_of = |step: Name| {
        let step = step.within(&call.record.tenant);
        let trace = replica.records.read().load(&step)?;
        call.names.opened_id(&step, &trace.id).ok().filter(|id| may_see(caller, call, id) && !is_link(&id.operation))
    };
    head.iter().flat_map(|head| path::released(&head.terms)).filter_map(id_of).collect()
}

/// Whether a record is a transaction step, whose outcome should come with `receipt_fence`.
pub(crate) fn wants_receipt_fence(terms: &Terms) -> bool {
    terms.is_step() && terms.recovery.is_some_and(|recovery| recovery.on_failure == OnFailure::Receipt)
}

//! The terms that make a record a call, a step or an item, for its first attempt and for each further one.

use super::{attempts, calls, checks, items, path};
use crate::{
    data::{Attempt, Feature, Function, Grant, Head, Moment, Path, Progress, Request, Steps, Terms},
    rules::{
        restore::{backup_calls, first_effect, losses},
        state::State,
    },
};

/// Adds the role that a claim asks for to the terms of a first attempt. It adds nothing for a plain key.
pub(crate) fn assign(state: &impl State, request: &Request<'_>, terms: &mut Terms, moment: Moment) {
    let kind = &request.kind;
    terms.steps = kind.has_steps().then(Steps::default);
    terms.step_of = kind.step_of().map(|of| of.request);
    terms.each = items::first_terms(state, request, moment);
    terms.check = checks::of_attempt(state, request, None, moment.at);
    if let Some((runner, call)) = kind.runner().zip(kind.call()).filter(|_| terms.recovery.is_some()) {
        let attempt = Feature::CallProgress.is_on(state.globals()).then_some(Attempt::Unreported);
        let progress =
            Progress { attempt, supports: call.supports, origin: call.origin.clone(), ..Progress::default() };
        terms.function = Some(Function { progress, ..Function::new(runner, moment) });
    }
}

/// Prepares `terms`, a copy of the head's, for the attempt after its grant. `function` is what a first attempt would get.
pub(crate) fn carry_over(
    state: &impl State,
    request: &Request<'_>,
    (head, grant): (&Head, &Grant),
    function: Option<Function>,
    terms: &mut Terms,
    moment: Moment,
) {
    terms.check = checks::of_attempt(state, request, Some(head), moment.at);
    if let Some(steps) = &mut terms.steps {
        steps.is_incomplete = losses::may_lack_steps(state, steps, grant);
        steps.restored_by = backup_calls::is_covered(state, head).then(|| losses::loss(state).floor);
        // The steps may be another request's. Their own claims tell that, and list them again.
        if terms.is_inferred && !grant.fingerprints.matches(&request.claim.fingerprints) {
            steps.started.clear();
        }
    }
    if let Some(mut new) = function {
        if terms.is_call() {
            let tenant = &request.claim.record.tenant;
            new.progress = attempts::begin(state, tenant, head, new.progress.supports, moment.at);
        }
        calls::take_over(state, terms, grant, new);
        first_effect::decide(state, &request.claim.record, terms, moment);
    }
    terms.path = if Feature::Functions.is_on(state.globals()) { path::restarted(terms) } else { Path::default() };
}

//! The stricter rules for a request with steps: it must finish, unless a `once` step was interrupted.

use super::{Ending, Evidence, Finding, Verdict, by_counts, endless_wait, refusal};
use crate::{
    call::{Call, Unsettled},
    steps::{NamedStep, Place, StepKind},
};

/// So many failed attempts show that the handler can't finish the request.
const ATTEMPTS_MIN: usize = 3;
const FROM_RESULTS: &str = "A retry doesn't run finished steps again, so use only what they return, and make ids, \
    times and reads inside steps.";

pub(super) fn judge(evidence: &Evidence) -> Finding {
    let ending = || if evidence.ending.is_success() { unexplained_loss(evidence) } else { unsuccessful(evidence) };
    fault(evidence).or_else(ending).unwrap_or_else(|| by_counts(evidence))
}

/// What keeps the request from finishing, other than an interrupted `once` step.
pub(super) fn fault(evidence: &Evidence) -> Option<Finding> {
    let held = || evidence.unsettled.iter().find_map(|open| wrongly_held(open, evidence));
    let waiting = || match evidence.ending {
        Ending::GaveUp(..) => endless_wait(evidence.calls),
        Ending::Final(_) => None,
    };
    diverged(evidence).or_else(held).or_else(waiting)
}

fn diverged(evidence: &Evidence) -> Option<Finding> {
    let held = evidence.unsettled.iter().find(|open| open.is_diverged).map(|open| open.reason.as_str());
    let reported = evidence.calls.iter().find_map(Call::divergence).filter(|_| !evidence.ending.is_success());
    let reason = reported.or(held)?;
    let reason = reason.split(';').next().unwrap_or(reason).trim_start_matches(crate::call::DIVERGED);
    Some(Finding::new(Verdict::Stuck, format!("the retry took another path: {reason}")).because(
        "A check, a branch or a step's id outside the steps has another result in a retry, for example because it sees \
         the first attempt's effects. Move it into a step, and use that step's result.",
    ))
}

/// The last claim that started this record as a step.
fn last_start<'a>(open: &Unsettled, calls: &'a [Call]) -> Option<(&'a Call, NamedStep)> {
    let own = calls.iter().filter(|call| call.record.as_ref() == Some(&open.record));
    own.rev().find_map(|call| Some((call, NamedStep::started_by(call)?)))
}

fn wrongly_held(open: &Unsettled, evidence: &Evidence) -> Option<Finding> {
    let (claim, step) = last_start(open, evidence.calls)?;
    let failure = evidence.calls.iter().find(|call| call.at > claim.at && call.is_failure() && call.ends(claim));
    let is_undisturbed = evidence.calm_since.is_some_and(|since| claim.at > since);
    if let Some(failure) = failure.filter(|_| is_undisturbed && (open.is_held || step.is_optional)) {
        return Some(failing(&step, failure));
    }
    let missing = evidence.profile.names(evidence.runs, |effect, runs| runs < 1.0 && effect.is_in(&step.name));
    let is_left_behind = step.is_optional && !evidence.profile.is_durable && evidence.ending.is_success();
    if is_left_behind && step.kind != StepKind::Once && !missing.is_empty() {
        return Some(Finding::new(Verdict::Stuck, format!("{step} is held, and {missing} did not happen")).because(
            "The step is optional, and nothing runs it after the response. Make it required, or use a durable function.",
        ));
    }
    (open.is_held && step.kind != StepKind::Once && (!step.is_optional || evidence.profile.is_durable)).then(|| {
        match failure {
        Some(failure) if evidence.attempts() >= ATTEMPTS_MIN => failing(&step, failure),
        _ if step.kind == StepKind::Resend => Finding::new(Verdict::Stuck, format!("{step} is held")).because(format!(
            "The window of {step} ended before the retry, which comes a few minutes later by Semel's clock. Set it to \
             nearly the time for which the provider remembers keys."
        )),
        _ => Finding::new(Verdict::Stuck, format!("{step} is held: {}", open.reason)),
    }
    })
}

fn failing(step: &NamedStep, failure: &Call) -> Finding {
    let reason = failure.details.reason.as_ref().map(|reason| format!(": {reason}")).unwrap_or_default();
    Finding::new(Verdict::Stuck, format!("{step} fails in the retry{reason}"))
        .because(format!("In a retry, {step} fails although nothing is injected. {FROM_RESULTS}"))
}

/// A held step excuses its own effects, but not those of a step that has finished.
fn unexplained_loss(evidence: &Evidence) -> Option<Finding> {
    let Evidence { profile, unsettled, .. } = evidence;
    let has_finished = |step: &NamedStep| {
        evidence.has_started(step) && unsettled.iter().all(|open| open.record.operation != step.name)
    };
    let lost = profile.names(evidence.runs, |effect, runs| {
        runs < 1.0 && !effect.places.is_empty() && effect.places.iter().all(|own| own.step().is_some_and(has_finished))
    });
    let is_certain = unsettled.iter().all(|open| profile.is_counted(&open.record.operation));
    let detail = format!("the client got {} without {lost}", evidence.ending.reply().summary());
    (is_certain && !lost.is_empty()).then(|| Finding::new(Verdict::Lost, detail))
}

fn unsuccessful(evidence: &Evidence) -> Option<Finding> {
    let Evidence { calls, unsettled, ending, .. } = evidence;
    let is_optional = |open: &Unsettled| last_start(open, calls).is_some_and(|(_, step)| step.is_optional);
    if let Some(open) = unsettled.iter().find(|open| open.is_held && !open.has_steps && !is_optional(open)) {
        return Some(evidence.held(open));
    }
    let is_held = unsettled.iter().any(|open| open.is_held && open.has_steps);
    match ending {
        Ending::Final(_) if !is_held => return refusal::judge(evidence),
        Ending::GaveUp(..) if !is_held && evidence.attempts() < ATTEMPTS_MIN => return Some(ending.undecided()),
        _ => {}
    }
    let attempt = &calls[calls.iter().rposition(Call::starts_attempt)?..];
    let failure = attempt
        .iter()
        .find(|call| call.is_failure() && !attempt.iter().any(|claim| claim.details.is_optional && call.ends(claim)));
    let step =
        failure.and_then(|failure| attempt.iter().filter(|claim| failure.ends(claim)).find_map(NamedStep::started_by));
    Some(match step.zip(failure) {
        Some((step, failure)) => failing(&step, failure),
        None => {
            let place = Place::join(&Place::at(failure.or(attempt.last())?.at, calls));
            Finding::new(Verdict::Stuck, format!("every retry fails; the last got {}", ending.reply().summary()))
                .because(format!("In a retry, the handler fails {place}. {FROM_RESULTS}"))
        }
    })
}

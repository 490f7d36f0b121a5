//! Names the cause of a failure: from the place of an effect where that is known, and otherwise from the calls.

use super::{Evidence, Verdict};
use crate::{
    call::Call,
    profile::PlacedEffect,
    scenario::Scenario,
    settings::Settings,
    steps::{NamedStep, Place, StepKind},
};

fn first_effect<'a>(evidence: &Evidence<'a>, is_chosen: fn(f64) -> bool) -> Option<&'a PlacedEffect> {
    evidence.profile.effects.iter().zip(evidence.runs).find(|(_, runs)| is_chosen(**runs)).map(|(effect, _)| effect)
}

pub(super) fn of_repeat_in_steps(evidence: &Evidence) -> Option<String> {
    let PlacedEffect { name, places } = first_effect(evidence, |runs| runs > 1.0)?;
    // Without one record for all attempts, the mistake is not in the handler.
    let mut attempts = evidence.calls.iter().filter(|call| call.starts_attempt());
    let first = attempts.next().filter(|_| *evidence.scenario != Scenario::StoreDown)?;
    if attempts.any(|call| call.operation() == first.operation() && call.record != first.record) {
        return None;
    }
    let starts =
        |step: &NamedStep| evidence.calls.iter().filter_map(NamedStep::started_by).filter(|own| own == step).count();
    let place = places.iter().max_by_key(|place| place.step().map_or(usize::MAX, starts))?;
    let Place::In(step) = place else {
        return Some(format!(
            "The count of {name} changes {place}, and a retry runs that code again. Put it in a step."
        ));
    };
    let mut started = evidence.calls.iter().filter_map(NamedStep::started_by);
    if let Some(other) = started.find(|own| !evidence.profile.steps.contains(own)) {
        let usual =
            format!("The count of {name} usually changes {place}, but this request also ran a step with another name");
        return Some(match evidence.scenario.fails_a_dependency() {
            true => format!("{usual}, `{}`. Fall back only after a definite refusal.", other.name),
            false => format!("{usual}, `{}`. Take the same steps in every attempt.", other.name),
        });
    }
    let is_released = evidence.calls.iter().any(|call| call.name == "release" && call.operation() == step.name);
    let advice = match step.kind {
        _ if starts(step) == 1 && evidence.attempts() > 1 && !evidence.scenario.fails_a_dependency() => {
            return Some(format!(
                "The count of {name} changes outside a step, next to `{}`. Put it in a step.",
                step.name
            ));
        }
        StepKind::Transaction => {
            "but is not rolled back with it. Write only through the connection that the step gives you, and give any \
             other effect a step of its own"
        }
        StepKind::Resend => {
            "and the step's key does not deduplicate it. A resend step may make only calls that carry its key, so pass \
             the key on, or give this effect a step of its own"
        }
        StepKind::Retry => "which may run any number of times. Use another kind of step",
        StepKind::Once if is_released => {
            "which reported no effect after it had acted. Let the error itself end the step"
        }
        StepKind::Once if evidence.scenario.fails_a_dependency() => {
            "which repeats a call whose outcome is unknown. Remove the retry loop, or turn off the library's retries"
        }
        StepKind::Once => "which ran again under another id. Give it an id that is the same in every attempt",
    };
    // A durable function reports the end of a step only with its next call.
    let or_after = if evidence.profile.is_durable { " or right after it" } else { "" };
    Some(format!("The count of {name} changes {place}{or_after}, {advice}."))
}

pub(super) fn of_loss(evidence: &Evidence) -> Option<String> {
    let PlacedEffect { name, places } = first_effect(evidence, |runs| runs < 1.0)?;
    let usual = format!("The count of {name} usually changes {}", Place::join(places));
    let mut steps = places.iter().filter_map(Place::step).peekable();
    let is_skipped = steps.peek().is_some() && !steps.any(|step| evidence.has_started(step));
    let is_in_transaction = places.iter().filter_map(Place::step).any(|step| step.kind == StepKind::Transaction);
    let has_committed =
        evidence.profile.effects.iter().zip(evidence.runs).any(|(other, runs)| *runs >= 1.0 && other.places == *places);
    Some(if is_in_transaction && !is_skipped && (has_committed || !evidence.scenario.fails_a_dependency()) {
        format!(
            "{usual}, but does not commit with it. A retry skips a committed step, with its after-commit hooks and \
             background tasks. Move the effect to a later step."
        )
    } else if evidence.scenario.fails_a_dependency() {
        format!(
            "{} does not stop the request. Wait for the call, check its status, and let its error end the step or \
             the handler.",
            evidence.injected_failure()
        )
    } else if places.is_empty() || !evidence.calls.iter().any(|call| call.name == "complete") {
        return None;
    } else if is_skipped {
        format!("{usual}, which the retry has skipped. Let only the results of steps decide which steps run.")
    } else {
        format!(
            "{usual}, but the handler does not wait for it, as with a thread or a background task. Finish the effect \
             inside a step."
        )
    })
}

/// The usual reason for this verdict, where the steps don't show one.
pub(crate) fn likely(
    scenario: &Scenario,
    verdict: Verdict,
    calls: &[Call],
    settings: &Settings,
) -> Option<&'static str> {
    Some(match (verdict, scenario) {
        (Verdict::Leaked, Scenario::OtherUser) => {
            "Both users share one key space. Set `principal` to the id of the authenticated user, or list the header \
             that identifies users in `credential_headers`."
        }
        (Verdict::Leaked, _) => {
            "The recorded response is replayed before the caller is authenticated. Put the idempotency middleware \
             inside authentication, or give the proxy an `auth_url`."
        }
        (Verdict::Lost, Scenario::OtherUser) => {
            "Something takes the two users' requests for one, such as a provider that gets the client's own key. Pass \
             it the downstream key."
        }
        (Verdict::Lost, Scenario::ChangedBody) => {
            "The request is not compared with the first one that had its key. Make the body part of the fingerprint."
        }
        (Verdict::Lost, _) if calls.iter().any(|call| call.got("in_progress") || call.got("indeterminate")) => {
            "The application answers with a success although the key is in progress or held. Answer 409."
        }
        (Verdict::Lost, Scenario::StoreDown) => "The application hides the store's error behind a success. Answer 503.",
        (Verdict::Lost, _) => {
            "The request counts as done before its effect is durable, as with a background task, a commit after the \
             response, or a key that is saved first. Finish the effect first, or write it to an outbox in the same \
             transaction. If it is only slow, raise --wait."
        }
        (Verdict::Held, _)
            if calls.iter().any(|call| call.got("conflict")) && calls.iter().any(|call| call.name == "complete") =>
        {
            "Nobody can settle this key: a response without the effect, such as a redirect to the login page, was \
             recorded, and the retry counts as another request. Authenticate before the key is claimed, and set \
             `principal` to the user's id."
        }
        (Verdict::Broken, Scenario::Plain) => {
            "The test has slowed this request down to see its steps. Look for a timer that undoes or refuses something \
             while the steps go on."
        }
        (Verdict::Broken, _) => {
            "The counts are right, but --check finds wrong data. Look for an id, a time or a read that differs between \
             attempts."
        }
        (Verdict::Twice, _) => cause_of_repeat(scenario, calls, settings),
        _ => return None,
    })
}

fn cause_of_repeat(scenario: &Scenario, calls: &[Call], settings: &Settings) -> &'static str {
    let grants: Vec<_> = calls.iter().filter(|call| call.got("new")).collect();
    let mut pairs = grants.iter().enumerate().flat_map(|(at, one)| grants[..at].iter().map(move |other| (one, other)));
    let taken_over = pairs.clone().filter(|(one, other)| one.record == other.record);
    let methods: Vec<_> = taken_over.filter_map(|(one, _)| one.answer.as_ref()?.on_failure.as_deref()).collect();
    match scenario {
        Scenario::RenewedCredentials => {
            "The principal changes with the token, so the retry counts as another user's request. Use the user's id."
        }
        Scenario::NoCredentials => {
            "A retry whose login has expired runs again as a guest's request. Answer 401 before the key is claimed."
        }
        Scenario::ChangedBody if !calls.is_empty() && calls.iter().all(|call| !call.got("conflict")) => {
            "The body is part of the key, so one key ran two requests. Put the body into the fingerprint instead."
        }
        Scenario::StoreDown => "The application runs without protection while the store is down. Answer 503 instead.",
        Scenario::DroppedConnection if settings.gateway.is_some() && methods.is_empty() => {
            "The gateway sends the request again when its connection breaks, and the proxy can't see that. Turn its \
             retries off."
        }
        Scenario::Concurrent | Scenario::Overlap if calls.is_empty() => {
            "Two copies both ran: the key is ignored, or both found it unused. Take the key atomically, in a place that all instances share."
        }
        Scenario::Exchange(..) if grants.len() == 1 => {
            "The handler repeats a call whose outcome is unknown. Send an idempotency key, or don't retry the call."
        }
        _ if calls.is_empty() => {
            "Nothing remembers that the effect has happened: the application ignores the key, saves it after the \
             effect, or lets its lock expire. Commit the key and the effect in one transaction, or use Semel."
        }
        _ if calls.iter().any(|call| call.name == "release") => {
            "The key was freed after the effect. A guest's 401, a 307, NoEffect and each status in `release` say that \
             nothing happened. Take the status out of `release`, or let a handler that has acted answer otherwise."
        }
        _ if grants.iter().filter_map(|grant| grant.answer.as_ref()).any(|answer| answer.has_steps) => {
            "The effect is outside a step, so a retry runs it again. If it is inside one, check that a `resend` step \
             passes its key on, and that a `transaction` step writes only through the connection that it is given."
        }
        _ if methods.contains(&"receipt") => {
            "With on_failure=receipt a retry runs the handler again, and this effect is not in the receipt's \
             transaction. Write it through the receipt's connection, or to an outbox there."
        }
        _ if methods.contains(&"resend") => {
            "With on_failure=resend a retry runs the handler again, and this effect was not deduplicated. Send the \
             downstream key to the provider in every attempt. If the provider has no keys, use hold."
        }
        _ if methods.contains(&"retry") => "on_failure=retry says that a repeat is harmless. If it isn't, use hold.",
        _ if pairs.any(|(one, other)| one.operation() == other.operation() && one.record != other.record) => {
            "The retry claimed another record than the first attempt. Key and principal must be the same in every attempt."
        }
        _ => "The effect is outside the protected code, so it also happens for a retry. Move it inside.",
    }
}

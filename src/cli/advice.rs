//! Spells the server's `actions` for a request as commands that a person can paste.

use semel_api::service::view::advice::way_out;
use semel_core::json::Json;

use super::{
    args::Connection,
    records::note,
    requests::{Part, needs_older_sdk, step_name, steps_of, waiting_steps},
    show::{self, member},
    subject::{arguments, quoted},
};

/// The most steps that get commands.
const STEPS_MAX: usize = 3;

fn offers(record: &Json, action: &str) -> bool {
    matches!(record.member("actions"), Some(Json::Array(all)) if all.iter().any(|one| one.as_str() == Some(action)))
}

/// Says what to do about requests with this `held`.
pub(super) fn note_way_out(connection: &Connection, held: &str) {
    if let Some(advice) = way_out(held) {
        note(connection, &format!("Held ({held}): {advice}"));
    }
}

/// Prints the commands for a request that needs a person or waits. `label` is one that no other request has.
pub(super) fn print(connection: &Connection, request: &Json, tenant: Option<&str>, label: Option<&str>) {
    if connection.json || !matches!(Part::of(request), Part::NeedsPerson | Part::Waiting) {
        return;
    }
    let label = label.filter(|text| !text.starts_with('-') && show::printable(text) == *text);
    let tenant = tenant.map(|name| format!("--tenant={} ", quoted(name))).unwrap_or_default();
    let line = |meaning: &str, command: String| eprintln!("  {meaning:16} {}", show::printable(&command));
    if Part::of(request) == Part::Waiting {
        // A step is woken through its call.
        if !waiting_steps(request).is_empty() {
            note(connection, "It waits for an outcome, and goes on by itself. Nobody has to act.");
            line("Look again now:", format!("semel wake {tenant}{}", arguments(request)));
        }
        return;
    }
    let name = tenant + &label.map_or_else(|| arguments(request), quoted);
    let steps = steps_of(request).iter().filter(|step| offers(step, "completed")).take(STEPS_MAX);
    let mut questions: Vec<_> = steps.map(|step| (step, Some(step_name(step)))).collect();
    if request.member("has_steps").is_none() && offers(request, "completed") {
        questions.push((request, None));
    }
    for (record, step) in &questions {
        let subject = step.as_ref().map_or("it".to_owned(), |step| format!("the step `{step}`"));
        note(connection, &format!("Find out whether {subject} took effect."));
        let step = step.as_ref().map(|step| format!("--step={} ", quoted(step))).unwrap_or_default();
        let resolve = |verdict| format!("semel resolve {step}{verdict} --evidence=TEXT {name}");
        line("It happened:", resolve("--completed=RESULT_FILE"));
        if offers(record, "no_effect") {
            line("It didn't:", resolve("--no-effect"));
        } else if offers(record, "declined") {
            line("It didn't:", "too early to tell, because it may still be on its way; look again later".to_owned());
        }
        if offers(record, "declined") && (step.is_empty() || offers(record, "no_effect")) {
            line("It was refused:", resolve("--declined=null"));
        }
    }
    let held = member(request, "held");
    if held != "step" || questions.is_empty() {
        note_way_out(connection, &held);
    }
    if held.is_empty() && member(request, "next") == "retry" && questions.is_empty() {
        let advice = if needs_older_sdk(request) {
            "Only the SDKs of 0.6.0 can run its remaining steps. Use one, or finish it by hand and resolve it."
        } else {
            "No retry has come. Have its caller send it again, or finish it by hand and resolve it."
        };
        note(connection, advice);
    }
    if offers(request, "continue") {
        line(
            if held == "restored" { "It is not new:" } else { "Let it go on:" },
            format!("semel continue --reason=TEXT {name}"),
        );
    }
}

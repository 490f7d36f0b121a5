//! Tells a person what to do next. Each command works for the caller, in the state that the view shows.

use std::collections::BTreeSet;

use semel_core::id::RecordId;

use super::entry::{Entry, Kind, Status};
use crate::{
    auth::{Caller, Method, People},
    service::{
        held::triage::Action,
        request::{is_link, route},
    },
};

/// The most pieces of advice in one view.
const ADVICE_MAX: usize = 8;

/// Why a call that has [unknown items](crate::service::held::triage::Triage::has_unknown_items) needs a person.
pub(super) const UNKNOWN_ITEMS: &str = "A restore may have lost which of its items ran after the backup, so it starts \
    no more of them until you decide. If you run the unknown items, those that ran in the gap run a second time. If \
    you hold them, none runs until a person has settled it, as from the provider's export.";

const RESPONSE_HINT: &str = "Retries get this response: its body in RESULT_FILE, a STATUS such as 201, and a TYPE such \
    as application/json. If it has a Location, add --header Location=URL.";

/// One thing to do.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Advice {
    /// The [full name](Entry::full_name) of what it is about.
    pub subject: String,
    /// What to find out first. It is empty if the view's summary says that.
    pub text: String,
    /// The choices.
    pub commands: Vec<Command>,
    /// What to put in the place of the commands' words in capitals, if that is not plain.
    pub hint: Option<&'static str>,
    /// Whether a page must show the text, because none of its forms says the same.
    pub is_warning: bool,
}

/// A command for a POSIX shell.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Command {
    /// When to choose it.
    pub meaning: &'static str,
    /// The command without the tenant and the record's name.
    pub text: String,
    /// The record whose name follows.
    pub record: Option<RecordId>,
}

/// One word of a POSIX shell.
pub fn quoted(text: &str) -> String {
    let is_plain = text.starts_with(|c: char| c.is_ascii_alphanumeric())
        && text.chars().all(|c| c.is_ascii_alphanumeric() || "-_=./:@".contains(c));
    if is_plain { text.to_owned() } else { format!("'{}'", text.replace('\'', r"'\''")) }
}

/// Why a request with this `held` needs a person, and what helps. None if the cause is in a step or an inner call.
pub(super) fn way_out(held: &str) -> Option<&'static str> {
    Some(match held {
        "stopped" => "Somebody has stopped it. No further step starts until it is continued.",
        "overdue" => "It has kept failing for a day, or has waited for 28 days. Fix the cause, and then continue it.",
        "lapses" => {
            "Its process keeps dying or hanging, so it is tried ever more rarely. Fix the cause, and continue it."
        }
        "verdict" => {
            "It keeps failing since a verdict, so the value in that verdict may be wrong. Correct it, and the call goes on."
        }
        "code" => {
            "Its code fails in the same way in every attempt. Deploy a fix, and it goes on. After a day of failures, \
             also continue it."
        }
        "unsupported" => {
            "Its worker can't restore its context. Give the worker's client the caller's context hook and a current SDK, \
             and it goes on."
        }
        "diverged" => {
            "A deploy has changed its steps: the code no longer reaches one of an earlier attempt. Deploy code that \
             does, with any new step behind `steps.added`, and it goes on. If the step was removed on purpose, continue \
             the call and skip the step. One that was only renamed then runs again under its new name, and if you skip \
             a fallback, the step that it replaced may run too."
        }
        "contradicted" => {
            "An earlier attempt at a step succeeded after its check had said no. The effect may have happened twice, or \
             the call has acted on a wrong refusal. Look at the provider and mend it, and then continue the call."
        }
        "restored" => {
            "A restore may have lost an attempt at it. If it is new and has had no effect, leave it: it goes on after \
             `semel cluster end-quarantine --all-recorded`. If it is from the backup, and no such call has acted, \
             finished or been cancelled in the gap, run `semel cluster trust-calls`. Otherwise check its effects, and \
             then continue it or end it by hand. Skip steps only if the code has not changed: a renamed step would run \
             again."
        }
        "other_name" => {
            "It may have run under another name before a restore. Search by its content, and settle its open steps. If \
             one of its steps took effect under its own downstream key, continue it. Otherwise end it by hand: as \
             having had no effect if nothing ran, or else as completed once you have performed its missing steps."
        }
        _ => return None,
    })
}

/// The advice on a view's entries.
pub(super) fn of(entries: &[Entry], caller: &Caller) -> Vec<Advice> {
    let may = |method| caller.permit(method).is_ok();
    let subject = &entries[0];
    let items = entries.iter().filter(|step| step.held_items > 0 && may(Method::List)).map(held_items);
    let questions = entries.iter().filter(|entry| entry.is_in_question).map(|entry| question(entry, caller));
    // One such decision may cover every held item, so it comes before them.
    let mut first: Vec<_> = unknown_items(entries).collect();
    let mut decisions: Vec<_> =
        questions.chain(corrections(entries)).chain(continuations(entries)).chain(last_resorts(entries)).collect();
    if !may(Method::Resolve) && first.len() + decisions.len() > 0 {
        first.clear();
        let text = "Settling it takes a token with the `reconcile` permission.".to_owned();
        decisions = vec![Advice { is_warning: true, ..about(subject, text, Vec::new()) }];
    }
    let mut all: Vec<_> = first.into_iter().chain(items).chain(decisions).take(ADVICE_MAX).collect();
    if subject.status == Status::Waiting && subject.kind == Kind::Request && may(Method::Wake) {
        let wake = command("Look again now", "semel wake".to_owned(), &subject.record.id);
        all.push(about(subject, String::new(), vec![wake]));
    }
    all
}

fn about(entry: &Entry, text: String, commands: Vec<Command>) -> Advice {
    Advice { subject: entry.full_name.clone(), text, commands, ..Advice::default() }
}

fn command(meaning: &'static str, text: String, record: &RecordId) -> Command {
    Command { meaning, text, record: Some(record.clone()) }
}

fn verdict(entry: &Entry, meaning: &'static str, flags: &str) -> Command {
    let step = entry.request.as_ref().map(|_| format!("--step={} ", quoted(&entry.name))).unwrap_or_default();
    let record = entry.request.as_ref().unwrap_or(&entry.record.id);
    command(
        meaning,
        format!("semel resolve {step}{flags} --version={} --evidence=TEXT", entry.record.version.0),
        record,
    )
}

fn continuation(call: &Entry, meaning: &'static str, flags: &str) -> Command {
    let text = format!("semel continue {flags}--version={} --reason=TEXT", call.record.version.0);
    command(meaning, text, &call.record.id)
}

fn held_items(step: &Entry) -> Advice {
    let text = format!("semel list --needs-person --operation={}", quoted(step.record.id.operation.as_str()));
    about(step, String::new(), vec![Command { meaning: "The held items", text, record: None }])
}

/// The verdicts on a record that is in question.
fn question(entry: &Entry, caller: &Caller) -> Advice {
    let (triage, it) = (&entry.record.recovery.triage, &entry.full_name);
    if let Some(other) = entry.record.investigation.as_ref().filter(|other| other.actor != caller.actor(None)) {
        let checker = People::default().name(&other.actor);
        let text = format!("{} is checking {it}, and has reserved it until {}.", checker, other.deadline.text());
        return about(entry, text, Vec::new());
    }
    let may_be_dropped = triage.offers(Action::Declined) && entry.is_optional && entry.is_passed_over();
    if may_be_dropped && entry.record.reason.as_ref().is_some_and(|reason| reason.0 == "unfinished") {
        let done = verdict(entry, "It is done", "--completed=RESULT_FILE");
        let commands = vec![done, verdict(entry, "Drop it", "--declined=null")];
        return about(
            entry,
            format!("Decide whether {it} is still wanted. A later step may have undone it."),
            commands,
        );
    }
    let (mut text, done) = match entry.is_read() {
        true => (format!("Decide what {it} returns."), "It has a result"),
        false => (format!("Find out whether {it} took effect."), "It happened"),
    };
    let is_route = entry.kind == Kind::Request
        && !entry.record.recovery.is_durable
        && route(entry.record.id.operation.as_str()).is_some();
    let response = if is_route { " --status=STATUS --content-type=TYPE" } else { "" };
    let result = if entry.kind == Kind::Item { "" } else { "=RESULT_FILE" };
    let mut commands = vec![verdict(entry, done, &format!("--completed{result}{response}"))];
    if triage.offers(Action::NoEffect) && !entry.is_read() {
        commands.push(verdict(entry, "It didn't", "--no-effect"));
    }
    match triage.no_effect_at {
        Some(at) => {
            text += &format!(" If you can't find it, look again after {}: it may still be on its way.", at.text())
        }
        None if may_be_dropped => {
            text += " No worker retries it, because a later step may have undone it. If it took effect after its undo, undo it by hand.";
            commands.push(verdict(entry, "It didn't; drop it", "--declined=null"));
        }
        None if triage.offers(Action::Declined) => commands.push(verdict(entry, "It was refused", "--declined=null")),
        None => {}
    }
    Advice { hint: is_route.then_some(RESPONSE_HINT), ..about(entry, text, commands) }
}

/// R90: the steps whose values may be what their calls keep failing on.
fn corrections(entries: &[Entry]) -> impl Iterator<Item = Advice> {
    let calls = entries.iter().filter(|call| call.record.recovery.triage.fails_after_verdict);
    let calls: BTreeSet<_> = calls.map(|call| &call.record.id).collect();
    let steps = entries.iter().filter(move |step| step.request.as_ref().is_some_and(|call| calls.contains(call)));
    steps.filter(|step| step.record.recovery.triage.offers(Action::Correct)).map(|step| {
        let value = match step.ending {
            Some(Status::Refused) => r#"--declined="$(cat RESULT_FILE)" --correct"#,
            _ => "--completed=RESULT_FILE --correct",
        };
        let text = format!("Compare the value of {} with what the code expects.", step.full_name);
        about(step, text, vec![verdict(step, "Correct it", value)])
    })
}

/// R79: the two ways on for a call whose items a restore may have lost.
fn unknown_items(entries: &[Entry]) -> impl Iterator<Item = Advice> {
    entries.iter().filter(|call| call.record.recovery.triage.has_unknown_items()).map(|call| {
        let choice = |meaning, word| continuation(call, meaning, &format!("--unknown-items={word} "));
        about(call, String::new(), vec![choice("Risk repeats", "run"), choice("Settle each", "hold")])
    })
}

/// The calls that a person can let go on. Continuing a stopped call continues those inside it.
pub(super) fn calls_to_continue(entries: &[Entry]) -> impl Iterator<Item = &Entry> {
    let is_stopped = entries[0].status == Status::Stopped;
    let calls = entries.iter().filter(move |call| call.depth == 0 || !(is_stopped && call.status == Status::Stopped));
    let ways = [Action::Continue, Action::SkipSteps, Action::RunItems, Action::HoldItems];
    calls.filter(move |call| ways.into_iter().any(|way| call.record.recovery.triage.offers(way)))
}

fn continuations(entries: &[Entry]) -> impl Iterator<Item = Advice> {
    calls_to_continue(entries).filter(|call| call.record.recovery.triage.offers(Action::Continue)).map(move |call| {
        let has_conflict = |step: &Entry| step.has_conflict() && step.request.as_ref() == Some(&call.record.id);
        let meaning = match call.record.recovery.held {
            Some("step") if entries.iter().any(has_conflict) => "Go on without the items that repeat an id",
            Some("restored") => "It is not new",
            Some("step") if call.record.completed_at.is_some() => "It is still wanted, and nothing has undone it",
            _ => "Let it go on",
        };
        about(call, String::new(), vec![continuation(call, meaning, "")])
    })
}

/// R69: a person can decline the step of a stopped or overdue call, so that its function undoes the earlier ones.
/// R95: the same goes for an item that was released, at any time.
fn last_resorts(entries: &[Entry]) -> impl Iterator<Item = Advice> {
    let calls = entries.iter().filter(|call| matches!(call.record.recovery.held, Some("stopped" | "overdue")));
    let given_up: BTreeSet<_> = calls.map(|call| &call.record.id).collect();
    let steps = entries.iter().filter(move |step| match step.kind {
        Kind::Step => step.request.as_ref().is_some_and(|call| given_up.contains(call)) && !step.is_in_question,
        Kind::Item => step.status == Status::OnHold,
        Kind::Request | Kind::InnerCall => false,
    });
    let can_decline = |step: &&Entry| {
        let (record, recovery) = (&step.record, &step.record.recovery);
        let is_free = recovery.triage.no_effect_at.is_none() && record.investigation.is_none();
        recovery.triage.offers(Action::Declined)
            && is_free
            && recovery.items.is_none()
            && !is_link(&record.id.operation)
    };
    steps.filter(can_decline).map(|step| {
        let text =
            format!("To give up {}, first make sure that it has had no effect and will have none.", step.full_name);
        about(step, text, vec![verdict(step, "Give it up", "--declined=null")])
    })
}

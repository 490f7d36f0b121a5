//! Sums up the entries of a view: how the request is doing, why, and what happens next.

use semel_core::id::{RecordId, Time};
use semel_records::{
    data::{OnFailure, StateWord, WHILE_OPEN},
    rules::call::attempts::LAPSES_LISTED,
};

use super::{
    advice::{self, Advice},
    entry::{self, Entry, Group, Kind, Status},
    timeline::{self, Event},
};
use crate::{
    auth::{Caller, Method},
    service::{answer::Record, held::triage::WaitsFor},
};

/// With more steps than this, or a longer text, the line of steps only counts the completed ones.
const NAMED_STEPS_MAX: usize = 6;
const STEPS_CHARS_MAX: usize = 64;

const BY_HAND: &str =
    "It is not a durable function, so no worker runs its remaining steps. Do them by hand, and end it.";

/// The request that a view's record is a part of.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Outer {
    /// Its record.
    pub id: RecordId,
    /// Its operation and its labels.
    pub title: String,
}

/// What a person is shown of a record.
#[derive(Clone, Debug, PartialEq)]
pub struct View {
    /// The record, and then its steps in the order in which they began. An inner call is followed by its own, and a
    /// step by its first held items.
    pub entries: Vec<Entry>,
    /// The request that it is a part of.
    pub outer: Option<Outer>,
    /// What a person can do, the most urgent first.
    pub advice: Vec<Advice>,
    /// Whether the caller may see arguments and results.
    pub may_read: bool,
}

impl View {
    /// `entries` starts with the record that was asked for.
    pub fn new(mut entries: Vec<Entry>, outer: Option<Outer>, caller: &Caller) -> Self {
        // What holds up a step or an inner call holds up the calls around it. `below` has that for each depth.
        let mut below: Vec<Option<Status>> = vec![None; entries.iter().map(|it| it.depth).max().unwrap_or(0) + 2];
        for entry in entries.iter_mut().rev() {
            let inside = below[entry.depth + 1].take();
            // A held inner call has no row of its own, also while an attempt at its outer call runs.
            let is_running_in_vain = entry.status == Status::InProgress && inside == Some(Status::NeedsPerson);
            if matches!(entry.status, Status::Waiting | Status::Finishing) || is_running_in_vain {
                entry.status = inside.unwrap_or(entry.status);
            }
            // An inner call that no call waits for, such as a skipped one, counts and is listed by itself.
            let is_awaited =
                entry.kind == Kind::InnerCall && entry.ending.is_none() && entry.record.recovery.outer_call.is_some();
            match entry.status {
                _ if is_awaited && entry.is_held() => below[entry.depth] = Some(Status::NeedsPerson),
                Status::ItemsHeld => drop(below[entry.depth].get_or_insert(Status::ItemsHeld)),
                _ => {}
            }
        }
        // R79: the decision on a call's unknown items covers those that were running at the backup.
        let undecided = entries.iter().filter(|call| call.record.recovery.triage.has_unknown_items());
        let undecided: Vec<_> = undecided.map(|call| Some(call.record.id.clone())).collect();
        for item in entries.iter_mut().filter(|it| it.kind == Kind::Item && undecided.contains(&it.request)) {
            item.is_in_question &= item.record.reason.as_ref().is_none_or(|reason| reason.0 != "restored");
        }
        let advice = advice::of(&entries, caller);
        Self { entries, outer, advice, may_read: caller.permit(Method::GetOutcome).is_ok() }
    }

    /// The entry of the record that was asked for.
    pub fn subject(&self) -> &Entry {
        &self.entries[0]
    }

    /// That record.
    pub fn record(&self) -> &Record {
        &self.subject().record
    }

    /// The name of one of the view's records.
    pub fn name_of<'a>(&'a self, id: &'a RecordId) -> &'a str {
        self.entries.iter().find(|entry| entry.record.id == *id).map_or(id.operation.as_str(), |entry| &entry.name)
    }

    /// A request's operation and labels, or a step's name.
    pub fn title(&self) -> String {
        if self.subject().kind == Kind::Request { entry::title(self.record()) } else { self.subject().name.clone() }
    }

    /// The record's own steps and inner calls.
    pub fn steps(&self) -> impl Iterator<Item = &Entry> + Clone {
        self.entries.iter().filter(|entry| entry.depth == 1 && entry.kind != Kind::Item)
    }

    /// The step that holds the request, or else the request.
    pub fn focus(&self) -> &Entry {
        let is_cause = |entry: &&Entry| entry.kind == Kind::Step && entry.is_held();
        self.entries.iter().find(is_cause).unwrap_or(self.subject())
    }

    /// What has happened, oldest first.
    pub fn timeline(&self) -> Vec<Event> {
        timeline::of(&self.entries)
    }

    /// The steps on one line. The names of completed ones never push another one out of a table's cell.
    pub fn steps_line(&self) -> String {
        let line = |names_completed: bool| {
            let named = self.steps().filter_map(|step| {
                let mark = match (step.status, step.status.group()) {
                    (Status::Completed, _) => return names_completed.then(|| step.name.clone()),
                    (Status::ItemsHeld, _) => "items held",
                    (_, Group::Held) => "held",
                    (_, Group::Awaiting | Group::Finishing) => "open",
                    (status, _) => status.as_str(),
                };
                Some(format!("{} ({mark})", step.name))
            });
            let mut names: Vec<_> = named.collect();
            match self.steps().count() - names.len() {
                0 => {}
                done => names.insert(0, format!("{done} done")),
            }
            names.join(", ")
        };
        let whole = (self.steps().count() <= NAMED_STEPS_MAX).then(|| line(true));
        whole.filter(|text| text.chars().count() <= STEPS_CHARS_MAX).unwrap_or_else(|| line(false))
    }

    /// What happens next in a few words, which may end with a time. None unless its last attempt has failed or it waits.
    pub fn next(&self) -> Option<(String, Option<Time>)> {
        let Entry { record, status, ending, .. } = self.subject();
        let recovery = &record.recovery;
        let outlook = recovery.outlook.filter(|_| record.state == StateWord::Indeterminate);
        let runs_at = outlook.and_then(|outlook| outlook.runs_at);
        let words = |text: &str| Some((text.to_owned(), None));
        let from = |who: &str| Some((format!("{who} from"), runs_at));
        match status {
            _ if recovery.triage.has_unknown_items() => words("run or hold its unknown items"),
            _ if let Some(held) = recovery.held.filter(|held| !matches!(*held, "step" | "inner_call")) => {
                words(&format!("held: {held}"))
            }
            _ if self.focus().has_conflict() => words("continue"),
            _ if recovery.held == Some("step") || self.focus().depth > 0 => words("resolve a step"),
            _ if recovery.triage.fails_after_verdict => words("correct a verdict"),
            Status::NeedsPerson if let Some(count) = recovery.lapses.filter(|count| *count >= LAPSES_LISTED) => {
                words(&format!("tried rarely: {count} attempts have died"))
            }
            Status::NeedsPerson if recovery.held.is_some() || runs_at == Some(WHILE_OPEN) => words("held: inner call"),
            Status::ItemsHeld => words("resolve its held items"),
            Status::OnHold => words("waits for its call"),
            _ if runs_at == Some(WHILE_OPEN) => words("waits for a call inside it"),
            Status::Waiting => Some(("waits until".to_owned(), recovery.waiting.as_ref().map(|it| it.until))),
            _ if runs_at.is_some() && self.has_no_worker() => words("finish by hand"),
            Status::NeedsPerson if runs_at.is_some() && !self.subject().is_passed_over() => {
                words("held: no retry has come")
            }
            Status::NeedsPerson | Status::Abandoned => words("resolve"),
            Status::Finishing if ending.is_some() => words("a worker runs a step"),
            Status::Finishing if runs_at.is_some() => from("a worker"),
            // Under `hold`, only an optional step that never ran gets another attempt.
            Status::AwaitsRetry => match outlook?.on_failure {
                method if method == OnFailure::Hold || recovery.has_steps => from("go on"),
                method => from(method.as_str()),
            },
            _ => None,
        }
    }

    /// Whether it is, or belongs to, a request with steps outside a durable function. What a restore has left of a call
    /// looks the same, but any retry finishes that.
    fn has_no_worker(&self) -> bool {
        let Record { recovery, reason, .. } = self.record();
        let is_such_step = recovery.step_count > Some(0) && recovery.triage.waits_for == Some(WaitsFor::Retry);
        (is_such_step || (recovery.has_steps && !recovery.is_durable))
            && reason.as_ref().is_none_or(|reason| reason.0 != "restored")
    }

    /// What the state means, and who must act. It has no owner's error text, so a notification can carry it.
    pub fn summary(&self) -> String {
        let Entry { record, ending, status, .. } = self.subject();
        let end = ending.map(|ending| match (ending, record.state) {
            (Status::Cancelled, _) => "The key was cancelled. Nothing has happened under it, and no request will run.",
            (Status::Refused, StateWord::Completed) => "It was refused. Retries get the same refusal.",
            (Status::Refused, _) => "It was refused. The refusal is no longer stored.",
            (Status::Completed, StateWord::Completed) => "It has completed. Retries get the recorded result.",
            (Status::Completed, _) => "It has completed. Its result is no longer stored.",
            _ => "It has finished, but its record no longer tells whether it succeeded or was refused.",
        });
        let rest = self.obstacle().or_else(|| (Some(*status) != *ending).then(|| self.progress()));
        [end.map(str::to_owned), rest].into_iter().flatten().collect::<Vec<_>>().join(" ")
    }

    /// Why a person is needed.
    fn obstacle(&self) -> Option<String> {
        let subject = self.subject();
        let cause =
            self.entries.iter().filter(|entry| entry.kind != Kind::Item || entry.depth == 0).find_map(|entry| {
                let text = entry.is_held().then(|| self.cause(entry)).flatten()?;
                Some(if entry.kind == Kind::InnerCall {
                    format!("The inner call `{}` is held. {text}", entry.name)
                } else {
                    text
                })
            });
        let held_items: usize = self.entries.iter().map(|entry| entry.held_items).sum();
        cause.or_else(|| match subject.record.recovery.held {
            Some("inner_call") => Some("A call inside it needs a person. Once that one has ended, it goes on.".into()),
            Some(_) if self.steps().any(|step| step.is_in_question) => {
                Some("One of its steps may have taken effect, and its code no longer runs that step.".into())
            }
            Some(_) => Some("One of its steps is held, and your token doesn't cover that step.".into()),
            None if subject.is_held() && self.has_no_worker() => Some(BY_HAND.into()),
            None if subject.is_held() && subject.ending.is_some() => Some("An optional step is still open.".into()),
            None if subject.is_held() => {
                Some("No retry has come. Have its caller send it again with the same key, or settle it by hand.".into())
            }
            None if held_items > 0 => Some(format!(
                "Nobody knows whether {held_items} of its items took effect. It finishes once a person has settled them."
            )),
            None => None,
        })
    }

    /// The same for one held entry, unless that is held only for what is inside it, or for lack of a retry.
    fn cause(&self, entry: &Entry) -> Option<String> {
        let (Record { recovery, reason, .. }, it) = (&entry.record, entry.phrase());
        if recovery.triage.has_unknown_items() {
            // The decision ends a stop too, which whoever takes it must know.
            let other = recovery.held.filter(|held| matches!(*held, "stopped" | "contradicted"));
            let other = other.and_then(advice::way_out).map(|text| format!("{text} ")).unwrap_or_default();
            return Some(other + advice::UNKNOWN_ITEMS);
        }
        if recovery.has_steps {
            let held = match recovery.held {
                None | Some("code" | "overdue") if recovery.triage.fails_after_verdict => "verdict",
                None if recovery.lapses >= Some(LAPSES_LISTED) => "lapses",
                held => held?,
            };
            return advice::way_out(held).map(str::to_owned);
        }
        let then = match &self.record().recovery {
            _ if entry.is_optional => "",
            call if call.is_durable => " Once that is settled, the call goes on by itself.",
            _ if self.has_no_worker() => " After that, do its remaining steps by hand, because no worker runs them.",
            _ if entry.kind == Kind::Request => match recovery.outlook.map(|outlook| outlook.on_failure) {
                Some(OnFailure::Resend | OnFailure::Retry) => " No further attempt is allowed until that is settled.",
                _ => " Retries are blocked until that is settled.",
            },
            _ => "",
        };
        let reason = reason.as_ref().map_or("", |reason| &reason.0);
        Some(match recovery.outlook.and_then(|outlook| outlook.runs_at) {
            _ if recovery.has_asked => format!("A person is needed for {it}: {reason}"),
            _ if reason == "unfinished" => format!("Nothing will run {it}, which has had no effect."),
            Some(_) if entry.depth == 0 && !entry.is_passed_over() => return None,
            _ => format!("Nobody knows whether {it} took effect.{then}"),
        })
    }

    /// What an open record that needs no person does.
    fn progress(&self) -> String {
        let Entry { record, status, ending, .. } = self.subject();
        let names = |is_wanted: fn(&Entry) -> bool| {
            let steps = self.steps().filter(|step| is_wanted(step)).take(NAMED_STEPS_MAX);
            steps.map(Entry::phrase).reduce(|all, next| format!("{all} and {next}"))
        };
        match status {
            Status::InProgress => "It is running.".to_owned(),
            Status::OnHold => "It has had no effect, and runs again when its call goes on.".to_owned(),
            _ if self.entries.iter().any(|it| it.record.recovery.items.is_some_and(|items| items.open > 0)) => {
                "Some of its items have no outcome yet. Those that a worker can't send again will need a person.".into()
            }
            Status::Waiting => {
                let place = names(|step| step.status == Status::Waiting).map(|names| format!(" in {names}"));
                format!(
                    "It waits for an outcome{}, and goes on by itself. Nobody has to act.",
                    place.unwrap_or_default()
                )
            }
            Status::Finishing if ending.is_some() => "A worker will run its remaining optional steps.".to_owned(),
            Status::Finishing if let Some(inner) = names(|it| it.kind == Kind::InnerCall && it.ending.is_none()) => {
                format!("It waits for {inner}, and then goes on by itself.")
            }
            Status::Finishing => "A worker goes on with it. If it stays here, check that one is running.".to_owned(),
            _ if self.has_no_worker() => BY_HAND.to_owned(),
            _ if record.recovery.has_steps => "It stopped between its steps. A retry goes on from there.".to_owned(),
            _ => {
                let until = record.recovery.outlook.and_then(|outlook| outlook.resend_until);
                let until = until.map(|at| format!(" until {}", at.text())).unwrap_or_default();
                format!("It is not known whether it took effect. A retry can take it over{until}.")
            }
        }
    }
}

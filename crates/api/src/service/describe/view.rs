//! Sums up the entries of a view: how the request is doing, why, and what happens next.

use std::collections::BTreeMap;

use semel_core::id::{RecordId, Time};
use semel_records::{
    data::{OnFailure, StateWord, WHILE_OPEN},
    rules::call::attempts::LAPSES_LISTED,
};

use super::{
    advice::{self, Advice},
    entry::{Entry, Group, Kind, Status},
    names,
    timeline::{self, Event, FreedStep},
};
use crate::{
    auth::{Caller, Method},
    service::{answer::Record, held::triage::WaitsFor},
};

/// With more steps than this, or a longer text, the line of steps only counts the completed ones.
const NAMED_STEPS_MAX: usize = 6;
const STEPS_CHARS_MAX: usize = 64;
/// The most entries that a sentence names.
const PHRASES_MAX: usize = 3;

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
    /// step by its first held and failing items.
    pub entries: Vec<Entry>,
    /// The latest items that have had a verdict. Only the timeline shows them.
    pub settled_items: Vec<Entry>,
    /// Whether there may be more of those.
    pub may_lack_items: bool,
    /// The steps that a verdict has freed. Only the timeline shows them.
    pub freed_steps: Vec<FreedStep>,
    /// The request that it is a part of.
    pub outer: Option<Outer>,
    /// What a person can do, the most urgent first.
    pub advice: Vec<Advice>,
    /// Whether the caller may see arguments and results.
    pub may_read: bool,
    /// What people call each actor of the histories.
    pub actor_names: BTreeMap<String, String>,
}

impl View {
    /// `entries` starts with the record that was asked for.
    pub fn new(entries: Vec<Entry>, outer: Option<Outer>, caller: &Caller) -> Self {
        let listed = entries.len();
        Self::with_settled_items(entries, listed, outer, caller)
    }

    /// The same, where the settled items follow the first `listed` entries.
    pub(super) fn with_settled_items(
        mut entries: Vec<Entry>,
        listed: usize,
        outer: Option<Outer>,
        caller: &Caller,
    ) -> Self {
        names::add_full_names(&mut entries, outer.as_ref().map(|outer| outer.title.as_str()));
        let settled_items = entries.split_off(listed);
        // What holds up a step or an inner call holds up the calls around it. `below` has that for each depth.
        let mut below: Vec<Option<Status>> = vec![None; entries.iter().map(|it| it.depth).max().unwrap_or(0) + 2];
        let mut fails_below = vec![false; below.len()];
        for entry in entries.iter_mut().rev() {
            let inside = below[entry.depth + 1].take();
            let is_tried = matches!(entry.status, Status::Waiting | Status::Finishing | Status::InProgress);
            entry.is_failing |= std::mem::take(&mut fails_below[entry.depth + 1]) && is_tried;
            // A held inner call has no row of its own, also while an attempt at its outer call runs.
            let is_running_in_vain = entry.status == Status::InProgress && inside == Some(Status::NeedsPerson);
            if matches!(entry.status, Status::Waiting | Status::Finishing) || is_running_in_vain {
                entry.status = inside.unwrap_or(entry.status);
            }
            // An inner call that no call waits for, such as a skipped one, counts and is listed by itself.
            let is_awaited =
                entry.kind == Kind::InnerCall && entry.ending.is_none() && entry.record.recovery.outer_call.is_some();
            fails_below[entry.depth] |= entry.is_shown_as_failing() && (is_awaited || entry.kind != Kind::InnerCall);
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
        let may_read = caller.permit(Method::GetOutcome).is_ok();
        Self {
            entries,
            settled_items,
            may_lack_items: false,
            outer,
            advice,
            may_read,
            actor_names: BTreeMap::new(),
            freed_steps: Vec::new(),
        }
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

    /// Its [title](Entry::title).
    pub fn title_of<'a>(&'a self, id: &'a RecordId) -> &'a str {
        self.entries.iter().find(|it| it.record.id == *id).map_or(id.operation.as_str(), |entry| &entry.title)
    }

    /// Its [full name](Entry::full_name).
    pub fn full_name_of<'a>(&'a self, id: &'a RecordId) -> &'a str {
        self.entries.iter().find(|it| it.record.id == *id).map_or(id.operation.as_str(), |entry| &entry.full_name)
    }

    /// The request and those of its inner calls that a person can let go on, in one way or another.
    pub fn calls_to_continue(&self) -> impl Iterator<Item = &Entry> {
        advice::calls_to_continue(&self.entries)
    }

    /// A request's operation and labels, or a step's name.
    pub fn title(&self) -> String {
        self.subject().title.clone()
    }

    /// The record's own steps and inner calls.
    pub fn steps(&self) -> impl Iterator<Item = &Entry> + Clone {
        self.entries.iter().filter(|entry| entry.depth == 1 && entry.kind != Kind::Item)
    }

    /// The step that holds the request, or else the call that has reported a failure, or else the request.
    pub fn focus(&self) -> &Entry {
        let is_cause = |entry: &&Entry| entry.kind == Kind::Step && entry.is_held();
        let has_failed = |call: &&Entry| call.is_shown_as_failing() && call.record.recovery.failing_ms.is_some();
        let failing = || self.entries.iter().find(has_failed).filter(|_| self.subject().is_shown_as_failing());
        self.entries.iter().find(is_cause).or_else(failing).unwrap_or(self.subject())
    }

    /// What has gone wrong, in the words of its owner if there are any.
    pub fn note(&self) -> Option<String> {
        match self.focus() {
            call if call.kind == Kind::InnerCall => Some(format!("{}: {}", call.title, call.note()?)),
            // Its items have errors of their own.
            _ if self.entries[1..].iter().any(|step| step.held_items + step.failing_items > 0) => {
                self.subject().note().filter(|_| self.subject().is_held())
            }
            _ => self.subject().note(),
        }
    }

    /// How a sentence about the view's record refers to one of its entries. Only what is plainly its own goes by a short name.
    fn phrase(&self, entry: &Entry) -> String {
        match entry.kind {
            Kind::Request => "the request".to_owned(),
            Kind::InnerCall => format!("the inner call `{}`", names::in_sentence(&entry.title)),
            kind if entry.request.as_ref() == Some(&self.record().id) => {
                format!("the {} `{}`", kind.as_str(), names::in_sentence(&entry.title))
            }
            _ => format!("the {}", entry.full_name),
        }
    }

    /// The same for some of its entries.
    fn phrases<'a>(&self, entries: impl Iterator<Item = &'a Entry>) -> Option<String> {
        let mut phrases: Vec<_> = entries.map(|entry| self.phrase(entry)).collect();
        let rest = phrases.split_off(phrases.len().min(PHRASES_MAX)).len();
        phrases.extend((rest > 0).then(|| format!("{rest} more")));
        let last = phrases.pop()?;
        Some(if phrases.is_empty() { last } else { format!("{} and {last}", phrases.join(", ")) })
    }

    /// What has happened, oldest first.
    pub fn timeline(&self) -> Vec<Event> {
        timeline::of(self.entries.iter().chain(&self.settled_items), &self.freed_steps, self.subject())
    }

    /// The steps on one line. The names of completed ones never push another one out of a table's cell.
    pub fn steps_line(&self) -> String {
        let line = |names_completed: bool| {
            let named = self.steps().filter_map(|step| {
                let mark = match (step.status, step.status.group()) {
                    (Status::Completed, _) => return names_completed.then(|| step.title.clone()),
                    (_, Group::Awaiting | Group::Finishing) if !step.is_failing => "open",
                    _ => step.state_name(),
                };
                Some(format!("{} ({mark})", step.title))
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
            _ if let Some(call) = self.calls_to_continue().next().filter(|_| *status != Status::ItemsHeld) => {
                let needs_verdict = |step: &Entry| step.is_in_question && step.reason.as_deref() != Some("unfinished");
                match self.entries.iter().find(|step| needs_verdict(step)) {
                    Some(step) if step.record.recovery.has_asked => words("continue, or resolve a step"),
                    Some(_) => words("resolve a step"),
                    None if call.depth > 0 => words("continue an inner call"),
                    None if let Some(count) = recovery.lapses.filter(|count| *count >= LAPSES_LISTED) => {
                        words(&format!("tried rarely: {count} attempts have died"))
                    }
                    None => words("continue"),
                }
            }
            _ if recovery.held == Some("step") || (self.focus().depth > 0 && self.focus().is_held()) => {
                words("resolve a step")
            }
            _ if recovery.triage.fails_after_verdict => words("correct a verdict"),
            Status::NeedsPerson if let Some(count) = recovery.lapses.filter(|count| *count >= LAPSES_LISTED) => {
                words(&format!("tried rarely: {count} attempts have died"))
            }
            Status::NeedsPerson if recovery.held.is_some() || runs_at == Some(WHILE_OPEN) => words("held: inner call"),
            Status::ItemsHeld => words("resolve its held items"),
            Status::OnHold if self.subject().is_failing => words("its call tries it again"),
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
                let own = (entry.kind == Kind::InnerCall).then(|| {
                    format!("The inner call `{}` is {}. ", names::in_sentence(&entry.title), entry.state_name())
                });
                // The advice is for the first held inner call only, so say that there are others.
                let calls = self.steps().filter(|call| call.kind == Kind::InnerCall && call.is_held()).count();
                let all = (calls > 1).then(|| format!("{calls} calls inside it need a person. "));
                Some(String::from_iter([all, own, Some(text)].into_iter().flatten()))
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
            None if held_items > 0 => {
                let rest = self.failing_items().map(|text| format!(" But {text}")).unwrap_or_default();
                let end = if rest.is_empty() { "It finishes once a person has settled them." } else { "Settle them." };
                Some(format!("Nobody knows whether {held_items} of its items took effect. {end}{rest}"))
            }
            None => None,
        })
    }

    /// What becomes of the items that have failed without an effect, if there are any.
    fn failing_items(&self) -> Option<String> {
        let count: usize = self.entries.iter().map(|entry| entry.failing_items).sum();
        let (verb, them) = if count == 1 { ("fails", "it") } else { ("fail", "them") };
        (count > 0).then(|| {
            format!(
                "{count} of its items {verb} without an effect. It can't finish until a retry succeeds, or a person \
                 declines {them}."
            )
        })
    }

    /// Where a record fails that workers still try.
    fn failure(&self) -> String {
        let (subject, call) = (self.subject(), self.focus());
        if subject.kind == Kind::Item {
            return "It has failed without an effect. Its call tries it again until it succeeds or is declined.".into();
        }
        let steps = self.entries[1..].iter().filter(|step| step.kind == Kind::Step && step.is_shown_as_failing());
        let place = self.phrases(steps).or_else(|| (call.depth > 0).then(|| self.phrase(call)));
        let place = place.map(|place| format!(" in {place}")).unwrap_or_default();
        let what = self.failing_items().unwrap_or_else(|| match call.record.recovery.failing_ms {
            Some(1..) => format!("It keeps failing{place}."),
            _ => format!("Its last attempt has failed{place}."),
        });
        let next = match call.status {
            Status::InProgress => "A new attempt is running.",
            _ if call.lacks_worker => "No worker has taken it again, so check that one is running.",
            _ => "A worker tries it again.",
        };
        format!("{what} {next} If the error lasts, fix its cause: after a day of failures the call is held.")
    }

    /// The same for one held entry, unless that is held only for what is inside it, or for lack of a retry.
    fn cause(&self, entry: &Entry) -> Option<String> {
        let (Record { recovery, reason, .. }, it) = (&entry.record, self.phrase(entry));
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
        let names = |is_wanted: fn(&Entry) -> bool| self.phrases(self.steps().filter(|step| is_wanted(step)));
        match status {
            _ if self.subject().is_failing => self.failure(),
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

//! Merges the histories of a request and of what is inside it, and puts their events into plain words.

use semel_core::id::Time;

use super::entry::{Entry, Kind, Status, without_link};
use crate::service::answer::HistoryEvent;

const BEGAN_TO_WAIT: &str = "began to wait";

/// Something that has happened.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Event {
    /// When.
    pub at: Time,
    /// The name of the entry that it happened to. None in the timeline of a single record.
    pub name: Option<String>,
    /// What happened, such as `started` or `refused`.
    pub what: &'static str,
    /// Who has made a decision.
    pub actor: Option<String>,
    /// The reason or the evidence.
    pub detail: Option<String>,
}

/// A step that has a history but no record.
#[derive(Clone, Debug, PartialEq)]
pub struct FreedStep {
    /// What the timeline calls it.
    pub name: String,
    /// Its attempts and verdicts.
    pub history: Vec<HistoryEvent>,
}

/// The timeline of a key that was freed, which has a history but no record.
pub fn of_free_key(history: &[HistoryEvent]) -> Vec<Event> {
    history.iter().filter(|event| event.kind != "begun").map(|event| worded(event, None)).collect()
}

/// The events of these entries of the view of `subject`.
pub(super) fn of<'a>(entries: impl Iterator<Item = &'a Entry>, freed: &[FreedStep], subject: &Entry) -> Vec<Event> {
    let mut events = Vec::new();
    for entry in entries {
        let name = match entry.kind {
            _ if entry.depth == 0 => subject.record.recovery.has_steps.then(|| "The request".to_owned()),
            Kind::Step | Kind::Item if entry.request.as_ref().is_some_and(|call| *call != subject.record.id) => {
                Some(entry.full_name.replace('`', ""))
            }
            _ => Some(entry.title.clone()),
        };
        for event in entry.history.iter().filter(|event| event.kind != "begun") {
            let shown = Event { name: name.clone(), ..worded(event, Some(entry)) };
            events.push(((event.at, event.index, rank_in_write(entry, event)), shown));
        }
    }
    for FreedStep { name, history } in freed {
        for event in history.iter().filter(|event| event.kind != "begun") {
            events.push(((event.at, event.index, 2), Event { name: Some(name.clone()), ..worded(event, None) }));
        }
    }
    events.sort_by_key(|(place, _)| *place);
    events.into_iter().map(|(_, event)| event).collect()
}

/// One write may hold a request's start, the results of running steps, new steps with or without their results, and the
/// request's result, in this order.
fn rank_in_write(entry: &Entry, event: &HistoryEvent) -> u8 {
    let starts_in_write = || entry.history.iter().any(|other| other.kind == "claimed" && other.index == event.index);
    match (entry.record.recovery.has_steps, event.kind) {
        (true, "claimed") => 0,
        (false, _) if !starts_in_write() => 1,
        (false, _) => 2,
        (true, _) => 3,
    }
}

/// The end of an entry's latest attempt. A key may have run and been freed before, or have run again after its window.
fn last_end(entry: &Entry) -> Option<&HistoryEvent> {
    entry.history.iter().rfind(|event| matches!(event.kind, "completed" | "released" | "suspended"))
}

/// Words for the end of an attempt that has no result. A history doesn't tell a wait from a failure, but the record does
/// for the last such event, and so for all with the same text. Only the parts of a call can wait.
fn without_result(event: &HistoryEvent, entry: Option<&Entry>) -> &'static str {
    let is_release = event.kind == "released";
    let failed = if is_release { "failed without an effect" } else { "failed with an unknown outcome" };
    let Some(entry) = entry.filter(|it| it.kind != Kind::Request || it.record.recovery.has_steps) else {
        return failed;
    };
    let recovery = &entry.record.recovery;
    let is_like_last = last_end(entry).is_some_and(|last| (last.kind, &last.detail) == (event.kind, &event.detail));
    match recovery.has_steps {
        _ if is_like_last && recovery.waiting.is_some() => BEGAN_TO_WAIT,
        false if is_like_last && recovery.has_asked => "asked for a person",
        false if is_like_last && recovery.items.is_none() => failed,
        true if is_like_last && recovery.failing_ms.is_some() => "failed",
        false if is_release => "ended without an effect",
        false if recovery.items.is_none() => "ended with an unknown outcome",
        _ => "did not finish",
    }
}

fn worded(event: &HistoryEvent, entry: Option<&Entry>) -> Event {
    let mut detail = event.detail.as_deref();
    let said = detail.filter(|_| event.kind == "resolved").and_then(|text| text.split_once(": "));
    let what = match (event.kind, said) {
        (_, Some((word, evidence))) => {
            detail = Some(evidence);
            match word {
                "unknown" => "checked without an answer",
                "corrected" => "corrected",
                "stopped" => "stopped",
                "continued" => "continued",
                "no_effect" => "found to have had no effect",
                _ => "settled",
            }
        }
        ("completed", _) => {
            let ended = entry.filter(|entry| last_end(entry) == Some(event));
            ended.and_then(|entry| entry.ending).unwrap_or(Status::Finished).name()
        }
        ("released" | "suspended", _) => without_result(event, entry),
        ("claimed", _) => "started",
        ("checkpointed", _) => "saved a checkpoint",
        ("lapsed", _) => "stopped responding",
        ("investigated", _) => "reserved",
        ("stale_fence", _) => "heard from an earlier attempt",
        ("forgotten", _) => "had its outcome erased",
        ("expired", _) => "reached the end of its replay window",
        (kind, _) => kind,
    };
    let is_decision = matches!(event.kind, "resolved" | "investigated" | "forgotten");
    Event {
        at: event.at,
        name: None,
        what,
        actor: event.actor.clone().filter(|_| is_decision),
        detail: detail.filter(|_| what != BEGAN_TO_WAIT).map(without_link),
    }
}

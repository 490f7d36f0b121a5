//! Merges the histories of a request and of what is inside it, and puts their events into plain words.

use semel_core::id::{Fence, Time};

use super::entry::{Entry, Status, without_link};
use crate::service::answer::HistoryEvent;

/// Something that has happened.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Event {
    /// When.
    pub at: Time,
    /// The name of the entry that it happened to. None in the timeline of a single record.
    pub name: Option<String>,
    /// What happened, such as `started` or `refused`.
    pub what: &'static str,
    /// Who has made a decision. The timeline of a single record names its owners too.
    pub actor: Option<String>,
    /// The owner's fence, in the timeline of a single record.
    pub fence: Option<Fence>,
    /// The reason or the evidence.
    pub detail: Option<String>,
}

/// The timeline of a key that was freed, which has a history but no record.
pub fn of_free_key(history: &[HistoryEvent]) -> Vec<Event> {
    history.iter().map(|event| worded(event, None, false)).collect()
}

pub(super) fn of(entries: &[Entry]) -> Vec<Event> {
    let has_steps = entries[0].record.recovery.has_steps;
    let mut events = Vec::new();
    for entry in entries {
        // A key may have run and been freed before, or have run again after its window.
        let last = entry.history.iter().rposition(|event| matches!(event.kind, "completed" | "released" | "suspended"));
        for (place, event) in entry.history.iter().enumerate().filter(|(_, it)| !has_steps || it.kind != "begun") {
            let mut shown = worded(event, (Some(place) == last).then_some(entry), has_steps);
            shown.name =
                has_steps.then(|| if entry.depth == 0 { "The request".to_owned() } else { entry.name.clone() });
            events.push(((event.at, event.index, rank_in_write(entry, event)), shown));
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

/// `ended` is the event's entry if this is the end of its latest attempt.
fn worded(event: &HistoryEvent, ended: Option<&Entry>, has_steps: bool) -> Event {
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
        ("completed", _) => ended.and_then(|entry| entry.ending).unwrap_or(Status::Finished).as_str(),
        ("released" | "suspended", _) if ended.is_some_and(|entry| entry.record.recovery.waiting.is_some()) => {
            detail = None;
            "began to wait"
        }
        // A history doesn't tell an earlier wait from a failure. The detail does.
        ("released", _) if has_steps => "had no result yet",
        ("suspended", _) if has_steps => "paused",
        ("claimed", _) if has_steps => "started",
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
        actor: event.actor.clone().filter(|_| is_decision || !has_steps),
        fence: event.fence.filter(|_| !has_steps),
        detail: detail.map(without_link),
    }
}

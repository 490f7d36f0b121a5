//! A request's timeline, and the last verdict in it.

use maud::{Markup, html};
use semel_core::id::Time;

use super::html::{relative, timestamp};
use crate::service::answer::HistoryEvent;

/// Older events are folded away.
const UNFOLDED_MAX: usize = 30;

/// The last verdict that a resolver or a person gave on the latest attempt, with its evidence.
pub(super) fn last_answer(events: &[HistoryEvent], now: Time) -> Option<Markup> {
    let mut attempt = events.iter().rev().take_while(|event| event.kind != "claimed");
    let event = attempt.find(|event| event.kind == "resolved")?;
    Some(html! {
        span.answer { (event.detail.as_deref().unwrap_or_default()) }
        span.hint { " (" @if let Some(actor) = &event.actor { (actor) ", " } (relative(event.at, now)) ")" }
    })
}

/// The events of a request and of its named steps, oldest first.
pub(super) fn timeline(histories: &[(Option<String>, Vec<HistoryEvent>)]) -> Markup {
    let mut events: Vec<_> = histories.iter().flat_map(|(step, all)| all.iter().map(move |one| (step, one))).collect();
    let has_steps = histories.len() > 1;
    events.retain(|(_, event)| !has_steps || event.kind != "begun");
    // One write may hold a step's result, followed by the next step's claim or the request's result.
    events
        .sort_by_key(|(step, event)| (event.at, event.index, has_steps && (step.is_none() || event.kind == "claimed")));
    let list = |events: &[(&Option<String>, &HistoryEvent)]| {
        html! {
            ol.timeline {
                @for (step, event) in events {
                    li {
                        span.hint { (timestamp(event.at)) } " "
                        @if has_steps { (step.as_deref().unwrap_or("The request")) " " }
                        strong { (name(event, has_steps)) }
                        @let is_decision = matches!(event.kind, "resolved" | "investigated" | "forgotten");
                        @if let Some(actor) = event.actor.as_ref().filter(|_| is_decision || !has_steps) { " by " (actor) }
                        @if let Some(fence) = event.fence.filter(|_| !has_steps) { span.hint { ", fence " (fence.0) } }
                        @if let Some(detail) = &event.detail { div { (detail) } }
                    }
                }
            }
        }
    };
    let (earlier, latest) = events.split_at(events.len().saturating_sub(UNFOLDED_MAX));
    html! {
        h2 { "Timeline" }
        @if !earlier.is_empty() { details { summary { "Earlier events: " (earlier.len()) } (list(earlier)) } }
        (list(latest))
    }
}

fn name(event: &HistoryEvent, has_steps: bool) -> &'static str {
    let says = |word| event.detail.as_ref().is_some_and(|detail| detail.starts_with(word));
    match event.kind {
        "resolved" if says("unknown") => "checked",
        "resolved" if says("stopped") => "stopped",
        "resolved" if says("continued") => "continued",
        "claimed" if has_steps => "started",
        "suspended" if has_steps => "interrupted",
        "lapsed" if has_steps => "stopped responding",
        "lapsed" => "lease expired",
        "stale_fence" => "stale fence used",
        "forgotten" => "outcome erased",
        kind => kind,
    }
}

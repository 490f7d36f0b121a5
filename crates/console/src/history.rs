//! A request's timeline, and the last verdict in it.

use maud::{Markup, html};
use semel_api::service::answer::HistoryEvent;
use semel_core::id::Time;

use super::html::{relative, timestamp};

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

/// The events of a request and of its named steps, oldest first. The steps are given in the order of their start.
pub(super) fn timeline(histories: &[(Option<String>, Vec<HistoryEvent>)]) -> Markup {
    let has_steps = histories.len() > 1;
    let mut events = Vec::new();
    for (step, all) in histories {
        let shown = all.iter().filter(|event| !has_steps || event.kind != "begun");
        events.extend(shown.map(|event| (rank_in_write(step.is_some(), event, all), step, event)));
    }
    events.sort_by_key(|(rank, _, event)| (event.at, event.index, *rank));
    let list = |events: &[(u8, &Option<String>, &HistoryEvent)]| {
        html! {
            ol.timeline {
                @for (_, step, event) in events {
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

/// One write may hold the request's start, the results of running steps, new steps with or without their results, and
/// the request's result, in this order. `history` is that of the event's record.
fn rank_in_write(is_step: bool, event: &HistoryEvent, history: &[HistoryEvent]) -> u8 {
    let starts_in_write = || history.iter().any(|other| other.kind == "claimed" && other.index == event.index);
    match (is_step, event.kind) {
        (false, "claimed") => 0,
        (true, _) if !starts_in_write() => 1,
        (true, _) => 2,
        (false, _) => 3,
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

#[cfg(test)]
mod tests {
    use semel_core::id::Position;

    use super::*;

    /// Each history has a name, which is empty for the request, and events with the position of their write.
    fn shown(histories: &[(&str, &[(u64, &'static str)])]) -> Vec<String> {
        let event = |&(index, kind): &(u64, &'static str)| HistoryEvent {
            at: Time(index / 2),
            index: Position(index),
            kind,
            actor: None,
            fence: None,
            detail: None,
        };
        let histories = Vec::from_iter(histories.iter().map(|(name, events)| {
            ((!name.is_empty()).then(|| (*name).to_owned()), events.iter().map(event).collect())
        }));
        let page = timeline(&histories).into_string().replace("<strong>", "");
        page.split("</span> ").skip(1).map(|item| item.split('<').next().unwrap().to_owned()).collect()
    }

    #[test]
    fn the_events_of_one_write_are_in_the_order_in_which_they_happened() {
        let order = shown(&[
            ("", &[(1, "claimed"), (3, "completed")]),
            ("cart", &[(1, "claimed"), (1, "completed")]),
            ("charge", &[(1, "claimed"), (2, "completed")]),
            ("rate", &[(2, "claimed"), (2, "completed")]),
            ("ship", &[(2, "claimed"), (3, "completed")]),
            ("total", &[(3, "claimed"), (3, "completed")]),
        ]);
        let steps = ["cart", "charge", "rate", "ship", "total"];
        let steps = steps.iter().flat_map(|step| [format!("{step} started"), format!("{step} completed")]);
        assert_eq!(order[1..order.len() - 1], Vec::from_iter(steps));
        assert_eq!([&order[0], &order[order.len() - 1]], ["The request started", "The request completed"]);
    }
}

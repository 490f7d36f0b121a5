//! A request's timeline, and the last verdict in it.

use maud::{Html, html};
use semel_api::{
    auth::People,
    service::describe::{entry::Entry, timeline::Event},
};
use semel_core::id::Time;

use super::html::{relative, timestamp};

/// Older events are folded away.
const UNFOLDED_MAX: usize = 30;

/// The last verdict that a resolver or a person gave on the latest attempt, with its evidence.
pub(super) fn last_answer(entry: &Entry, people: &People, now: Time) -> Option<Html> {
    let event = entry.last_answer()?;
    Some(html! {
        span.answer { (event.detail.as_deref().unwrap_or_default()) }
        span.hint { " (" @if let Some(actor) = &event.actor { (people.name(actor)) ", " } (relative(event.at, now)) ")" }
    })
}

pub(super) fn timeline(events: &[Event], people: &People) -> Html {
    let list = |events: &[Event]| {
        html! {
            ol.timeline {
                @for event in events {
                    li {
                        span.hint { (timestamp(event.at)) } " "
                        @if let Some(name) = &event.name { (name) " " }
                        strong { (event.what) }
                        @if let Some(actor) = &event.actor { " by " (people.name(actor)) }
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

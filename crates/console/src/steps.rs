//! The steps of a request: at a glance in a list, and with their results on its page.

use maud::{Html, html};
use semel_api::service::describe::{
    entry::{Entry, Kind, Status},
    view::View,
};

use super::{
    content,
    form::address,
    html::{self, badges, tone},
};

/// The most steps that a row names.
const GLANCE_MAX: usize = 8;
/// The style sheet indents no deeper.
const DEPTH_MAX: usize = 4;

/// The names in order, each marked with its state. Of a long list, the completed ones are left out.
pub(super) fn glance(view: &View) -> Html {
    let count = view.steps().count();
    let named = view.steps().filter(|step| count <= GLANCE_MAX || step.status != Status::Completed);
    let named: Vec<_> = named.take(GLANCE_MAX).collect();
    html! {
        @if count > 0 {
            ol.glance {
                @for step in &named {
                    @let name = if step.kind == Kind::InnerCall { &step.title } else { step.record.id.operation.as_str() };
                    li data-state=(tone(step)) title=(step.state_name()) { (name) }
                }
                @if named.len() < count { li.hint { (count) " steps in all" } }
            }
        }
    }
}

/// Each step with its result, or with why it is open. An inner call links to its own page.
pub(super) fn table(view: &View) -> Html {
    let row = |entry: &Entry| {
        let id = &entry.record.id;
        let name = html! {
            div.operation data-depth=(entry.depth.min(DEPTH_MAX)) {
                @if entry.kind == Kind::InnerCall { a href=(address("/console/record", id)) { (entry.title) } } @else { (entry.title) }
                @if entry.is_optional { span.hint { " (optional)" } }
            }
            // A narrow screen shows each row by itself.
            @if let Some(call) = entry.request.as_ref().filter(|call| **call != view.record().id && entry.ending.is_none()) {
                div.hint.operation data-depth=(entry.depth.min(DEPTH_MAX)) { "of " (view.full_name_of(call)) }
            }
        };
        let details = html! {
            div.prose {
                @if let Some(outcome) = entry.record.outcome.as_ref().filter(|_| entry.record.recovery.items.is_none()) { (content::result(outcome)) }
                @if let Some(note) = entry.note() { div { (note) } }
                @if entry.held_items > 0 { a href=(html::queue_of(id)) { "Show the held items" } }
            }
        };
        [name, badges(entry), details]
    };
    let rows = view.entries[1..].iter().map(row);
    html! { h2 { "Steps" } div.records id="steps" { (html::table(["Step", "State", "Result"], rows)) } }
}

//! Markup shared by the pages. `maud` escapes every value; nothing in the console bypasses it.

use maud::{Markup, Render, html};
use semel_api::service::{
    answer::Record, command::terms::AUTOMATIC_LABELS, held::triage::WaitsFor, identity::users::looks_hashed,
};
use semel_core::id::{Operation, RecordId, Time};
use semel_records::data::StateWord;

use super::{form::address, units};

/// Replaces control and bidirectional formatting characters, which could make a page read differently than it is.
pub(super) fn without_controls(page: &str) -> String {
    let is_bidi = |c| matches!(c, '\u{202a}'..='\u{202e}' | '\u{2066}'..='\u{2069}' | '\u{200e}' | '\u{200f}');
    page.replace(|c: char| is_bidi(c) || (c.is_control() && !matches!(c, '\n' | '\r' | '\t')), "\u{fffd}")
}

/// A table. Each cell repeats its heading, because narrow screens show rows as cards.
pub(super) fn table<const N: usize>(headings: [&str; N], rows: impl IntoIterator<Item = [Markup; N]>) -> Markup {
    html! {
        table.rows {
            thead { tr { @for heading in headings { th { (heading) } } } }
            tbody {
                @for row in rows {
                    tr { @for (heading, cell) in headings.into_iter().zip(row) { td data-name=(heading) { (cell) } } }
                }
            }
        }
    }
}

/// An entry of a description list.
pub(super) fn fact(name: &str, value: impl Render) -> Markup {
    html! { dt { (name) } dd { (value) } }
}

/// A hidden form field.
pub(super) fn hidden(name: &str, value: &str) -> Markup {
    html! { input type="hidden" name=(name) value=(value); }
}

/// Free text in a table cell, which may wrap anywhere.
pub(super) fn prose(text: &str) -> Markup {
    html! { div.prose { (text) } }
}

/// A date and time in UTC.
pub(super) fn timestamp(at: Time) -> Markup {
    let exact = semel_api::http::moment_text(at);
    html! { time datetime=(exact) { (exact.get(..19).unwrap_or(&exact).replace('T', " ")) " UTC" } }
}

/// A time relative to now, with the exact time as its tooltip.
pub(super) fn relative(at: Time, now: Time) -> Markup {
    let exact = semel_api::http::moment_text(at);
    html! { time datetime=(exact) title=(exact) { (units::relative(at, now)) } }
}

/// The coloured name of a state.
pub(super) fn state(state: StateWord) -> Markup {
    badge(if state == StateWord::Absent { "free" } else { state.as_str() })
}

/// The coloured state of a record.
pub(super) fn state_of(record: &Record) -> Markup {
    badge(status(record))
}

/// One word for how a request or a step is doing.
pub(super) fn status(record: &Record) -> &'static str {
    match record.recovery.triage.waits_for {
        _ if super::resolve::is_abandoned(record) => "abandoned",
        Some(WaitsFor::Person { .. }) => "needs_a_person",
        _ if record.recovery.waiting.is_some() => "waiting",
        Some(WaitsFor::Worker) => "finishing",
        Some(WaitsFor::Retry) => "awaits_a_retry",
        None if record.outcome.as_ref().is_some_and(|outcome| super::content::is_refusal(&outcome.headers)) => {
            "refused"
        }
        None if record.state == StateWord::Expired && record.reason.is_some() => "cancelled",
        None => record.state.as_str(),
    }
}

/// A word that the style sheet colours.
pub(super) fn badge(word: &str) -> Markup {
    html! { strong.state data-state=(word) { (word.replace('_', " ")) } }
}

/// An operation that wraps after separators, not inside words.
pub(super) fn operation(operation: &Operation) -> Markup {
    html! { div.operation { @for part in operation.as_str().split_inclusive(['/', '.', '_', ':']) { (part) wbr; } } }
}

/// A key that links to its record, with its principal unless that is a hash.
pub(super) fn key_link(id: &RecordId) -> Markup {
    titled_link(id, id.key.as_str())
}

pub(super) fn titled_link(id: &RecordId, title: &str) -> Markup {
    html! { div.key { a href=(address("/console/record", id)) { (title) } (principal(id)) } }
}

fn principal(id: &RecordId) -> Markup {
    let name = id.principal.as_str();
    html! { @if !name.is_empty() && !looks_hashed(name) { div.hint { "Principal: " (name) } } }
}

/// A link to a request, which goes by its labels if it has any.
pub(super) fn request_link(request: &Record) -> Markup {
    let names: Vec<_> = own_labels(request).map(|(name, value)| format!("{name} {value}")).collect();
    let (id, key) = (&request.id, request.id.key.as_str());
    html! {
        div.key {
            a href=(address("/console/record", id)) {
                @if names.is_empty() { code { (key) } } @else { span.names { (names.join(", ")) } }
            }
            @if !names.is_empty() { div.hint { code { (key) } } }
            (principal(id))
        }
    }
}

/// The labels that the application has chosen.
pub(super) fn own_labels(record: &Record) -> impl Iterator<Item = (&String, &String)> {
    record.labels.as_map().iter().filter(|(name, _)| !AUTOMATIC_LABELS.contains(&name.as_str()))
}

pub(super) fn labels<'a>(all: impl IntoIterator<Item = (&'a String, &'a String)>) -> Markup {
    html! { @for (name, value) in all { span.label { (name) ": " (value) } " " } }
}

/// Why a record is unresolved: the owner's own text, or an explanation of the server's code.
pub(super) fn reason(record: &Record) -> Option<&str> {
    record.reason.as_ref().map(|reason| match reason.0.as_str() {
        "owner" | "in_flight" | "unfinished" if record.recovery.waiting.is_some() => "Its outcome arrives later",
        "owner" => "Suspended by its owner",
        "in_flight" => "Suspended while the request was in flight",
        "lease_lapsed" | "abandoned" => "The lease expired before an outcome was recorded",
        "earlier_attempt" => "The last attempt had no effect, but an earlier one may have",
        "unfinished" if record.recovery.has_steps => "It stopped between its steps",
        "unfinished" => "It has had no effect so far",
        "restored" => "The cluster was restored from a backup",
        "other_name" => "The cluster was restored, and the request may have run under another downstream key",
        text => text,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn text_never_becomes_markup() {
        let field = without_controls(&hidden("a", "\"><script>&\u{202e}\u{7}").into_string());
        assert_eq!(field, "<input type=\"hidden\" name=\"a\" value=\"&quot;&gt;&lt;script&gt;&amp;\u{fffd}\u{fffd}\">");
    }
}

//! Html shared by the pages. `maud` escapes every value; nothing in the console bypasses it.

use maud::{Html, ToHtml, html};
use semel_api::service::{
    answer::Record,
    describe::{
        entry::{Entry, Status, own_labels},
        view::View,
    },
    identity::users::looks_hashed,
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
pub(super) fn table<const N: usize>(headings: [&str; N], rows: impl IntoIterator<Item = [Html; N]>) -> Html {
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
pub(super) fn fact(name: &str, value: impl ToHtml) -> Html {
    html! { dt { (name) } dd { (value) } }
}

/// A hidden form field.
pub(super) fn hidden(name: &str, value: &str) -> Html {
    html! { input type="hidden" name=(name) value=(value); }
}

/// Free text in a table cell, which may wrap anywhere.
pub(super) fn prose(text: &str) -> Html {
    html! { div.prose { (text) } }
}

/// A date and time in UTC.
pub(super) fn timestamp(at: Time) -> Html {
    let exact = semel_api::http::moment_text(at);
    html! { time datetime=(exact) { (exact.get(..19).unwrap_or(&exact).replace('T', " ")) " UTC" } }
}

/// A time relative to now, with the exact time as its tooltip.
pub(super) fn relative(at: Time, now: Time) -> Html {
    let exact = semel_api::http::moment_text(at);
    html! { time datetime=(exact) title=(exact) { (units::relative(at, now)) } }
}

/// The coloured name of a state.
pub(super) fn state(state: StateWord) -> Html {
    badge(if state == StateWord::Absent { "free" } else { state.as_str() })
}

/// How a record has ended, and how it is doing if that differs.
pub(super) fn badges(entry: &Entry) -> Html {
    html! {
        @if let Some(ending) = entry.ending.filter(|ending| *ending != entry.status) { (badge(ending.as_str())) " " }
        strong.state data-state=(tone(entry)) { (entry.state_name()) }
    }
}

/// The word by which the style sheet colours an entry's state.
pub(super) fn tone(entry: &Entry) -> &'static str {
    match entry.status {
        _ if entry.is_shown_as_failing() => "failing",
        Status::Abandoned => Status::NeedsPerson.as_str(),
        status => status.as_str(),
    }
}

/// A sentence of a view, with its names in backticks as code.
pub(super) fn sentence(text: &str) -> Html {
    html! { @for (place, part) in text.split('`').enumerate() { @if place % 2 == 1 { code { (part) } } @else { (part) } } }
}

/// What happens to a request next.
pub(super) fn next(view: &View) -> Option<Html> {
    view.next().map(|(words, at)| html! { (words) @if let Some(at) = at { " " (timestamp(at)) } })
}

/// The address of the queue for a record's operation.
pub(super) fn queue_of(id: &RecordId) -> String {
    let fields = [("tenant", id.tenant.as_str()), ("operation", id.operation.as_str())];
    format!("/console/queue?{}", form_urlencoded::Serializer::new(String::new()).extend_pairs(fields).finish())
}

/// A word that the style sheet colours.
pub(super) fn badge(word: &str) -> Html {
    html! { strong.state data-state=(word) { (word.replace('_', " ")) } }
}

/// An operation that wraps after separators, not inside words.
pub(super) fn operation(operation: &Operation) -> Html {
    html! { div.operation { @for part in operation.as_str().split_inclusive(['/', '.', '_', ':']) { (part) wbr; } } }
}

/// A key that links to its record, with its principal unless that is a hash.
pub(super) fn key_link(id: &RecordId) -> Html {
    titled_link(id, id.key.as_str())
}

pub(super) fn titled_link(id: &RecordId, title: &str) -> Html {
    html! { div.key { a href=(address("/console/record", id)) { (title) } (principal(id)) } }
}

pub(super) fn principal(id: &RecordId) -> Html {
    let name = id.principal.as_str();
    html! { @if !name.is_empty() && !looks_hashed(name) { div.hint { "Principal: " (name) } } }
}

/// A link to a request, which goes by its labels if it has any.
pub(super) fn request_link(request: &Record) -> Html {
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

/// A link to the request that a view's record is a part of.
pub(super) fn outer_link(view: &View) -> Html {
    html! {
        @if let Some(outer) = &view.outer {
            div.outer.prose { "Part of " a href=(address("/console/record", &outer.id)) { (outer.title) } }
        }
    }
}

pub(super) fn labels<'a>(all: impl IntoIterator<Item = (&'a String, &'a String)>) -> Html {
    html! { @for (name, value) in all { span.label { (name) ": " (value) } " " } }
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

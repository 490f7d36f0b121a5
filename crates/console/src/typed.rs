//! Form fields that keep what was typed into them when the form is shown again.

use maud::{Html, html};
use semel_core::{
    id::Tenant,
    refusal::{Code, Refusal},
};

use super::{
    form::{Form, address},
    html::{fact, hidden, prose, sentence},
    plans::is_final,
};

/// Whether the form can be corrected and sent again.
pub(super) fn is_correctable(refusal: &Refusal) -> bool {
    matches!(refusal.code, Code::InvalidArgument | Code::OutcomeTooLarge | Code::RequestTooLarge)
}

/// What was typed into a form that has failed. After a temporary error it can be sent again, which its `request_id`
/// makes safe.
pub(super) fn unsent(path: &str, form: &Form, refusal: &Refusal) -> Html {
    let texts = [
        ("result", "Result"),
        ("location", "Location"),
        ("body", "Body"),
        ("refusal", "Refusal"),
        ("evidence", "Evidence"),
        ("reason", "Reason"),
    ];
    let record = form.given("tenant").and_then(|name| Tenant::parse(name).ok()).zip(form.record(None).ok());
    html! {
        dl id="typed" {
            @if let Some(subject) = form.given("subject") { (fact("About", sentence(subject))) }
            @for (name, title) in texts { @if let Some(text) = form.given(name) { (fact(title, prose(text))) } }
        }
        form.inline method="post" action=(path) {
            @if !is_final(refusal) {
                @for (name, value) in form.fields() { (hidden(name, value)) }
                button { "Send again" }
            }
            @if let Some((tenant, name)) = record { a href=(address("/console/record", &name.within(tenant))) { "Open the record" } }
        }
    }
}

/// The form that was rejected or has only reserved its record, if there is one. Never the fields of an address: a link must not fill in a verdict.
#[derive(Clone, Copy, Default)]
pub(super) struct Typed<'a>(Option<&'a Form>);

impl<'a> Typed<'a> {
    pub(super) fn of(form: &'a Form) -> Self {
        Self(Some(form))
    }

    /// Nothing, unless the rejected form has these fields, which tell it from the others on its page.
    pub(super) fn with(self, fields: &[(&str, &str)]) -> Self {
        Self(self.0.filter(|form| fields.iter().all(|(name, value)| form.has(name) && form.text(name) == *value)))
    }

    /// Nothing, unless the rejected form has a field of this name.
    pub(super) fn having(self, name: &str) -> Self {
        Self(self.0.filter(|form| form.has(name)))
    }

    pub(super) fn is_some(self) -> bool {
        self.0.is_some()
    }

    pub(super) fn text_or(self, name: &str, default: &'a str) -> &'a str {
        self.0.filter(|form| form.has(name)).map_or(default, |form| form.text(name))
    }

    /// The content of a `textarea`. A browser drops a line break at its start.
    pub(super) fn lines(self, name: &str) -> Html {
        let text = self.text_or(name, "");
        html! { @if text.starts_with(['\r', '\n']) { "\n" } (text) }
    }

    pub(super) fn checkbox(self, name: &str) -> Html {
        html! { input type="checkbox" name=(name) value="1" checked[self.text_or(name, "") == "1"]; }
    }

    /// A radio button.
    pub(super) fn verdict(self, value: &str) -> Html {
        html! { input type="radio" name="verdict" value=(value) required checked[self.text_or("verdict", "") == value]; }
    }
}

//! Form fields that keep what was typed into them when the form is shown again.

use maud::{Markup, html};
use semel_core::refusal::{Code, Refusal};

use super::form::Form;

/// Whether the form can be corrected and sent again.
pub(super) fn is_correctable(refusal: &Refusal) -> bool {
    matches!(refusal.code, Code::InvalidArgument | Code::OutcomeTooLarge | Code::RequestTooLarge)
}

/// The form that was rejected, if there is one. Never the fields of an address: a link must not fill in a verdict.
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
    pub(super) fn lines(self, name: &str) -> Markup {
        let text = self.text_or(name, "");
        html! { @if text.starts_with(['\r', '\n']) { "\n" } (text) }
    }

    pub(super) fn checkbox(self, name: &str) -> Markup {
        html! { input type="checkbox" name=(name) value="1" checked[self.text_or(name, "") == "1"]; }
    }

    /// A radio button.
    pub(super) fn verdict(self, value: &str) -> Markup {
        html! { input type="radio" name="verdict" value=(value) required checked[self.text_or("verdict", "") == value]; }
    }
}

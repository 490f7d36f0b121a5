//! The steps of a request: at a glance in a list, and with their results on its page.

use std::collections::BTreeMap;

use maud::{Markup, html};
use semel_api::service::{
    answer::{Record, Step},
    command::terms::STEP_ID_LABEL,
    identity::step_names::step_name,
};
use semel_core::{
    id::{RecordId, Time, hex},
    json::Json,
};
use semel_records::data::StateWord;
use sha2::{Digest, Sha256};

use super::{
    content,
    html::{self, reason, state_of, status},
    recovery::next_step,
};

/// The most steps that a row names.
const GLANCE_MAX: usize = 8;

/// Names steps for people. The key of a step in a loop has only a hash of its id, which is often among the arguments.
#[derive(Default)]
pub(super) struct Names(BTreeMap<String, String>);

impl Names {
    pub(super) fn of(request: &Record) -> Self {
        let mut names = Self::default();
        if let Some(arguments) = request.recovery.kept_request.as_ref().and_then(|kept| Json::parse(&kept.0).ok()) {
            names.add_ids(&arguments);
        }
        names
    }

    /// `tests/vectors/step-keys.json` describes the hash.
    fn add_ids(&mut self, json: &Json) {
        let id = match json {
            Json::Array(items) => return items.iter().for_each(|item| self.add_ids(item)),
            Json::Object(members) => return members.iter().for_each(|(_, value)| self.add_ids(value)),
            Json::String(text) => text.clone(),
            other => other.to_text(),
        };
        self.0.insert(hex(&Sha256::digest(format!("{}:{id}", id.len()))), id);
    }

    pub(super) fn get(&self, step: &Record) -> String {
        let labelled =
            step.labels.as_map().get(STEP_ID_LABEL).map(|id| format!("{} for {id}", step.id.operation.as_str()));
        labelled.unwrap_or_else(|| self.of_id(&step.id))
    }

    pub(super) fn of_id(&self, step: &RecordId) -> String {
        let (operation, key) = (step.operation.as_str(), step.key.as_str());
        let id = key.split_once('/').and_then(|(_, hash)| self.0.get(hash));
        id.map_or_else(|| step_name(operation, key), |id| format!("{operation} for {id}"))
    }
}

pub(super) fn is_open(record: &Record) -> bool {
    matches!(record.state, StateWord::InProgress | StateWord::Indeterminate)
}

/// The names in order, each marked with its state. Of a long list, only the open ones are named.
pub(super) fn glance(steps: &[Step]) -> Markup {
    let named = steps.iter().map(|step| &step.record).filter(|step| steps.len() <= GLANCE_MAX || is_open(step));
    let named: Vec<_> = named.take(GLANCE_MAX).collect();
    html! {
        @if !steps.is_empty() {
            ol.glance {
                @for step in &named {
                    li data-state=(status(step)) title=(status(step).replace('_', " ")) { (step.id.operation.as_str()) }
                }
                @if named.len() < steps.len() { li.hint { (steps.len()) " steps in all" } }
            }
        }
    }
}

/// Each step with its result, or with what it waits for.
pub(super) fn table(request: &Record, names: &Names, now: Time) -> Markup {
    let rows = request.recovery.steps.iter().map(|Step { record, is_optional, call, .. }| {
        let name = html! { div.operation { (names.get(record)) @if *is_optional { span.hint { " (optional)" } } } };
        let details = html! {
            div.prose {
                @if let Some(call) = call { div { "The call of " (call.operation.as_str()) " with the key " (call.key.as_str()) } }
                @if let Some(outcome) = &record.outcome { (content::result(outcome)) }
                @if let Some(reason) = reason(record) { div { (reason) } }
                @if let Some(next) = next_step(record, now) { div.hint { (next) } }
            }
        };
        [name, state_of(record), details]
    });
    html! { h2 { "Steps" } div.records id="steps" { (html::table(["Step", "State", "Result"], rows)) } }
}

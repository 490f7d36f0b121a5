//! Confirms a person's decision in the words of the record's view.

use semel_core::json::Json;

use super::view;
use crate::cli::shared::{
    answer,
    args::{Connection, RecordName},
    call::{Answer, Node},
    show::member,
};

/// The view is only for the wording, so a decision doesn't fail with it.
fn word(node: &Node, name: &RecordName, field: &str) -> Option<String> {
    let view = view::all(node, &[name.json()]).ok()?.pop()?;
    Some(member(&view, field)).filter(|word| !word.is_empty())
}

/// A name such as "step `ship` of checkout order=7".
pub(crate) fn full_name(node: &Node, name: &RecordName) -> String {
    word(node, name, "full_name").unwrap_or_else(|| format!("{} {}", name.operation, name.key))
}

/// Prints the answer to a decision. For people, the record's state has the name that `semel get` gives it.
pub(crate) fn print(connection: &Connection, node: &Node, name: &RecordName, mut answer: Answer) {
    let known = || match member(&answer.json, "state").as_str() {
        "indeterminate" | "in_progress" => word(node, name, "state_name"),
        "absent" => Some("free".to_owned()),
        _ => None,
    };
    if !connection.json
        && let Some(known) = known()
        && let Json::Object(members) = &mut answer.json
        && let Some((_, state)) = members.iter_mut().find(|(field, _)| field == "state")
    {
        *state = Json::String(known);
    }
    answer::print(connection, &answer);
}

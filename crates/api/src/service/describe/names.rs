//! Names the entries of a view, so that a person can't take one order, step or item for another.

use std::collections::{BTreeMap, BTreeSet};

use semel_core::{id::RecordId, json::Json};

use super::entry::{Entry, Kind, needs_escape, own_labels};
use crate::service::{
    answer::Record,
    command::terms::STEP_ID_LABEL,
    identity::step_names::{id_hash, is_for_id, step_name},
    request::is_link,
};

/// The name of a link whose inner call is hidden from the caller, was only started, or is in another cluster.
const UNKNOWN_CALL: &str = "another call";
/// How much of a call's labels the names of its steps repeat.
const LABELS_CHARS_MAX: usize = 100;

/// A request's operation and its labels, or its key if it has none.
pub(super) fn title(record: &Record) -> String {
    let labels = labels(record, None);
    format!("{} {}", record.id.operation.as_str(), if labels.is_empty() { record.id.key.as_str() } else { &labels })
}

/// A record's own labels, without those that it shares with the call around it.
fn labels(record: &Record, outer: Option<&Record>) -> String {
    let is_own =
        |(name, value): &(&String, &String)| outer.is_none_or(|it| it.labels.as_map().get(*name) != Some(value));
    own_labels(record).filter(is_own).map(|(name, value)| format!("{name}={value}")).collect::<Vec<_>>().join(" ")
}

fn shortened(text: &str) -> String {
    text.char_indices().nth(LABELS_CHARS_MAX).map_or_else(|| text.to_owned(), |(end, _)| format!("{}…", &text[..end]))
}

/// A sentence has its names in backticks, so a name's own gives way to a character that looks the same.
pub(super) fn in_sentence(name: &str) -> String {
    name.replace('`', "\u{2cb}")
}

/// Gives each entry its title and its full name. `outer` is the title of the request that the first is a part of.
pub(super) fn add_full_names(entries: &mut [Entry], outer: Option<&str>) {
    let calls: BTreeMap<_, _> = entries.iter().map(|entry| (&entry.record.id, &entry.record)).collect();
    let own: Vec<_> = entries.iter().map(|it| labels(&it.record, it.request.as_ref().map(|id| calls[id]))).collect();
    let own: Vec<_> = own.iter().map(|labels| shortened(labels)).collect();
    let mut namesakes = BTreeMap::<_, BTreeSet<RecordId>>::new();
    for (entry, labels) in entries.iter().zip(&own).filter(|(entry, _)| entry.record.recovery.has_steps) {
        namesakes.entry((entry.name.clone(), labels)).or_default().insert(entry.record.id.clone());
    }
    let mut full_names = BTreeMap::<RecordId, String>::new();
    for (entry, labels) in entries.iter_mut().zip(&own) {
        let request = entry.request.as_ref().and_then(|id| full_names.get(id)).cloned();
        let request = request.or_else(|| outer.map(|title| in_sentence(&shortened(title))));
        let is_part = matches!(entry.kind, Kind::Step | Kind::Item);
        entry.title = match entry.kind {
            Kind::Step | Kind::Item => entry.name.clone(),
            Kind::Request => title(&entry.record),
            Kind::InnerCall => inner_title(entry, labels, namesakes.get(&(entry.name.clone(), labels))),
        };
        let title =
            in_sentence(&if entry.kind == Kind::Request { shortened(&entry.title) } else { entry.title.clone() });
        entry.full_name = match request {
            Some(request) if is_part => format!("{} `{title}` of {request}", entry.kind.as_str()),
            None if is_part => format!("{} `{title}`", entry.kind.as_str()),
            Some(request) if entry.kind == Kind::InnerCall && labels.is_empty() => format!("{title} in {request}"),
            _ => title,
        };
        if !is_part {
            full_names.insert(entry.record.id.clone(), entry.full_name.clone());
        }
    }
}

/// An inner call's operation and labels, and as much of its record's name as tells it from its namesakes.
fn inner_title(call: &Entry, labels: &str, namesakes: Option<&BTreeSet<RecordId>>) -> String {
    let id = &call.record.id;
    let mut others = namesakes.into_iter().flatten().filter(|other| *other != id).peekable();
    let key = match others.peek().is_some() {
        true if others.any(|other| other.key == id.key) => {
            format!("(key {}, principal {})", id.key.as_str(), id.principal.as_str())
        }
        true => format!("(key {})", id.key.as_str()),
        false => String::new(),
    };
    [&call.name, labels, &key].into_iter().filter(|part| !part.is_empty()).collect::<Vec<_>>().join(" ")
}

/// Names the steps and the items. The key of one in a loop has only a hash of its id, which is in a label or often
/// among the arguments. An id that can't be typed, or that two of a request's steps seem to share, gives way to its hash.
pub(super) fn name_all(entries: &mut [Entry]) {
    let mut arguments = None;
    let kept = entries[0].record.recovery.kept_request.clone();
    let mut counts = BTreeMap::<_, usize>::new();
    for entry in entries.iter_mut().filter(|entry| matches!(entry.kind, Kind::Step | Kind::Item)) {
        let (operation, key) = (entry.record.id.operation.as_str(), entry.record.id.key.as_str());
        let label = entry.record.labels.as_map().get(STEP_ID_LABEL).filter(|id| is_for_id(key, id));
        let id = label.cloned().or_else(|| {
            let (_, hash) = key.split_once('/')?;
            arguments.get_or_insert_with(|| ids_in(kept.as_ref().map(|kept| &kept.0[..]))).get(hash).cloned()
        });
        entry.name = match id.filter(|id| !id.contains(needs_escape)) {
            _ if is_link(&entry.record.id.operation) && !entry.is_in_question => UNKNOWN_CALL.to_owned(),
            Some(id) => format!("{operation}/{id}"),
            None => step_name(operation, key),
        };
        *counts.entry((entry.request.clone(), entry.name.clone())).or_default() += 1;
    }
    for entry in entries.iter_mut().filter(|entry| entry.kind != Kind::InnerCall && entry.name != UNKNOWN_CALL) {
        if counts.get(&(entry.request.clone(), entry.name.clone())) > Some(&1) {
            entry.name = step_name(entry.record.id.operation.as_str(), entry.record.id.key.as_str());
        }
    }
}

/// The short scalars of a call's arguments, by the hash that they have as ids.
fn ids_in(arguments: Option<&[u8]>) -> BTreeMap<String, String> {
    const ID_BYTES_MAX: usize = 256;
    let arguments = arguments.and_then(|text| Json::parse(text).ok());
    let (mut ids, mut left) = (BTreeMap::new(), Vec::from_iter(&arguments));
    while let Some(json) = left.pop() {
        match json {
            Json::Array(items) => left.extend(items),
            Json::Object(members) => left.extend(members.iter().map(|(_, value)| value)),
            scalar => {
                let id = scalar.as_str().map_or_else(|| scalar.to_text(), str::to_owned);
                ids.extend((id.len() <= ID_BYTES_MAX).then(|| (id_hash([id.as_str()]), id)));
            }
        }
    }
    ids
}

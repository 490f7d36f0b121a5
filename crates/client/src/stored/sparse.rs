//! A typed request without its empty fields, which fingerprint schemes 4 and 6 hash.

use std::collections::BTreeSet;

use serde::de::DeserializeOwned;
use serde_json::Value;

/// JSON that is read again to find a request's empty fields: its size times their number. FORMAT.md depends on it.
pub(crate) const REREAD_BYTES_MAX: usize = 16 << 20;

/// The JSON without the empty members that `T` fills in by itself. It reads back as an equal value, so different requests
/// stay different.
pub(crate) fn without_empty_fields<T: DeserializeOwned + PartialEq>(value: &T, json: &str) -> Option<String> {
    let mut tree: Value = serde_json::from_str(json).ok()?;
    let (mut candidates, mut shortest) = (BTreeSet::new(), None);
    retain_empty(&mut tree, "", &mut |path, empty| {
        candidates.insert((path.to_owned(), empty.to_string()));
        true
    });
    if candidates.len().saturating_mul(json.len()) > REREAD_BYTES_MAX {
        return None;
    }
    for (unwanted, text) in candidates {
        let (mut shorter, same): (_, Value) = (tree.clone(), text.parse().ok()?);
        retain_empty(&mut shorter, "", &mut |path, empty| path != unwanted || *empty != same);
        let text = shorter.to_string();
        if serde_json::from_str::<T>(&text).is_ok_and(|copy| copy == *value) {
            (tree, shortest) = (shorter, Some(text));
        }
    }
    shortest
}

/// Asks `keep` about each empty member. All items of an array have one path, so a long list costs no more tries.
fn retain_empty(tree: &mut Value, path: &str, keep: &mut impl FnMut(&str, &Value) -> bool) {
    match tree {
        Value::Array(items) => items.iter_mut().for_each(|item| retain_empty(item, path, keep)),
        Value::Object(members) => members.retain(|name, member| {
            let path = format!("{path}/{name}");
            let is_kept = !is_empty(member) || keep(&path, member);
            if is_kept {
                retain_empty(member, &path, keep);
            }
            is_kept
        }),
        _ => {}
    }
}

fn is_empty(value: &Value) -> bool {
    match value {
        Value::Null => true,
        Value::Bool(is_set) => !is_set,
        Value::Number(number) => number.as_f64().is_some_and(|number| number.to_bits() == 0),
        Value::String(text) => text.is_empty(),
        Value::Array(items) => items.is_empty(),
        Value::Object(members) => members.values().all(is_empty),
    }
}

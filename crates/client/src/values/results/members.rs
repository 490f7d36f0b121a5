//! Finds the members that a deploy has renamed in a step's result. Serde would read such a member as its default.

use std::collections::BTreeMap;

use serde::{Serialize, de::DeserializeOwned};
use serde_json::{Value, json};

/// How many members of each kind are tried, and named.
const MEMBERS_MAX: usize = 32;

/// Says what is wrong if the type ignores a stored member, and has another one that is not stored.
pub(crate) fn renamed<T: Serialize + DeserializeOwned + PartialEq>(value: &T, stored: &[u8]) -> Option<String> {
    let own = serde_json::to_vec(value).ok().filter(|own| own != stored)?;
    let (stored, own): (Value, Value) = (serde_json::from_slice(stored).ok()?, serde_json::from_slice(&own).ok()?);
    // An alias makes a member look lost and gained. It shows when that member is changed, or is there twice.
    let only_in = |one, other, probe: fn(&Value) -> Value| {
        let mut members = BTreeMap::new();
        find_extra(one, other, "", &mut members);
        members.retain(|_, (parent, name, member)| {
            let mut changed = stored.clone();
            if let Some(Value::Object(object)) = changed.pointer_mut(parent) {
                object.insert((*name).to_owned(), probe(member));
            }
            T::deserialize(&changed).is_ok_and(|copy| copy == *value)
        });
        (!members.is_empty()).then(|| members.into_keys().collect::<Vec<_>>().join("`, `"))
    };
    let (lost, gained) = (only_in(&stored, &own, |member| json!([[member]]))?, only_in(&own, &stored, Value::clone)?);
    Some(format!(
        "its result has lost `{lost}` and gained `{gained}`, which looks like a rename; deploy code that reads the \
         stored name, as with #[serde(alias)]"
    ))
}

/// Collects the members that only `one` has, each with the pointer to the first object that has it.
fn find_extra<'a>(
    one: &'a Value,
    other: &Value,
    pointer: &str,
    found: &mut BTreeMap<String, (String, &'a str, &'a Value)>,
) {
    match (one, other) {
        (Value::Object(one), Value::Object(other)) => {
            for (name, member) in one {
                if let Some(known) = other.get(name) {
                    let pointer = format!("{pointer}/{}", name.replace('~', "~0").replace('/', "~1"));
                    find_extra(member, known, &pointer, found);
                } else if found.len() < MEMBERS_MAX {
                    found.entry(name.clone()).or_insert_with(|| (pointer.to_owned(), name, member));
                }
            }
        }
        (Value::Array(one), Value::Array(other)) => {
            for (at, (item, known)) in one.iter().zip(other).enumerate() {
                find_extra(item, known, &format!("{pointer}/{at}"), found);
            }
        }
        _ => {}
    }
}

/// The field without a default that the type has and the JSON lacks. Serde's other messages may quote a value.
pub(crate) fn missing<T: DeserializeOwned>(stored: &[u8]) -> Option<String> {
    let message = serde_json::from_slice::<T>(stored).err()?.to_string();
    let (field, _) = message.strip_prefix("missing field `")?.split_once('`')?;
    Some(format!("its stored result lacks the field `{field}`; make that an Option, or give it #[serde(default)]"))
}

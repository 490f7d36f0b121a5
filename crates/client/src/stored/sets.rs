//! Sorts the sets in a call's input whose order is random, so that a retry has the same fingerprint. See FORMAT.md.

use std::collections::{BTreeMap, BTreeSet};

use semel_core::{fingerprint::Fingerprint, json::Json};
use serde::{Serialize, de::DeserializeOwned};
use serde_json::Value;

use super::sparse::REREAD_BYTES_MAX;

/// A longer array is no tuple, so its items have one type and share a path.
const TUPLE_ITEMS_MAX: usize = 16;
/// A `HashSet` of two items keeps its order in about two reads of three.
const READS: usize = 64;

/// The JSON with its random sets sorted, or `None` if that changes nothing. It reads back as an equal value. A set with
/// a fixed order, such as a `BTreeSet`, keeps that, and so its stored fingerprints.
pub(crate) fn with_sorted_sets<T: Serialize + DeserializeOwned + PartialEq>(value: &T, json: &str) -> Option<String> {
    if !json.contains('[') {
        return None;
    }
    // Unlike a `Value`, this tree keeps an integer of more than 64 bits.
    let mut tree = Json::parse(json.as_bytes()).ok()?;
    let (mut all, mut sets) = (BTreeSet::new(), BTreeSet::new());
    visit_arrays(&mut tree, "", &mut |path, items| {
        all.insert(path.to_owned());
        if !items.iter().map(sort_key).is_sorted() {
            sets.insert(path.to_owned());
        }
    });
    if all.len().saturating_mul(json.len()) > REREAD_BYTES_MAX {
        return None;
    }
    let sorted = |is_set: &dyn Fn(&str) -> bool| {
        let mut tree = tree.clone();
        visit_arrays(&mut tree, "", &mut |path, items| {
            if is_set(path) {
                items.sort_by_cached_key(sort_key);
            }
        });
        Some(tree.to_text()).filter(|text| serde_json::from_str::<T>(text).is_ok_and(|copy| copy == *value))
    };
    sets.retain(|set| sorted(&|path| path == set).is_some());
    if sets.is_empty() {
        return None;
    }
    let read = || {
        let mut copy = Json::parse(&serde_json::to_vec(&serde_json::from_str::<T>(json).ok()?).ok()?).ok()?;
        let mut orders = BTreeMap::<_, Vec<_>>::new();
        visit_arrays(&mut copy, "", &mut |path, items| {
            if let Some(set) = sets.get(path) {
                orders.entry(set).or_default().push(items.iter().map(sort_key).collect::<Vec<_>>());
            }
        });
        Some(orders)
    };
    let (first, mut random) = (read()?, BTreeSet::new());
    for _ in 0..READS {
        let next = read()?;
        random.extend(sets.iter().filter(|set| first.get(set) != next.get(set)).map(String::as_str));
        if random.len() == sets.len() {
            break;
        }
    }
    if random.is_empty() { None } else { sorted(&|path| random.contains(path)) }
}

/// Stored fingerprints depend on the order of the first part. The second tells apart the large integers that it rounds.
fn sort_key(item: &Json) -> (String, Option<Fingerprint>) {
    let text = item.to_text();
    let rounded = serde_json::from_str(&text).unwrap_or(Value::Null).to_string();
    // A rounded integer has an exponent. Other items are spared the hash.
    let exact = rounded.contains('e').then(|| Fingerprint::json_text(&text).ok()).flatten();
    (rounded, exact)
}

/// Visits each array that has more than one item, inner ones first.
fn visit_arrays(tree: &mut Json, path: &str, visit: &mut impl FnMut(&str, &mut [Json])) {
    match tree {
        Json::Array(items) => {
            let may_be_tuple = items.len() <= TUPLE_ITEMS_MAX;
            for (index, item) in items.iter_mut().enumerate().filter(|(_, item)| is_nested(item)) {
                visit_arrays(item, &format!("{path}/{}", if may_be_tuple { index } else { 0 }), visit);
            }
            if items.len() > 1 {
                visit(path, items);
            }
        }
        Json::Object(members) => {
            for (name, member) in members.iter_mut().filter(|(_, member)| is_nested(member)) {
                visit_arrays(member, &format!("{path}/{name:?}"), visit);
            }
        }
        _ => {}
    }
}

fn is_nested(value: &Json) -> bool {
    matches!(value, Json::Array(_) | Json::Object(_))
}

#[cfg(test)]
mod tests {
    use std::collections::HashSet;

    use super::*;

    #[test]
    fn a_set_is_sorted_whatever_the_size_of_the_integers() {
        for base in [7, u128::from(u64::MAX) - 2, 1 << 70, u128::MAX - 5] {
            let digest = || {
                let input = (base, (base..base + 5).collect::<HashSet<_>>());
                let json = serde_json::to_string(&input).unwrap();
                Fingerprint::json_text(with_sorted_sets(&input, &json).unwrap_or(json)).unwrap()
            };
            assert_eq!((0..20).map(|_| digest()).collect::<BTreeSet<_>>().len(), 1, "{base}");
        }
    }

    #[test]
    fn a_fixed_order_keeps_its_fingerprint() {
        let input = (vec![2, 1], BTreeSet::from([9, 10]), (2, 1));
        assert_eq!(with_sorted_sets(&input, "[[2,1],[9,10],[2,1]]"), None);
    }
}

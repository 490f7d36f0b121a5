//! Requests and results as Rust values. A value is accepted only if its JSON reads back as an equal one.

use std::any::type_name;

use serde::{Serialize, de::DeserializeOwned};

use super::outcome::NOT_STORED;
use crate::{Done, Error, Outcome};

/// Why there is no value.
#[derive(Clone, Debug, thiserror::Error)]
#[non_exhaustive]
pub enum ValueError {
    /// An error of [`Operation::run`](crate::Operation::run). It is the source, so that [`Error::Unrecorded`] can be found
    /// among the causes of another error.
    #[error("{0}")]
    Semel(#[from] Error),
    /// The key is in conflict, in progress, indeterminate or expired.
    #[error("the key has no outcome for this request: {0:?}")]
    NoOutcome(Box<Done>),
    /// The operation took effect, but its result was too large or did not survive JSON.
    #[error("the operation took effect, but its result was not stored; return an id, or other JSON of at most 1 MiB")]
    NotStored,
    /// The operation is complete, but this outcome is not a value of the type.
    #[error("the operation is complete, but its outcome is not a value of the requested type")]
    OtherType(Box<Outcome>),
}

pub(crate) fn lossless_json<T: Serialize + DeserializeOwned + PartialEq>(value: &T) -> Option<String> {
    serde_json::to_string(value).ok().filter(|json| serde_json::from_str::<T>(json).is_ok_and(|copy| copy == *value))
}

impl Outcome {
    /// A result that [`value`](Self::value) and the other SDKs read. One that JSON would change is not stored.
    pub fn from_value<T: Serialize + DeserializeOwned + PartialEq>(value: &T) -> Self {
        lossless_json(value).map(Self::json_value).unwrap_or_else(|| {
            tracing::warn!("a result of type {} does not survive JSON; replays get NotStored", type_name::<T>());
            Self::new(200).header(NOT_STORED, "true")
        })
    }

    /// Reads the JSON body of an outcome with a 2xx status. A stored refusal is no value.
    ///
    /// # Errors
    /// [`ValueError::NotStored`] or [`ValueError::OtherType`].
    pub fn value<T: DeserializeOwned>(&self) -> Result<T, ValueError> {
        if self.is_declined() {
            return Err(ValueError::OtherType(Box::new(self.clone())));
        }
        let body =
            self.body.as_ref().filter(|_| !self.headers.contains_key(NOT_STORED)).ok_or(ValueError::NotStored)?;
        let value = serde_json::from_slice(body).ok().filter(|_| (200..300).contains(&self.status));
        value.ok_or_else(|| ValueError::OtherType(Box::new(self.clone())))
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use proptest::{num, option, prelude::*, sample::select};
    use semel_core::fingerprint::Fingerprint;
    use serde_json::Value;

    use super::*;
    use crate::stored::sparse::without_empty_fields;

    #[derive(Clone, Debug, Default, PartialEq, Serialize, serde::Deserialize)]
    struct Order {
        rate: Option<f64>,
        note: Option<Option<bool>>,
        id: i128,
        #[serde(skip)]
        cents: u8,
    }

    #[test]
    fn a_refusal_is_no_value_whatever_its_status_and_body() {
        let refusal = |status| Outcome::new(status).header(crate::values::outcome::DECLINED, "true");
        for outcome in [refusal(422).body("1"), refusal(200).body("1"), refusal(422).header(NOT_STORED, "true")] {
            assert!(matches!(outcome.value::<u8>(), Err(ValueError::OtherType(_))), "{outcome:?}");
        }
    }

    fn orders() -> impl Strategy<Value = Order> {
        let rates = option::of(select(vec![f64::NAN, f64::INFINITY, 0.3, 0.1 + 0.2]));
        let ids = select(vec![1 << 53, (1 << 53) + 1, i128::MAX - 1, i128::MAX]);
        (rates, any::<Option<Option<bool>>>(), ids, 0..2u8).prop_map(|(rate, note, id, cents)| Order {
            rate,
            note,
            id,
            cents,
        })
    }

    #[derive(Clone, Debug, Default, PartialEq, Serialize, serde::Deserialize)]
    #[serde(default)]
    struct Sparse {
        limit: Option<u8>,
        any: Value,
        changes: BTreeMap<String, Option<bool>>,
    }

    fn sparse_requests() -> impl Strategy<Value = Sparse> {
        let values = select(["null", "0", "false", r#""""#, "[]", "{}", r#"{"a":null}"#].map(str::to_owned).to_vec());
        let changes = prop::collection::btree_map("a", option::of(Just(false)), 0..2);
        (option::of(Just(0)), values, changes).prop_map(|(limit, any, changes)| Sparse {
            limit,
            any: any.parse().unwrap(),
            changes,
        })
    }

    proptest! {
        #[test]
        fn different_requests_never_share_a_fingerprint(orders in prop::collection::vec(orders(), 30)) {
            let mut seen = BTreeMap::new();
            for (order, json) in orders.iter().filter_map(|order| Some((order, lossless_json(order)?))) {
                prop_assert_eq!(*seen.entry(Fingerprint::json_text(json).unwrap()).or_insert(order), order);
            }
        }

        #[test]
        fn requests_stay_different_without_their_empty_fields(all in prop::collection::vec(sparse_requests(), 40)) {
            let mut seen = BTreeMap::new();
            for request in &all {
                let json = lossless_json(request).unwrap();
                let sparse = without_empty_fields(request, &json).unwrap_or(json);
                prop_assert_eq!(*seen.entry(Fingerprint::json_text(sparse).unwrap()).or_insert(request), request);
            }
        }

        #[test]
        fn a_replay_is_equal_or_not_stored(order in orders()) {
            let is_lossy = order.cents > 0 || order.note == Some(None) || order.rate.is_some_and(|rate| !rate.is_finite());
            match Outcome::from_value(&order).value::<Order>() {
                Ok(replay) => prop_assert_eq!(replay, order),
                Err(error) => prop_assert!(is_lossy && matches!(error, ValueError::NotStored)),
            }
        }

        #[test]
        fn ordinary_values_are_stored(float in num::f64::NORMAL, rest: (u128, i64, String, Vec<u8>, Result<char, ()>)) {
            let value = (float, rest);
            prop_assert_eq!(Outcome::from_value(&value).value().ok(), Some(value));
        }
    }
}

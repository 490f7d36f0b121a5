//! The labels that a handler gives its record together with the outcome.

use std::{
    collections::BTreeMap,
    sync::{Mutex, PoisonError},
};

use semel_core::limits::{LABEL_NAME_BYTES_MAX, LABEL_VALUE_BYTES_MAX, LABELS_MAX};
use semel_proto::v1;

/// The store keeps this many values of a call's labels.
const REPLACED_MAX: usize = 512;

#[derive(Default)]
pub(crate) struct OutcomeLabels(Mutex<Labels>);

#[derive(Default)]
struct Labels {
    current: BTreeMap<String, String>,
    /// The values that later ones have replaced, oldest first. Each still wakes a call.
    replaced: Vec<v1::Label>,
}

impl OutcomeLabels {
    /// An effect may have happened by now, so a label that the server would refuse is cut or left out.
    pub(crate) fn add(&self, mut name: String, mut value: String) {
        name.truncate(name.floor_char_boundary(LABEL_NAME_BYTES_MAX));
        value.truncate(value.floor_char_boundary(LABEL_VALUE_BYTES_MAX));
        let mut labels = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if name.is_empty()
            || value.is_empty()
            || (labels.current.len() >= LABELS_MAX && !labels.current.contains_key(&name))
        {
            tracing::warn!("a label was left out, because it is empty or there are {LABELS_MAX} already");
            return;
        }
        let Some(value) = labels.current.insert(name.clone(), value.clone()).filter(|old| *old != value) else {
            return;
        };
        let old = v1::Label { name, value };
        if labels.replaced.len() >= REPLACED_MAX {
            tracing::warn!("labels have had over {REPLACED_MAX} values, so a wake finds only some of them");
        } else if !labels.replaced.contains(&old) {
            labels.replaced.push(old);
        }
    }

    pub(crate) fn all(&self) -> BTreeMap<String, String> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).current.clone()
    }

    /// The replaced values, without the first few.
    #[cfg(feature = "serde")]
    pub(crate) fn replaced_after(&self, count: usize) -> Vec<v1::Label> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).replaced[count..].to_vec()
    }
}

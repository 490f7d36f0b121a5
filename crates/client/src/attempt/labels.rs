//! The labels that a handler gives its record together with the outcome.

use std::{
    collections::BTreeMap,
    sync::{Mutex, PoisonError},
};

use semel_core::limits::{LABEL_NAME_BYTES_MAX, LABEL_VALUE_BYTES_MAX, LABELS_MAX};

#[derive(Default)]
pub(crate) struct OutcomeLabels(Mutex<BTreeMap<String, String>>);

impl OutcomeLabels {
    /// An effect may have happened by now, so a label that the server would refuse is cut or left out.
    pub(crate) fn add(&self, mut name: String, mut value: String) {
        name.truncate(name.floor_char_boundary(LABEL_NAME_BYTES_MAX));
        value.truncate(value.floor_char_boundary(LABEL_VALUE_BYTES_MAX));
        let mut labels = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if name.is_empty() || value.is_empty() || (labels.len() >= LABELS_MAX && !labels.contains_key(&name)) {
            tracing::warn!("a label was left out, because it is empty or there are {LABELS_MAX} already");
            return;
        }
        labels.insert(name, value);
    }

    pub(crate) fn all(&self) -> BTreeMap<String, String> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }
}

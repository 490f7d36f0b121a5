//! Remembers the items that a view of their step must show although they need no person: those that keep failing without
//! an effect, and those that a verdict has settled.
//!
//! The store can't list a released item, and drops its labels, which have its id. So each node notes both here when it
//! applies the writes. That is only a hint: a reader checks each item, and a node that has restarted or run out of room
//! learns of a failing item again at its next attempt.

use std::collections::BTreeMap;

use semel_records::data::{Head, RecordRef, Sealed, Stored};

/// With this many items, all are forgotten.
const ITEMS_MAX: usize = 16_384;

/// What last happened to an item.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Fate {
    Running,
    Released,
    Settled,
}

#[derive(Default)]
pub(super) struct NotableItems {
    by_step: BTreeMap<RecordRef, BTreeMap<RecordRef, (Fate, Option<Sealed>)>>,
    count: usize,
}

impl NotableItems {
    /// Takes note of a head that was just written.
    pub(super) fn note(&mut self, record: &RecordRef, head: &Head) {
        let Some(item) = head.released_step().map_or(&head.terms, |freed| &freed.terms).item() else { return };
        let step = item.step.within(&record.tenant);
        let labels = self.forget(&step, record);
        let (fate, labels) = match &head.stored {
            Stored::InProgress(grant) => (Fate::Running, grant.labels.clone()),
            Stored::Trace { .. } => (Fate::Released, labels),
            Stored::Completed(_, done) if done.by_verdict => (Fate::Settled, labels),
            _ => return,
        };
        if self.count >= ITEMS_MAX {
            *self = Self::default();
        }
        self.by_step.entry(step).or_default().insert(record.clone(), (fate, labels));
        self.count += 1;
    }

    /// Removes an item, and returns its labels.
    fn forget(&mut self, step: &RecordRef, item: &RecordRef) -> Option<Sealed> {
        let items = self.by_step.get_mut(step)?;
        let (_, labels) = items.remove(item)?;
        if items.is_empty() {
            self.by_step.remove(step);
        }
        self.count -= 1;
        labels
    }

    /// The labels that an item had in its last attempt.
    pub(super) fn labels(&self, step: &RecordRef, item: &RecordRef) -> Option<Sealed> {
        self.by_step.get(step)?.get(item)?.1.clone()
    }

    /// How many of a step's items have this fate, and up to `max` of them.
    pub(super) fn of(&self, step: &RecordRef, fate: Fate, max: usize) -> (usize, Vec<RecordRef>) {
        let items = self.by_step.get(step).into_iter().flatten().filter(|(_, (own, _))| *own == fate);
        let first = items.clone().take(max).map(|(item, _)| item.clone());
        (items.count(), first.collect())
    }
}

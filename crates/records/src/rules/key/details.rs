//! Stores what comes with an outcome: its labels, its search terms and the evidence of its receipt.

use semel_core::id::Time;

use crate::{
    data::{Head, OutcomeDetails, RecordRef, Sealed, SearchTerm},
    rules::{
        index::{change::rewrite, search},
        restore::receipts,
        state::State,
    },
};

/// Applies a command that may bring an outcome. Its details count only if that outcome becomes the record's.
///
/// The command may take the details and [`label`] its completed head, which saves writing that head twice.
#[inline]
pub(crate) fn with_outcome<S: State, T>(
    state: &mut S,
    record: &RecordRef,
    details: Option<&OutcomeDetails>,
    now: Time,
    apply: impl FnOnce(&mut S, &mut Option<&OutcomeDetails>) -> T,
) -> T {
    let Some(OutcomeDetails { labels, search, receipt, .. }) = details else { return apply(state, &mut None) };
    let Some(before) = state.load(record).filter(|head| head.outcome().is_none()) else {
        return apply(state, &mut None);
    };
    let mut left = details;
    let answer = apply(state, &mut left);
    if left.is_none() || state.load(record).is_some_and(|head| head.outcome().is_some()) {
        if left.is_some() && (labels.is_some() || !search.is_empty()) {
            set_labels(state, record, labels.as_ref(), search, now);
        }
        receipt.iter().for_each(|fence| receipts::note_receipt(state, record, &before, *fence, now));
    }
    answer
}

/// Replaces a record's labels, if some are given, and adds search terms. Its version stays.
pub(crate) fn set_labels(
    state: &mut impl State,
    record: &RecordRef,
    labels: Option<&Sealed>,
    more: &[SearchTerm],
    now: Time,
) {
    let Some(old) = state.load(record).filter(|head| head.grant().is_some() || head.freed().is_some()) else { return };
    let mut new = (*old).clone();
    label(&mut new, labels, more);
    rewrite(state, record, &old, new, now);
}

/// The same for a head that is not written yet.
pub(crate) fn label(head: &mut Head, labels: Option<&Sealed>, more: &[SearchTerm]) {
    if let Some(grant) = labels.and_then(|_| head.grant_mut()) {
        grant.labels = labels.cloned();
    }
    head.terms.edit(|terms| search::extend(&mut terms.search, more));
}

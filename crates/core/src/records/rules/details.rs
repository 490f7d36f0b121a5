//! Stores what comes with an outcome: its labels, its search terms and the evidence of its receipt.

use super::{change::rewrite, receipts, search, state::State};
use crate::{
    id::Time,
    records::data::{OutcomeDetails, RecordRef, Sealed, SearchTerm},
};

/// Applies a command that may bring an outcome. Its details count only if that outcome becomes the record's.
#[inline]
pub(super) fn with_outcome<S: State, T>(
    state: &mut S,
    record: &RecordRef,
    details: Option<&OutcomeDetails>,
    now: Time,
    apply: impl FnOnce(&mut S) -> T,
) -> T {
    let Some(OutcomeDetails { labels, search, receipt, .. }) = details else { return apply(state) };
    let has_outcome = |state: &S| state.load(record).is_some_and(|head| head.outcome().is_some());
    let before = state.load(record).filter(|head| head.outcome().is_none());
    let answer = apply(state);
    if let Some(before) = before.filter(|_| has_outcome(state)) {
        if labels.is_some() || !search.is_empty() {
            set_labels(state, record, labels.as_ref(), search, now);
        }
        receipt.iter().for_each(|fence| receipts::note_receipt(state, record, &before, *fence, now));
    }
    answer
}

/// Replaces a record's labels, if some are given, and adds search terms. Its version stays.
pub(super) fn set_labels(
    state: &mut impl State,
    record: &RecordRef,
    labels: Option<&Sealed>,
    more: &[SearchTerm],
    now: Time,
) {
    let Some(old) = state.load(record) else { return };
    let mut new = (*old).clone();
    let Some(grant) = new.grant_mut() else { return };
    grant.labels = labels.cloned().or(grant.labels.take());
    new.terms.edit(|terms| search::extend(&mut terms.search, more));
    rewrite(state, record, &old, new, now);
}

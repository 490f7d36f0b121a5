//! Stores the labels and search terms that come with an outcome.

use super::{change::rewrite, search, state::State};
use crate::{
    id::Time,
    records::data::{OutcomeLabels, RecordRef, Sealed, SearchTerm},
};

/// Applies a command that may bring an outcome. Its labels count only if that outcome becomes the record's.
#[inline]
pub(super) fn with_outcome<S: State, T>(
    state: &mut S,
    record: &RecordRef,
    labels: Option<&OutcomeLabels>,
    now: Time,
    apply: impl FnOnce(&mut S) -> T,
) -> T {
    let Some(OutcomeLabels { labels, search }) = labels else { return apply(state) };
    let has_outcome = |state: &S| state.load(record).is_some_and(|head| head.outcome().is_some());
    let had_outcome = has_outcome(state);
    let answer = apply(state);
    if !had_outcome && has_outcome(state) {
        set(state, record, labels.as_ref(), search, now);
    }
    answer
}

/// Replaces a record's labels, if some are given, and adds search terms. Its version stays.
pub(super) fn set(state: &mut impl State, record: &RecordRef, labels: Option<&Sealed>, more: &[SearchTerm], now: Time) {
    let Some(old) = state.load(record) else { return };
    let mut new = (*old).clone();
    let Some(grant) = new.grant_mut() else { return };
    grant.labels = labels.cloned().or(grant.labels.take());
    new.terms.edit(|terms| search::extend(&mut terms.search, more));
    rewrite(state, record, &old, new, now);
}

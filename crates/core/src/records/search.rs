//! The search index (feature level 6, invariant R38): from a keyed hash of a label's value to the records that have it.
//!
//! A record lists its terms, and each has one entry. An entry is a reservation under a fixed operation hash, so it is
//! backed up, counted and deleted with its tenant like any other. Its record hash starts with the term, so the entries
//! of a term are adjacent. The service chooses the terms, because only it sees labels.

use std::sync::Arc;

use bincode::{Decode, Encode};

use super::{
    change::{change, rewrite},
    command::{RecordRef, Sealed},
    extension::{self, Extension, Slot},
    former::{Holder, Name, Reservation},
    late_report,
    record::{Grant, Head, Standing, Stored},
    recovery::{ResolverOptions, Terms},
    state::{Globals, State},
    steps::WHILE_OPEN,
};
use crate::id::{KeyedHash, Position, Tenant, Time};

// Replicas must agree on these values.

/// The operation hash of all entries. It sorts after every record of its tenant.
pub const INDEX: KeyedHash = KeyedHash([u8::MAX; 16]);
/// The most terms of one record. Beyond that, the oldest are dropped.
const TERMS_MAX: usize = 80;
/// How long the sweep waits before it looks at the entry of an open record again, s.
const RECHECK_S: u32 = 24 * 3600;

/// The start of a keyed hash of a text that finds a record.
pub type Term = [u8; 10];

/// The extension of a completion or a verdict whose outcome brings labels or terms.
#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct Labelled {
    /// The record's labels from now on, if they change.
    pub labels: Option<Sealed>,
    /// The terms to add.
    pub terms: Vec<Term>,
    /// The options of a verdict, which have no other slot.
    pub resolver: ResolverOptions,
}

/// The place that all entries of a term follow.
pub fn start(tenant: &Tenant, term: Term) -> RecordRef {
    let mut hash = [0; 16];
    hash[..term.len()].copy_from_slice(&term);
    RecordRef { tenant: tenant.clone(), operation: INDEX, record: KeyedHash(hash) }
}

/// The term of an entry.
pub fn term_of(entry: &RecordRef) -> Term {
    *entry.record.0.first_chunk().expect("10 of 16 bytes")
}

fn place(record: &RecordRef, term: Term) -> RecordRef {
    let mut entry = start(&record.tenant, term);
    entry.record.0[term.len()..].copy_from_slice(&record.record.0[term.len()..]);
    entry
}

#[inline]
fn terms_of(head: &Head) -> Vec<Term> {
    let grant = head.grant().filter(|grant| grant.labels.as_ref().is_some_and(extension::has_extras));
    grant.map_or_else(Vec::new, |grant| Terms::of(grant).extras.search)
}

/// Adds terms to a record's list.
pub(super) fn extend(terms: &mut Vec<Term>, more: &[Term]) {
    for term in more {
        if !terms.contains(term) {
            terms.push(*term);
        }
    }
    terms.drain(..terms.len().saturating_sub(TERMS_MAX));
}

/// The records that an entry finds at `now`. `head` is the entry's own.
pub fn found(state: &impl State, entry: &RecordRef, head: &Head, now: Time) -> Vec<(RecordRef, Arc<Head>)> {
    let mut records = Reservation::of(head).unwrap_or_default().holders(state, entry, now);
    records.retain(|(_, head)| terms_of(head).contains(&term_of(entry)));
    records
}

/// When a record is deleted, if that is known yet.
fn end_of(head: &Head) -> Option<Time> {
    match &head.stored {
        Stored::Completed((_, done)) if done.evidence_until < WHILE_OPEN => Some(done.evidence_until),
        _ => None,
    }
}

/// Updates the entries of a record whose head has just been written.
#[inline]
pub(super) fn follow(state: &mut impl State, record: &RecordRef, old: Option<&Head>, new: &Head, now: Time) {
    let (before, after) = (old.map_or_else(Vec::new, terms_of), terms_of(new));
    if before.is_empty() && after.is_empty() {
        return;
    }
    let life = |head: &Head| (head.grant().map(|grant| grant.granted), end_of(head));
    let is_same_life = old.is_some_and(|old| life(old) == life(new));
    for term in before.iter().filter(|term| !after.contains(term)) {
        refresh(state, &place(record, *term), None, now);
    }
    for term in after.iter().filter(|term| !(is_same_life && before.contains(term))) {
        refresh(state, &place(record, *term), Some((record, new)), now);
    }
}

/// Makes an entry point to the records that have its term, and last as long as they do. Without any, it is deleted.
pub(super) fn refresh(state: &mut impl State, entry: &RecordRef, added: Option<(&RecordRef, &Head)>, now: Time) {
    let old = state.head(entry);
    let known = old.as_ref().map_or_else(Vec::new, |head| found(state, entry, head, now));
    let others = known.iter().map(|(record, head)| (record, &**head));
    let added = added.filter(|(_, head)| Standing::of(Some(head), now, state.globals()).present().is_some());
    let all: Vec<_> = others.filter(|(record, _)| added.is_none_or(|(own, _)| own != *record)).chain(added).collect();
    let until = all.iter().map(|(_, head)| end_of(head).unwrap_or(now.plus_s(RECHECK_S))).max();
    let new = until.map(|until| {
        let holders = all.iter().map(|(record, _)| Holder::unbound(Name::of(record))).collect();
        Head {
            id: Extension::Reservation(Reservation { holders }).attach(None),
            version: Position(0),
            cleared: Position(0),
            rows: 0,
            row_bytes: 0,
            resolves: Vec::new(),
            stored: Stored::Trace((until, None)),
        }
    });
    if old.is_some() || new.is_some() {
        change(state, entry, old.as_ref(), new, now);
    }
}

/// Applies a command that may bring an outcome. Its labels count only if that outcome becomes the record's.
#[inline]
pub(super) fn with_outcome<S: State, T>(
    state: &mut S,
    record: &RecordRef,
    slot: &Slot,
    now: Time,
    apply: impl FnOnce(&mut S) -> T,
) -> T {
    let Some(Extension::Labelled(labelled)) = slot.extension() else { return apply(state) };
    let has_outcome = |state: &S| state.head(record).is_some_and(|head| late_report::stored_outcome(&head).is_some());
    let had_outcome = has_outcome(state);
    let answer = apply(state);
    if !had_outcome && has_outcome(state) {
        label(state, record, labelled.labels.as_ref(), &labelled.terms, now);
    }
    answer
}

/// Replaces a record's labels, if some are given, and adds terms. Its version stays.
pub(super) fn label(state: &mut impl State, record: &RecordRef, labels: Option<&Sealed>, more: &[Term], now: Time) {
    let Some(old) = state.head(record) else { return };
    let mut new = (*old).clone();
    let Some(grant) = new.stored.grant_mut() else { return };
    let mut terms = Terms::of(grant);
    extend(&mut terms.extras.search, more);
    grant.labels = terms.attach(labels.cloned().or_else(|| extension::content(grant.labels.as_ref())));
    rewrite(state, record, &old, new, now);
}

/// The grant of a record that is being forgotten: without its terms, and the labels that they stand for.
pub(super) fn erased(grant: &Arc<Grant>) -> Arc<Grant> {
    let mut terms = Terms::of(grant);
    if std::mem::take(&mut terms.extras.search).is_empty() {
        return grant.clone();
    }
    Arc::new(Grant { labels: terms.attach(None), ..(**grant).clone() })
}

/// Checks one head against the others, for [`check`](super::check::check).
pub(super) fn check<'a>(
    record: &RecordRef,
    head: &Head,
    globals: &Globals,
    head_of: impl Fn(&RecordRef) -> Option<&'a Head>,
) -> Result<(), &'static str> {
    let holders = |entry: &Head| Reservation::of(entry).unwrap_or_default().holders;
    if record.operation == INDEX {
        // The sweep removes a lapsed staged record before its entries, and the key may have a new record by then.
        let is_erased = |holder: &Holder| {
            head_of(&holder.name.within(&record.tenant)).is_some_and(|held| {
                matches!(head.stored, Stored::Trace((until, _)) if end_of(held) == Some(until))
                    && !terms_of(held).contains(&term_of(record))
            })
        };
        return if holders(head).iter().all(is_erased) { Err("the entry's record lacks its term") } else { Ok(()) };
    }
    let is_listed = |term: &Term| {
        head_of(&place(record, *term))
            .is_some_and(|entry| holders(entry).iter().any(|one| one.name == Name::of(record)))
    };
    let exists = Standing::of(Some(head), globals.time, globals).present().is_some();
    if exists && !terms_of(head).iter().all(is_listed) { Err("a term has no entry") } else { Ok(()) }
}

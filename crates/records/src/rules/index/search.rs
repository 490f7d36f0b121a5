//! The search index (R38): from a keyed hash of a label's value to the records that have it.
//!
//! A record lists its terms, and each has one entry. An entry is a reservation under a fixed operation hash, so it is
//! backed up, counted and deleted with its tenant like any other. Its record hash starts with the term, so the entries
//! of a term are adjacent. The service chooses the terms, because only it sees labels.
//!
//! # Rules
//!
//! - R38 Each search term of a record has an entry in the index, which is deleted with the record, or when the record
//!   is forgotten. So a search finds every record that has the label, and an erased label leaves nothing behind.

use std::sync::Arc;

use semel_core::id::{KeyedHash, Position, Tenant, Time};

use crate::{
    data::{Feature, Globals, Head, Holder, Name, RecordRef, Sealed, SearchTerm, Standing, Stored, Terms, WHILE_OPEN},
    rules::{index, key::read, state::State},
};

// Replicas must agree on these values.

/// The operation hash of all entries. It sorts after every record of its tenant.
pub const INDEX: KeyedHash = KeyedHash([u8::MAX; 16]);

/// The most terms of one record. Beyond that, the oldest are dropped.
const TERMS_MAX: usize = 80;

/// How long the sweep waits before it looks at the entry of an open record again, s.
const RECHECK_S: u32 = 24 * 3600;
/// The same for a call or a step, from feature level 8. They may wait for weeks, and end only with a command.
const RECHECK_CALL_S: u32 = 30 * RECHECK_S;

/// The place that all entries of a term follow.
pub fn start(tenant: &Tenant, term: SearchTerm) -> RecordRef {
    let mut hash = [0; 16];
    hash[..term.len()].copy_from_slice(&term);
    RecordRef { tenant: tenant.clone(), operation: INDEX, record: KeyedHash(hash) }
}

/// The term of an entry.
pub fn term_of(entry: &RecordRef) -> SearchTerm {
    *entry.record.0.first_chunk().expect("10 of 16 bytes")
}

fn place(record: &RecordRef, term: SearchTerm) -> RecordRef {
    let mut entry = start(&record.tenant, term);
    entry.record.0[term.len()..].copy_from_slice(&record.record.0[term.len()..]);
    entry
}

/// Adds terms to a record's list.
pub(crate) fn extend(terms: &mut Vec<SearchTerm>, more: &[SearchTerm]) {
    for term in more {
        if !terms.contains(term) {
            terms.push(*term);
        }
    }
    terms.drain(..terms.len().saturating_sub(TERMS_MAX));
}

/// The records that an entry finds at `now`. `head` is the entry's own.
pub fn found(state: &impl State, entry: &RecordRef, head: &Head, now: Time) -> Vec<(RecordRef, Arc<Head>)> {
    let mut records = read::holders(state, &entry.tenant, head, now);
    records.retain(|(_, head)| head.terms.indexed().any(|term| *term == term_of(entry)));
    records
}

/// When a record is deleted if no stop puts that off, if that is known yet.
fn end_of(head: &Head) -> Option<Time> {
    head.evidence_until().filter(|until| *until < WHILE_OPEN)
}

/// Updates the entries of a record whose head has just been written.
#[inline]
pub(crate) fn follow(state: &mut impl State, record: &RecordRef, old: Option<&Head>, new: &Head, now: Time) {
    if old.into_iter().chain([new]).all(|head| head.terms.indexed().next().is_none()) {
        return;
    }
    let life = |head: &Head| (head.grant().map(|grant| grant.granted), end_of(head));
    let is_same_life = old.is_some_and(|old| life(old) == life(new));
    let (search, wakes) = old.map_or((&[][..], &[][..]), |old| (&old.terms.search, &old.terms.wakes));
    for (before, after) in [(search, &new.terms.search), (wakes, &new.terms.wakes)] {
        if is_same_life && before == after {
            continue;
        }
        for term in before.iter().filter(|term| !after.contains(term)) {
            refresh(state, &place(record, *term), None, now);
        }
        for term in after.iter().filter(|term| !(is_same_life && before.contains(term))) {
            refresh(state, &place(record, *term), Some((record, new)), now);
        }
    }
}

/// Makes an entry point to the records that have its term, and last as long as they do. Without any, it is deleted.
pub(crate) fn refresh(state: &mut impl State, entry: &RecordRef, added: Option<(&RecordRef, &Head)>, now: Time) {
    let old = state.load(entry);
    let known = old.as_ref().map_or_else(Vec::new, |head| found(state, entry, head, now));
    let others = known.iter().map(|(record, head)| (record, &**head));
    let added = added.filter(|(_, head)| Standing::of(Some(head), now, state.globals()).present().is_some());
    let all: Vec<_> = others.filter(|(record, _)| added.is_none_or(|(own, _)| own != *record)).chain(added).collect();
    let may_wait =
        |terms: &Terms| (terms.is_call() || terms.is_step()) && Feature::LaterOutcomes.is_on(state.globals());
    let recheck_at = |head: &Head| now.plus_s(if may_wait(&head.terms) { RECHECK_CALL_S } else { RECHECK_S });
    let end = |head: &Head| end_of(head).and(head.blocks_until(state.globals()));
    let until = all.iter().map(|(_, head)| end(head).unwrap_or_else(|| recheck_at(head))).max();
    let new = until.map(|until| {
        let holders = all.iter().map(|(record, _)| Holder::unbound(Name::of(record))).collect();
        Head::new(Sealed::default(), Position(0), Position(0), Stored::Reserved { until, holders, is_partial: false })
    });
    if old.is_some() || new.is_some() {
        index::write(state, entry, old.as_ref(), new, now);
    }
}

/// Checks one head against the others.
pub(crate) fn check<'a>(
    record: &RecordRef,
    head: &Head,
    globals: &Globals,
    head_of: impl Fn(&RecordRef) -> Option<&'a Head>,
) -> Result<(), &'static str> {
    let holders = |entry: &Head| entry.holders().unwrap_or_default().to_vec();
    if record.operation == INDEX {
        // The sweep removes a lapsed staged record before its entries, and the key may have a new record by then.
        let is_erased = |holder: &Holder| {
            head_of(&holder.name.within(&record.tenant)).is_some_and(|held| {
                matches!(head.stored, Stored::Reserved { until, .. } if end_of(held).and(held.blocks_until(globals)) == Some(until))
                    && held.terms.indexed().all(|term| *term != term_of(record))
            })
        };
        return if holders(head).iter().all(is_erased) { Err("the entry's record lacks its term") } else { Ok(()) };
    }
    let is_listed = |term: &SearchTerm| {
        head_of(&place(record, *term))
            .is_some_and(|entry| holders(entry).iter().any(|one| one.name == Name::of(record)))
    };
    let exists = Standing::of(Some(head), globals.time, globals).present().is_some();
    if exists && !head.terms.indexed().all(is_listed) { Err("a term has no entry") } else { Ok(()) }
}

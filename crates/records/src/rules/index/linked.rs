//! Finds the open links that lead to a call, and keeps that call's result for them (R67).
//!
//! A link is claimed before its inner call exists, and any number of links may lead to one call. So the call's head
//! can't list them. Two lists stand beside the records instead: the links to a call, and the calls of a link. Their pages
//! are reservations under derived record hashes, so they are backed up, counted and deleted with their tenant.
//!
//! A window that stands still is stored as [`WHILE_OPEN`] plus what is left of it.
//!
//! # Rules
//!
//! - R67 While a link is open, the replay and evidence windows of its inner call stand still, and its result can't be
//!   forgotten. Example: the inner call finishes, and the outer one is held for a month. If the inner record had
//!   expired by then, the outer call would run it again.

use semel_core::{
    id::{Position, Time},
    planted,
};

use super::search;
use crate::{
    data::{Completed, Head, Holder, Name, OnFailure, RecordRef, Sealed, Stored, WHILE_OPEN},
    rules::{index, state::State},
};

/// The most names on one page of a list. Replicas must agree on it.
const PAGE_NAMES_MAX: usize = 64;

/// A list that belongs to a record. The number changes the first byte of that record's hash.
#[derive(Clone, Copy)]
enum List {
    /// The open links to a call, oldest first. The tenant's limits on open records bound it.
    Links = 1,
    /// The names under which a link's inner call may be stored.
    Calls = 2,
}

impl List {
    fn place(self, of: &RecordRef, page: usize) -> RecordRef {
        let mut place = of.clone();
        place.record.0 = (u128::from_be_bytes(of.record.0) ^ (self as u128) << 120 ^ page as u128).to_be_bytes();
        place
    }

    fn names(self, state: &impl State, of: &RecordRef) -> impl Iterator<Item = Name> {
        let pages = (0..).map_while(move |page| state.load(&self.place(of, page)));
        pages.flat_map(|page| Vec::from_iter(page.holders().unwrap_or_default().iter().map(|holder| holder.name)))
    }

    fn edit(self, state: &mut impl State, of: &RecordRef, now: Time, edit: impl FnOnce(&mut Vec<Name>)) {
        let before: Vec<_> = self.names(state, of).collect();
        let mut after = before.clone();
        edit(&mut after);
        for page in 0..before.len().max(after.len()).div_ceil(PAGE_NAMES_MAX) {
            let [old, new] = [&before, &after].map(|names| names.chunks(PAGE_NAMES_MAX).nth(page));
            if old != new {
                let head = new.map(|names| {
                    let holders = names.iter().copied().map(Holder::unbound).collect();
                    let stored = Stored::Reserved { until: WHILE_OPEN, holders, is_partial: false };
                    Head::new(Sealed::default(), Position(0), Position(0), stored)
                });
                let place = self.place(of, page);
                let old = state.load(&place);
                index::write(state, &place, old.as_ref(), head, now);
            }
        }
    }

    fn add(self, state: &mut impl State, of: &RecordRef, name: Name, now: Time) {
        self.edit(state, of, now, |names| names.extend((!names.contains(&name)).then_some(name)));
    }
}

/// The open links to a call, oldest first.
pub(crate) fn links_to(state: &impl State, call: &RecordRef) -> impl Iterator<Item = RecordRef> {
    List::Links.names(state, call).map(|link| link.within(&call.tenant))
}

/// Keeps the call of this name for a link, if that is open.
pub(crate) fn keep(state: &mut impl State, call: &RecordRef, link: &RecordRef, now: Time) {
    if state.load(link).is_some_and(|head| lacks_result(&head)) {
        List::Links.add(state, call, Name::of(link), now);
        List::Calls.add(state, link, Name::of(call), now);
        edit_windows(state, call, now, |done| {
            if now < done.replay_until {
                stop(done, now);
            }
        });
    }
}

/// Whether a link is open and has no call kept for it.
pub(crate) fn keeps_nothing_yet(state: &impl State, link: &RecordRef) -> bool {
    state.load(link).is_some_and(|head| lacks_result(&head)) && List::Calls.names(state, link).next().is_none()
}

/// Stops the windows of a linked call that has just ended, and restarts those that a link no longer needs.
#[inline]
pub(crate) fn follow(state: &mut impl State, record: &RecordRef, old: &Head, new: &Head, now: Time) {
    if old.terms.is_call() && !new.terms.is_call() && links_to(state, record).next().is_some() {
        edit_windows(state, record, now, |done| stop(done, now));
    }
    if lacks_result(old) && !lacks_result(new) {
        for call in Vec::from_iter(List::Calls.names(state, record).map(|call| call.within(&record.tenant))) {
            List::Links.edit(state, &call, now, |links| links.retain(|link| *link != Name::of(record)));
            if links_to(state, &call).next().is_none() {
                edit_windows(state, &call, now, |done| restart(done, now));
            }
        }
        List::Calls.edit(state, record, now, Vec::clear);
    }
}

/// Whether a record is a finished call whose windows stand still.
pub(crate) fn is_kept(head: &Head) -> bool {
    is_finished_call(head) && head.evidence_until() >= Some(WHILE_OPEN)
}

/// Whether a record could be a link that needs its inner call. Only a command ends that, and never time alone.
fn lacks_result(head: &Head) -> bool {
    head.terms.is_step()
        && head.terms.recovery.is_some_and(|recovery| recovery.on_failure == OnFailure::Retry)
        && head.terms.waiting.is_none()
        && matches!(&head.stored, Stored::InProgress(grant) | Stored::Indeterminate(grant, _) if grant.begun.is_some())
}

/// R48 keeps a call that has optional steps to run, and R32 keeps a step.
fn is_finished_call(head: &Head) -> bool {
    matches!(head.stored, Stored::Completed(..))
        && head.terms.has_steps()
        && !head.terms.is_call()
        && !head.terms.is_step()
}

fn stop(done: &mut Completed, now: Time) {
    if done.forgotten.is_none() && done.replay_until < WHILE_OPEN && !planted!(InnerCallExpires) {
        for end in [&mut done.replay_until, &mut done.evidence_until] {
            *end = WHILE_OPEN.plus_ms(end.since_ms(now));
        }
    }
}

fn restart(done: &mut Completed, now: Time) {
    if done.replay_until >= WHILE_OPEN {
        for end in [&mut done.replay_until, &mut done.evidence_until] {
            *end = now.plus_ms(end.since_ms(WHILE_OPEN));
        }
    }
}

/// Changes the windows of a finished call, without a new version. Those of its steps stay as they are.
fn edit_windows(state: &mut impl State, call: &RecordRef, now: Time, edit: impl FnOnce(&mut Completed)) {
    let Some(old) = state.load(call).filter(|head| is_finished_call(head)) else { return };
    let mut new = (*old).clone();
    new.edit_completion(edit);
    if new != *old
        && let Some(new) = index::write(state, call, Some(&old), Some(new), now)
    {
        search::follow(state, call, Some(&old), &new, now);
    }
}

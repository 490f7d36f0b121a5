//! R52 to R59, and R64: compares the attempts at one call with each other, and with what the store has promised.

use std::collections::BTreeSet;

use super::{Event, Evidence, Judged, Timeline};
use crate::{
    calls::{Call, Entry, Journal},
    handlers::Step,
};

pub(super) fn judge(evidence: &Evidence, call: &Call, timeline: &Timeline) -> Judged {
    let between = |from, to| timeline.iter().filter(move |(at, _)| from < *at && *at <= to).map(|(_, event)| event);
    for journal in &call.journals {
        refusals_wait(journal)?;
        let from = journal.granted_at;
        for later in call.journals.iter().filter(|later| later.granted_at > from) {
            let to = later.granted_at;
            let is_new_call = between(from, to).any(|event| matches!(event, Event::Freed(_)));
            if is_new_call || evidence.is_lost_at(from, to) {
                continue;
            }
            if (&journal.arguments, &journal.context) != (&later.arguments, &later.context) {
                return Err(("R52", format!("the attempts at {from} and {to} ran on other arguments or contexts")));
            }
            if !call.has_changed() && !timeline.iter().any(|(at, _)| evidence.is_lost_at(*at, to)) {
                same_order(journal, later)?;
                none_after_undo(journal, later)?;
            }
        }
        let starts_anew = |event: &Event| matches!(event, Event::Attempt { .. } | Event::Steered(_) | Event::Resolved);
        if let Some(at) = journal.unheld_at.filter(|at| !between(from, *at).any(starts_anew))
            && evidence.restores.keys().all(|restore| !(from..=at).contains(restore))
        {
            return Err((
                "R59",
                format!("the code of the attempt at {from} can't succeed, but nothing is held at {at}"),
            ));
        }
    }
    Ok(())
}

/// R53 and R55: the key must not have been freed at this position after a promise, or after an inner call's effect.
pub(super) fn may_free(evidence: &Evidence, call: &Call, at: u64) -> Judged {
    if let Some(promise) = call.promises.iter().find(|promise| **promise < at && !evidence.is_lost_at(**promise, at)) {
        return Err(("R53", format!("the key was freed at position {at}, after the promise at {promise}")));
    }
    if call.inner.values().flat_map(|inner| evidence.calls[*inner].effects()).any(|effect| effect.fence < at) {
        return Err(("R55", format!("the key was freed at position {at}, after an effect of an inner call")));
    }
    Ok(())
}

/// R54: what an attempt has acted on reaches every later one in the same order.
fn same_order(earlier: &Journal, later: &Journal) -> Judged {
    let entries = &earlier.entries;
    let has_started = |entry: &Entry| matches!(entry, Entry::Reached(step) if entries.contains(&Entry::Started(*step)));
    let end = if earlier.has_completed { entries.len() } else { entries.iter().rposition(has_started).unwrap_or(0) };
    let (acted_on, replayed) = (results(&entries[..end]), results(&later.entries));
    if acted_on.iter().zip(&replayed).all(|(one, other)| one == other) {
        return Ok(());
    }
    let (from, to) = (earlier.granted_at, later.granted_at);
    Err(("R54", format!("the attempt at {from} acted on {acted_on:?}, and the one at {to} got {replayed:?}")))
}

/// R64: an optional step doesn't start again once the handler has gone past it and has finished a required step, or has
/// started any step after a refusal.
fn none_after_undo(earlier: &Journal, later: &Journal) -> Judged {
    let entries = &earlier.entries;
    let is_refusal = |entry: &Entry| matches!(entry, Entry::Given { step, is_refusal: true, has_failed: false } if !step.is_optional);
    let has_result =
        |of: &Step| entries.iter().any(|it| matches!(it, Entry::Given { step, has_failed: false, .. } if step == of));
    let is_undo = |(at, entry): &(usize, &Entry)| {
        matches!(entry, Entry::Reached(step) if !step.is_read()
            && entries.contains(&Entry::Started(*step))
            && ((!step.is_optional && has_result(step)) || entries[..*at].iter().any(is_refusal)))
    };
    let before_undo = &entries[..entries.iter().enumerate().rfind(is_undo).map_or(0, |(at, _)| at)];
    let mut passed = results(before_undo).into_iter();
    match passed.find(|step| step.is_optional && later.entries.contains(&Entry::Started(*step))) {
        Some(step) => Err(("R64", format!("{step:?} ran in the attempt at {}, after its undo", later.granted_at))),
        None => Ok(()),
    }
}

/// The steps whose results the handler got while it could still act on them.
fn results(entries: &[Entry]) -> Vec<Step> {
    let given =
        |entry: &Entry| if let Entry::Given { step, has_failed: false, .. } = entry { Some(*step) } else { None };
    entries.iter().filter_map(given).collect()
}

/// No step follows from a refusal that the handler got while another effect was unsettled.
fn refusals_wait(journal: &Journal) -> Judged {
    let (mut unsettled, mut overtaken) = (BTreeSet::new(), None);
    for entry in &journal.entries {
        match *entry {
            Entry::Started(step) => unsettled.extend((!step.is_read()).then_some(step)),
            Entry::Reported(step) => drop(unsettled.remove(&step)),
            Entry::Given { step, is_refusal, .. } => {
                unsettled.remove(&step);
                overtaken = overtaken.or(unsettled.first().copied().filter(|_| is_refusal));
            }
            Entry::Reached(step) => {
                if let Some(effect) = overtaken.filter(|_| journal.entries.contains(&Entry::Started(step))) {
                    return Err(("refusal", format!("{step:?} ran after a refusal that had overtaken {effect:?}")));
                }
            }
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        calls::{
            Entry::{Reached, Reported, Started},
            Run,
        },
        handlers::{Kind, Outcome},
    };

    const FLIGHT: Step = Step { number: 1, item: 0, kind: Kind::Once, is_optional: false };
    const HOTEL: Step = Step { number: 2, ..FLIGHT };
    const NEXT: Step = Step { number: 3, ..FLIGHT };

    fn given(step: Step) -> Entry {
        Entry::Given { step, is_refusal: false, has_failed: false }
    }

    fn journal(granted_at: u64, entries: &[Entry]) -> Journal {
        Journal { granted_at, entries: entries.to_vec(), ..Journal::default() }
    }

    fn broken(journals: &[Journal], timeline: &Timeline) -> Option<&'static str> {
        let call = Call { journals: journals.to_vec(), ..Call::default() };
        judge(&Evidence::default(), &call, timeline).err().map(|(what, _)| what)
    }

    #[test]
    fn results_keep_their_order_once_a_step_has_followed_from_them() {
        let first = [given(FLIGHT), Reached(NEXT), given(HOTEL), Started(NEXT)];
        assert_eq!(broken(&[journal(1, &first), journal(9, &[given(FLIGHT), given(NEXT)])], &[]), None);
        assert_eq!(broken(&[journal(1, &first), journal(9, &[given(HOTEL)])], &[]), Some("R54"));
        assert_eq!(broken(&[journal(1, &first[..3]), journal(9, &[given(HOTEL)])], &[]), None);
    }

    #[test]
    fn an_undo_waits_for_the_effect_beside_the_refusal() {
        let refusal = Entry::Given { step: HOTEL, is_refusal: true, has_failed: false };
        let mut entries = [Started(FLIGHT), Started(HOTEL), Reported(FLIGHT), refusal, Reached(NEXT), Started(NEXT)];
        assert_eq!(broken(&[journal(1, &entries)], &[]), None);
        entries.swap(2, 3);
        assert_eq!(broken(&[journal(1, &entries)], &[]), Some("refusal"));
    }

    #[test]
    fn an_optional_step_on_either_side_of_a_refusal_does_not_run_after_the_next_step() {
        let (mail, refusal) =
            (Step { is_optional: true, ..FLIGHT }, Entry::Given { step: HOTEL, is_refusal: true, has_failed: false });
        let then_mail = |first: &[Entry]| broken(&[journal(1, first), journal(9, &[Started(mail)])], &[]);
        assert_eq!(then_mail(&[given(mail), refusal, Reached(NEXT), Started(NEXT)]), Some("R64"));
        assert_eq!(then_mail(&[refusal, given(mail), Reached(NEXT), Started(NEXT)]), Some("R64"));
        assert_eq!(then_mail(&[refusal, Reached(NEXT), Started(NEXT), given(mail)]), None);
        assert_eq!(then_mail(&[given(HOTEL), given(mail), Reached(NEXT), Started(NEXT)]), None);
        assert_eq!(then_mail(&[given(HOTEL), given(mail), Reached(NEXT), Started(NEXT), given(NEXT)]), Some("R64"));
    }

    #[test]
    fn a_context_changes_only_with_a_freed_key_and_a_hold_ends_only_with_a_new_start() {
        let journals = [Journal { context: Some("7".to_owned()), ..journal(1, &[]) }, journal(9, &[])];
        assert_eq!(broken(&journals, &[]), Some("R52"));
        assert_eq!(broken(&journals, &[(5, Event::Freed(1))]), None);
        let journals = [Journal { unheld_at: Some(9), ..journal(1, &[]) }];
        assert_eq!(broken(&journals, &[]), Some("R59"));
        assert_eq!(broken(&journals, &[(5, Event::Resolved)]), None);
    }

    #[test]
    fn a_key_is_freed_only_before_a_promise_and_before_an_inner_effect() {
        let runs = vec![Run { step: HOTEL, fence: 5, input: 0, outcome: Outcome::Value(1), at: 0 }];
        let evidence = Evidence { calls: vec![Call { runs, ..Call::default() }], ..Evidence::default() };
        let outer = Call { promises: vec![7], inner: [(FLIGHT, 0)].into(), ..Call::default() };
        let broken = [4, 6, 8].map(|at| may_free(&evidence, &outer, at).err().map(|(what, _)| what));
        assert_eq!(broken, [None, Some("R55"), Some("R53")]);
    }
}

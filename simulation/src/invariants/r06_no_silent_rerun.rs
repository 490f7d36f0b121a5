//! R6: an indeterminate record can be claimed again only after a `no_effect` verdict or its owner's release. This holds from
//! the moment when an answer or the log shows the record as indeterminate.
//!
//! A record that was in progress in a backup is indeterminate only during the restore's quarantine, unless it was marked meanwhile.

use std::collections::{BTreeMap, BTreeSet};

use semel_proto::v1;
use semel_records::data::{Answer, ClaimAnswer, Command, StateWord, Stored};

use super::{Broken, Checked, Evidence, Names, changed, granted, is_recovery, r07_conflicts::is_recorded_hold};
use crate::history::{Answered, Name};

pub fn check(evidence: &Evidence, names: &Names) -> Checked {
    // Positions at which clients were told by a read.
    let mut told: BTreeMap<u64, Vec<&Name>> = BTreeMap::new();
    for operation in evidence.answered() {
        let is_so = match &operation.answered {
            Answered::Claim(answer) => answer.answer() == v1::Answer::Indeterminate,
            Answered::Record(record) => record.state() == v1::State::Indeterminate,
            _ => false,
        };
        if let (true, Some(index)) = (is_so, operation.answered.index()) {
            told.entry(index).or_default().push(&operation.name);
        }
    }
    let mut unsettled: BTreeMap<&Name, u64> = BTreeMap::new();
    // What the log has in progress, and of that what the last restore has brought.
    let (mut owned, mut restored) = (BTreeSet::new(), BTreeSet::new());
    // R15 allows takeovers in the recovery workload.
    for (command, applied, _) in evidence.commands().filter(|(command, ..)| !is_recovery(command)) {
        let index = applied.index.0;
        if command.is_restore() {
            // What was told before is of a cluster that is lost.
            told = told.split_off(&index);
            unsettled.clear();
            restored.clone_from(&owned);
        }
        // What was told of positions before this one.
        while let Some(entry) = told.first_entry().filter(|entry| *entry.key() < index) {
            let (at, names) = entry.remove_entry();
            unsettled.extend(names.into_iter().map(|name| (name, at)));
        }
        if let Some(Command::QuarantineEnded(_)) = command.admin_command() {
            unsettled.retain(|name, _| !restored.contains(name));
            restored.clear();
        }
        let Some(name) = command.record().and_then(|record| names.name(record)) else { continue };
        // An abandoned record stays in progress while it is investigated.
        let is_reserved = matches!(&applied.answer, Ok(Answer::Investigated(head)) if matches!(head.stored, Stored::Indeterminate(..)));
        let is_marked = is_recorded_hold(applied) || is_reserved;
        let has_ended = is_marked || changed(applied).is_some_and(|left| left.state != StateWord::InProgress);
        if has_ended || granted(applied).is_some() {
            restored.remove(name);
            match (evidence.is_lost(index), has_ended) {
                (true, _) => {}
                (false, true) => drop(owned.remove(name)),
                (false, false) => drop(owned.insert(name)),
            }
        }
        if granted(applied).is_some() {
            if let Some(since) = unsettled.get(name) {
                let detail =
                    format!("granted at position {index}, although indeterminate since position {since} at the latest");
                return Err(Broken::of("R6", Some(name), detail));
            }
            continue;
        }
        if is_reserved || matches!(applied.answer, Ok(Answer::Claim(ClaimAnswer::Indeterminate { .. }))) {
            unsettled.insert(name, index);
        }
        match changed(applied).map(|left| left.state) {
            Some(StateWord::Indeterminate) => {
                unsettled.insert(name, index);
            }
            // Absent by a release or a verdict, or settled for good.
            Some(StateWord::Absent | StateWord::Completed | StateWord::Expired) => {
                unsettled.remove(name);
            }
            _ => {}
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use semel_records::data::{Claim, QuarantineEnded, Verdict};

    use super::*;
    use crate::made::{self, Made};

    fn checked(evidence: &Evidence) -> Checked {
        check(evidence, &Names::of(evidence)?)
    }

    #[test]
    fn a_grant_after_a_suspension_needs_a_verdict() {
        let mut made = Made::new();
        let name = made::name("a");
        let fence = made.claim(made::claim(&name, 1, 1), &name).expect("it is new");
        made.suspend(&name, fence);
        made.resolve(&name, Verdict::NoEffect(()), 1);
        made.claim(made::claim(&name, 2, 1), &name).expect("it is new again");
        let mut evidence = made.evidence();
        assert_eq!(checked(&evidence), Ok(()));
        evidence
            .steps
            .retain(|step| !step.commands.iter().any(|(one, _)| matches!(one.command(), Command::Resolve(..))));
        assert!(checked(&evidence).is_err());
    }

    #[test]
    fn the_end_of_a_quarantine_frees_what_was_only_in_progress() {
        let run = |is_marked| {
            let (mut made, name) = (Made::new(), made::name("a"));
            made.claim(Claim { staged: true, ..made::claim(&name, 1, 1) }, &name).expect("it is new");
            made.restore(&made.evidence().dumps[0].2);
            assert_eq!(made.wait_ms(600_000).claim(made::claim(&name, 2, 1), &name), None);
            if is_marked {
                made.investigate(&name);
            }
            made.run(Command::QuarantineEnded(&QuarantineEnded { actor: made::sealed("ops") }).into());
            made.claim(made::claim(&name, 3, 1), &name);
            made.evidence()
        };
        let (mut untouched, mut marked) = (run(false), run(true));
        assert_eq!((checked(&untouched), checked(&marked)), (Ok(()), Ok(())));
        marked.steps.extend(untouched.steps.last().cloned());
        assert!(checked(&marked).is_err(), "what is marked stays");
        untouched.steps.remove(untouched.steps.len() - 2);
        assert!(checked(&untouched).is_err(), "while the quarantine is on");
    }

    #[test]
    fn what_a_reader_was_told_counts_too() {
        let mut made = Made::new();
        let name = made::name("a");
        let fence = made.claim(made::claim(&name, 1, 1), &name).expect("it is new");
        made.release(&name, fence);
        made.tick();
        let index = made.evidence.steps.last().expect("the tick").position;
        made.claim(made::claim(&name, 2, 1), &name).expect("it is new again");
        let mut evidence = made.evidence();
        assert_eq!(checked(&evidence), Ok(()));
        let mut read = evidence.operations[0].clone();
        let record = v1::Record { state: v1::State::Indeterminate.into(), index, ..v1::Record::default() };
        read.answered = Answered::Record(Box::new(record));
        evidence.operations.push(read);
        assert!(checked(&evidence).is_err());
    }
}

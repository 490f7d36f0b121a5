//! R4: a completed outcome never changes. Every outcome that a client sees equals, byte for byte, the one that was last
//! recorded for that record before the answer's position. A report that waited for another attempt to fail (R25) is recorded
//! without a command of its own.

use std::collections::{BTreeMap, BTreeSet};

use semel_records::data::{Command, OwnerAction, ProposedOutcome, Verdict};

use super::{Broken, Checked, Evidence, Names, changed, granted, r07_conflicts::is_recorded_hold, shown_outcome};
use crate::{history::Name, told::agrees_with_body};

pub fn check(evidence: &Evidence, names: &Names) -> Checked {
    let commands: Vec<_> =
        evidence.commands().map(|(logged, applied, _)| (logged, logged.command(), applied)).collect();
    // Of each record: from which position on which outcome stands, none while there is none.
    let mut stands: BTreeMap<&Name, BTreeMap<u64, Option<&ProposedOutcome>>> = BTreeMap::new();
    // The fences of each record, and the reports that were refused under them, with their positions.
    let (mut fences, mut waiting) = (BTreeSet::new(), BTreeMap::<_, Vec<_>>::new());
    for &(logged, ref command, applied) in &commands {
        if logged.is_restore() {
            // What stood at the backup stands again.
            let backup = evidence.backup_of(applied.index.0);
            for of in stands.values_mut() {
                let stood = of.range(..=backup).next_back().map(|(_, stood)| *stood);
                of.insert(applied.index.0, stood.flatten());
            }
        }
        let Some(name) = logged.record().and_then(|record| names.name(record)) else { continue };
        let of = stands.entry(name).or_default();
        let index = applied.index.0;
        let now = of.values().next_back().copied().flatten();
        let reported = match command {
            Command::Owner(owner, _) => match &owner.action {
                OwnerAction::Complete(outcome) => Some(outcome),
                _ => None,
            },
            Command::Resolve(resolve, ..) => match &resolve.verdict {
                Verdict::Completed(outcome) => Some(outcome),
                _ => None,
            },
            _ => None,
        };
        if granted(applied).is_some() {
            of.insert(index, None);
            fences.insert((name, index));
        } else if is_recorded_hold(applied) {
            // In quarantine, the claim of a key whose record has expired creates a held record instead of a grant.
            of.insert(index, None);
        } else if let (Command::Owner(owner, _), Some(outcome), Err(_)) = (command, reported, &applied.answer) {
            waiting
                .entry(name)
                .or_default()
                .extend(fences.contains(&(name, owner.fence.0)).then_some((index, outcome)));
        } else if let Some(outcome) = reported
            && changed(applied).is_some_and(|left| left.version == Some(applied.index))
        {
            if let Some(before) = now {
                let same = before.digest == outcome.digest;
                let detail = format!("the outcome was reported anew at position {index} (the same: {same})");
                return Err(Broken::of("R4", Some(name), detail));
            }
            of.insert(index, Some(outcome));
        }
    }
    for operation in evidence.answered() {
        let Some((index, shown)) = shown_outcome(operation) else { continue };
        let stood = stands.get(&operation.name).and_then(|of| of.range(..=index).next_back()).map(|(_, stood)| stood);
        let agrees = match stood {
            Some(Some(outcome)) => shown.not_stored || agrees_with_body(Some(&outcome.body), shown),
            // The log's beginning, or a backup's content, isn't known here.
            None => true,
            Some(None) => {
                let mut reports = waiting.get(&operation.name).into_iter().flatten().filter(|(at, _)| *at <= index);
                // The success of an attempt that a restore has lost arrives with its claim.
                fences.iter().any(|(name, fence)| **name == operation.name && evidence.is_lost_at(*fence, index))
                    || reports.any(|(_, one)| shown.not_stored || agrees_with_body(Some(&one.body), shown))
            }
        };
        if !agrees {
            let detail = format!("{operation}: not what was recorded");
            return Err(Broken::of("R4", Some(&operation.name), detail));
        }
    }
    shown_alike(evidence)
}

/// Two who are shown the outcome of one completion are shown the same, status, headers and all.
fn shown_alike(evidence: &Evidence) -> Checked {
    let mut first = BTreeMap::new();
    for operation in evidence.answered() {
        let Some((_, shown)) = shown_outcome(operation) else { continue };
        let completed_at = match &operation.answered {
            crate::history::Answered::Claim(answer) => answer.completed_at,
            crate::history::Answered::Record(record) => record.completed_at,
            _ => None,
        };
        let Some(at) = completed_at else { continue };
        let known = first.entry((&operation.name, at.seconds, at.nanos)).or_insert(shown);
        if *known != shown {
            let detail = format!("{operation}: another outcome than others were shown of the same completion");
            return Err(Broken::of("R4", Some(&operation.name), detail));
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        history::Answered,
        made::{self, Made},
    };

    fn replayed() -> (Evidence, Names) {
        let mut made = Made::new();
        let name = made::name("a");
        let fence = made.claim(made::claim(&name, 1, 1), &name).expect("it is new");
        made.complete(&name, fence, "done");
        made.complete(&name, fence, "done");
        made.complete(&name, fence, "other");
        made.claim(made::claim(&name, 2, 1), &name);
        let evidence = made.evidence();
        let names = Names::of(&evidence).expect("one record");
        (evidence, names)
    }

    #[test]
    fn a_replay_of_something_else_is_found() {
        let (mut evidence, names) = replayed();
        assert_eq!(check(&evidence, &names), Ok(()));
        let Some(Answered::Claim(answer)) = evidence.operations.last_mut().map(|last| &mut last.answered) else {
            panic!("the last is a replay");
        };
        answer.outcome.as_mut().expect("a replay").body = Some("forged".into());
        assert!(check(&evidence, &names).is_err());
    }

    #[test]
    fn a_second_outcome_that_was_recorded_is_found() {
        let (mut evidence, names) = replayed();
        let refused = evidence.steps.iter_mut().find(|step| step.commands.iter().any(|(_, one)| one.answer.is_err()));
        let applied = &mut refused.expect("the other outcome").commands[0].1;
        applied.answer = Ok(semel_records::data::Answer::Changed(semel_records::data::Changed {
            state: semel_records::data::StateWord::Completed,
            phase: None,
            lease_ms: None,
            lease_deadline: None,
            version: Some(applied.index),
        }));
        assert!(check(&evidence, &names).is_err());
    }

    #[test]
    fn two_who_are_shown_different_headers_are_found() {
        let (mut evidence, names) = replayed();
        let mut again = evidence.operations.last().expect("a replay").clone();
        let Answered::Claim(answer) = &mut again.answered else { panic!("a replay") };
        answer.outcome.as_mut().expect("a replay").status = Some(500);
        evidence.operations.push(again);
        assert!(check(&evidence, &names).is_err());
    }
}

//! R7: a claim with another fingerprint is a conflict, in every state of an existing record. So a claim that gets any other
//! answer must carry a fingerprint of the record's grant.

use std::collections::BTreeMap;

use semel_records::data::{Answer, ClaimAnswer, ExpiredReason, Fingerprints, RecordRef, Request};

use super::{Broken, Checked, Evidence, Names, granted};
use crate::orders::old_name;

pub fn check(evidence: &Evidence, names: &Names) -> Checked {
    let mut bound: BTreeMap<RecordRef, Fingerprints> = BTreeMap::new();
    for (command, applied, _) in evidence.commands() {
        if command.is_restore() {
            bound.clear();
        }
        let command = command.command();
        let Some(Request { claim, .. }) = command.request() else { continue };
        let Ok(Answer::Claim(answer)) = &applied.answer else { continue };
        // A former fingerprint may match too. The requests of such orders are compared under R24.
        let order = names.name(&claim.record).and_then(|name| evidence.orders.get(&old_name(name)));
        if order.is_some_and(|order| order.is_renamed) {
            continue;
        }
        let matches = bound.get(&claim.record).is_none_or(|of| of.matches(&claim.fingerprints));
        let new = granted(applied);
        let needs_match = match answer {
            ClaimAnswer::Conflict { .. } => false,
            ClaimAnswer::Expired { reason: ExpiredReason::TooOld, .. } => false,
            // Attempt 1 begins a life: nothing was there to differ from.
            ClaimAnswer::New { .. } => new.is_none_or(|new| new.attempt > 1),
            // The quarantine after a restore binds the record to the claim that it records.
            ClaimAnswer::Indeterminate { .. } => !is_recorded_hold(applied),
            _ => true,
        };
        if needs_match && !matches {
            let detail = format!("a claim of another request was answered {answer:?} at position {}", applied.index.0);
            return Err(Broken::of("R7", names.name(&claim.record), detail));
        }
        if new.is_some() || is_recorded_hold(applied) {
            bound.insert(claim.record.clone(), claim.fingerprints.clone());
        }
    }
    Ok(())
}

pub(super) fn is_recorded_hold(applied: &semel_records::data::Applied) -> bool {
    matches!(&applied.answer, Ok(Answer::Claim(ClaimAnswer::Indeterminate { since, reason, .. }))
        if *since == applied.now && reason.tag == semel_records::data::ReasonTag::Restored)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::made::{self, Made};

    #[test]
    fn another_request_that_is_answered_anything_but_conflict_is_found() {
        let mut made = Made::new();
        let name = made::name("a");
        let fence = made.claim(made::claim(&name, 1, 1), &name).expect("it is new");
        made.complete(&name, fence, "done");
        made.claim(made::claim(&name, 2, 2), &name);
        made.claim(made::claim(&name, 3, 1), &name);
        let mut evidence = made.evidence();
        let names = Names::of(&evidence).expect("one record");
        assert_eq!(check(&evidence, &names), Ok(()));
        let replay = evidence.steps.last().expect("the replay").commands[0].1.answer.clone();
        let at = evidence.steps.len() - 2;
        evidence.steps[at].commands[0].1.answer = replay;
        assert!(check(&evidence, &names).is_err());
    }
}

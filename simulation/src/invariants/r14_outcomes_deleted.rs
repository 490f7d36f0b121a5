//! R14: from feature level 4, no replica holds an outcome long after its replay window. A body without an outcome
//! that refers to it is found by the recount.

use semel_records::{
    codec::Logged,
    data::{Command, Stored},
    driver::MemoryState,
    rules::State,
};

use super::{Broken, Checked, Evidence, Names};

/// Entries that the sweep and the migration get. They cover more records than a run makes.
const GRACE_ENTRIES: usize = 32;

pub fn check(evidence: &Evidence, names: &Names) -> Checked {
    for (node, position, dump) in &evidence.dumps {
        let state = MemoryState::load(dump)
            .map_err(|error| Broken::of("R14", None, format!("n{node} holds what can't be read: {error}")))?;
        let has_level = state.globals().formed.as_ref().is_some_and(|formed| formed.feature_level >= 4);
        let Some(swept) = swept_until(evidence, *position).filter(|_| has_level) else { continue };
        for (record, head) in state.heads_after(None, usize::MAX) {
            if let Stored::Completed(_, done) = &head.stored
                && done.outcome.is_some()
                && done.replay_until.0 < swept
            {
                let detail = format!("n{node} holds an outcome at {swept} that expired at {}", done.replay_until.0);
                return Err(Broken::of("R14", names.name(&record), detail));
            }
        }
    }
    Ok(())
}

/// The time up to which a replica at `position` must have swept; none just after an upgrade or a restore.
fn swept_until(evidence: &Evidence, position: u64) -> Option<u64> {
    let restarts =
        |command: &Logged| command.is_restore() || matches!(command.admin_command(), Some(Command::FeatureRaised(_)));
    let applied = evidence.steps.iter().rev().filter(|step| step.position <= position);
    let mut recent = applied.take_while(|step| !step.commands.iter().any(|(command, _)| restarts(command)));
    recent.nth(GRACE_ENTRIES).map(|step| step.time)
}

#[cfg(test)]
mod tests {
    use semel_records::data::{Claim, FeatureRaised};

    use super::*;
    use crate::made::{self, Made};

    #[test]
    fn an_outcome_that_outlives_its_window_is_found() {
        let (mut made, name) = (Made::new(), made::name("a"));
        made.run(Command::FeatureRaised(&FeatureRaised { level: 4 }).into());
        let fence = made.claim(Claim { replay_s: Some(5), ..made::claim(&name, 1, 1) }, &name).expect("it is new");
        made.complete(&name, fence, "done");
        let unswept = made.evidence().dumps.remove(0).2;
        made.wait_ms(6_000);
        (0..=GRACE_ENTRIES).for_each(|_| made.tick());
        let mut evidence = made.evidence();
        assert_eq!(crate::invariants::check(&evidence), Ok(()));
        evidence.dumps[1].2 = unswept;
        assert!(check(&evidence, &Names::default()).is_err_and(|broken| broken.detail.starts_with("n2")));
    }
}

//! What is known of each verdict of a plan. A verdict that was sent and has no answer may have been applied.

use semel_core::{
    id::Time,
    refusal::{Code, Effect, Refusal},
};

use super::is_final;

/// Refusals that are kept with their reason.
const REFUSALS_MAX: usize = 200;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Fate {
    NotApplied,
    /// It is in flight, or its answer was lost.
    NotKnown,
    Applied,
    Refused,
}

#[derive(Clone, Debug)]
pub(super) enum Stage {
    /// Nobody has applied it yet.
    Waiting,
    Running,
    /// By a failure that concerns every verdict.
    Interrupted(Refusal),
    Finished,
    Withdrawn {
        by: String,
        at: Time,
    },
}

#[derive(Clone)]
pub(super) struct Progress {
    pub stage: Stage,
    /// In the order of the plan's entries. Those of lost requests come last.
    pub fates: Vec<Fate>,
    /// The first refusals, each with its place among the verdicts.
    pub refusals: Vec<(usize, Refusal)>,
}

impl Progress {
    pub(super) fn new(verdicts: usize) -> Self {
        Self { stage: Stage::Waiting, fates: vec![Fate::NotApplied; verdicts], refusals: Vec::new() }
    }

    pub(super) fn count(&self, fate: Fate) -> usize {
        self.fates.iter().filter(|it| **it == fate).count()
    }

    /// Whether Apply or Resume would do something.
    pub(super) fn is_open(&self) -> bool {
        matches!(self.stage, Stage::Waiting | Stage::Interrupted(_)) && !self.fates.is_empty()
    }

    /// The places of the verdicts that have no answer.
    pub(super) fn unanswered(&self) -> Vec<usize> {
        (0..self.fates.len()).filter(|at| matches!(self.fates[*at], Fate::NotApplied | Fate::NotKnown)).collect()
    }

    /// Notes that a verdict is about to be sent, and returns what was known of it before.
    pub(super) fn send(&mut self, at: usize) -> Fate {
        std::mem::replace(&mut self.fates[at], Fate::NotKnown)
    }

    /// Notes a verdict's answer. `before` is what [`Progress::send`] returned. An error interrupts the plan.
    pub(super) fn take(&mut self, at: usize, before: Fate, answer: Result<(), Refusal>) -> Result<(), Refusal> {
        let Err(refusal) = answer else {
            self.fates[at] = Fate::Applied;
            return Ok(());
        };
        // The store answers a repeat as it did the first time, but a caller whom it turns away doesn't get that far.
        if is_final(&refusal) && !(before == Fate::NotKnown && refusal.code == Code::Forbidden) {
            self.fates[at] = Fate::Refused;
            self.refusals.extend((self.refusals.len() < REFUSALS_MAX).then_some((at, refusal)));
            return Ok(());
        }
        if refusal.code.effect() == Effect::None {
            self.fates[at] = before;
        }
        Err(refusal)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The fate of a verdict that was sent once for each answer. None is a success.
    fn after(answers: &[Option<Code>]) -> Fate {
        let mut progress = Progress::new(1);
        for answer in answers {
            let before = progress.send(0);
            _ = progress.take(0, before, answer.map_or(Ok(()), |code| Err(Refusal::new(code, ""))));
        }
        progress.fates[0]
    }

    #[test]
    fn a_lost_answer_is_not_known_until_the_store_has_answered_again() {
        let lost = Some(Code::ResultUnknown);
        assert_eq!(after(&[Some(Code::Unavailable)]), Fate::NotApplied);
        assert_eq!(after(&[Some(Code::Forbidden)]), Fate::Refused);
        for later in [Code::ResultUnknown, Code::Unavailable, Code::RateLimited, Code::Unauthenticated, Code::Forbidden]
        {
            assert_eq!(after(&[lost, Some(later)]), Fate::NotKnown, "{later}");
        }
        assert_eq!(after(&[lost, None]), Fate::Applied);
        assert_eq!(after(&[lost, Some(Code::VersionChanged)]), Fate::Refused);
    }
}

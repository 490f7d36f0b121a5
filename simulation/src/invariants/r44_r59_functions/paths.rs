//! Lists the paths through a handler that the providers' answers allow. It knows nothing of attempts or of the store.

use crate::{
    calls::Call,
    handlers::{Kind, Outcome, Statement, Step},
};

#[derive(Clone, Debug)]
pub struct Path {
    /// Its steps, each with its input.
    pub steps: Vec<(Step, u64)>,
    /// `Failed` if it stops at a step without an outcome.
    pub end: Outcome,
}

impl Path {
    fn empty(end: Outcome) -> Self {
        Self { steps: Vec::new(), end }
    }

    fn with(&self, other: &Self, end: Outcome) -> Self {
        Self { steps: [&self.steps[..], &other.steps].concat(), end }
    }
}

/// The paths of every variant that has run.
pub fn of(call: &Call) -> Vec<Path> {
    call.variants
        .iter()
        .flat_map(|one| Search { call, outside: one.outside }.block(&call.handler[one.version], 0))
        .collect()
}

struct Search<'a> {
    call: &'a Call,
    outside: usize,
}

impl Search<'_> {
    fn block(&self, block: &[Statement], value: u64) -> Vec<Path> {
        let Some((first, rest)) = block.split_first() else { return vec![Path::empty(Outcome::Value(value))] };
        let go_on = |path: Path| match path.end {
            Outcome::Value(value) => self.extend(&path, rest, value),
            _ => vec![path],
        };
        self.statement(first, value).into_iter().flat_map(go_on).collect()
    }

    fn extend(&self, path: &Path, block: &[Statement], value: u64) -> Vec<Path> {
        self.block(block, value).iter().map(|rest| path.with(rest, rest.end)).collect()
    }

    fn statement(&self, statement: &Statement, value: u64) -> Vec<Path> {
        match statement {
            Statement::Run(step) => self.step(*step, value),
            Statement::Try(step, fallback) => {
                let catch = |path: Path| match path.end {
                    Outcome::Declined(_) => self.extend(&path, fallback, value),
                    // R44: no path leads on from an error.
                    _ => vec![path],
                };
                self.step(*step, value).into_iter().flat_map(catch).collect()
            }
            Statement::Loop(step) => self.block(&step.rounds(value), value),
            Statement::If(arms) => self.block(&arms[value as usize % 2], value),
            Statement::Outside(arms) => self.block(&arms[self.outside], value),
            Statement::Fork(lanes) => {
                let [left, right] = lanes.each_ref().map(|lane| self.block(lane, value));
                left.iter().flat_map(|one| right.iter().map(|other| one.with(other, one.end.and(other.end)))).collect()
            }
            Statement::Decline => vec![Path::empty(Outcome::Declined(value))],
        }
    }

    /// An effect has one outcome. Any one run of a read may count, or none.
    fn step(&self, step: Step, value: u64) -> Vec<Path> {
        let runs = self.call.runs.iter().filter(|run| run.step == step);
        let outcomes = runs.map(|run| run.outcome).chain([Outcome::Failed]);
        let path = |end| Path { steps: vec![(step, value)], end };
        if step.is_optional {
            return vec![path(Outcome::Value(value))];
        }
        let count = if step.kind == Kind::Retry { usize::MAX } else { 1 };
        outcomes.take(count).map(|outcome| path(Outcome::Value(value).and(outcome))).collect()
    }
}

//! Handlers with steps as data, and their random generator.
//!
//! A handler has one variable, its *value*: the sum of the results of its required steps so far. Each step gets it as
//! its input, branches and loops depend on it, and the handler returns it.

use std::fmt;

use rand::{RngExt, rngs::SmallRng, seq::IndexedRandom};

/// How deeply statements nest.
const DEPTH_MAX: u32 = 2;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Kind {
    Retry,
    Once,
    Resend,
    Transaction,
    /// A call of another generated handler.
    Link,
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Step {
    pub number: u32,
    /// Its round in a loop.
    pub item: u64,
    pub kind: Kind,
    pub is_optional: bool,
}

impl fmt::Debug for Step {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}{:?} {}.{}", if self.is_optional { "optional " } else { "" }, self.kind, self.number, self.item)
    }
}

impl Step {
    /// The steps of a loop that starts with this value.
    pub fn rounds(self, value: u64) -> Vec<Statement> {
        (0..=value % 3).map(|item| Statement::Run(Self { item, ..self })).collect()
    }

    pub fn is_read(self) -> bool {
        self.kind == Kind::Retry && !self.is_optional
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Statement {
    Run(Step),
    /// Runs the fallback if the step is declined, and in a handler that catches errors also if it fails.
    Try(Step, Vec<Statement>),
    Loop(Step),
    /// Branches on whether the value is odd.
    If([Vec<Statement>; 2]),
    /// Branches on a read outside steps.
    Outside([Vec<Statement>; 2]),
    /// Runs two lanes side by side, and waits for both.
    Fork([Vec<Statement>; 2]),
    Decline,
}

/// How a step, a statement or a handler ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Outcome {
    Value(u64),
    Declined(u64),
    Failed,
}

impl Outcome {
    /// The outcome of both together. An error comes before a refusal, and that before a value.
    pub fn and(self, other: Self) -> Self {
        match (self, other) {
            (Self::Failed, _) | (_, Self::Failed) => Self::Failed,
            (Self::Declined(data), _) | (_, Self::Declined(data)) => Self::Declined(data),
            (Self::Value(one), Self::Value(other)) => Self::Value(one + other),
        }
    }
}

/// What an attempt's path depends on besides its steps. Each is 0 or 1.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Variant {
    pub version: usize,
    pub outside: usize,
}

/// A handler before and after a deploy. With `begins_alike`, the first effect on all its paths is the same transaction.
pub fn generate(rng: &mut SmallRng, begins_alike: bool, has_links: bool) -> [Vec<Statement>; 2] {
    let kinds = if begins_alike { &[Kind::Retry, Kind::Transaction][rng.random_range(0..2)..] } else { &[] };
    let mut generator = Generator { rng, steps: 0, has_links };
    let start: Vec<_> =
        kinds.iter().map(|kind| Statement::Run(Step { kind: *kind, ..generator.step(false) })).collect();
    let old = generator.block(if begins_alike { 1 } else { 2 }, 0);
    let new = generator.edit(old.clone());
    [old, new].map(|rest| [start.clone(), rest].concat())
}

struct Generator<'a> {
    rng: &'a mut SmallRng,
    steps: u32,
    has_links: bool,
}

impl Generator<'_> {
    fn block(&mut self, least: u32, depth: u32) -> Vec<Statement> {
        (0..self.rng.random_range(least..=least + 1)).map(|_| self.statement(depth)).collect()
    }

    fn statement(&mut self, depth: u32) -> Statement {
        match self.rng.random_range(0..if depth < DEPTH_MAX { 20 } else { 7 }) {
            0 if depth > 0 => Statement::Decline,
            0..=4 => Statement::Run(self.step(false)),
            5..=7 => Statement::Run(self.step(true)),
            8..=12 => Statement::Try(self.step(false), self.block(1, DEPTH_MAX)),
            13 => Statement::Loop(self.step(false)),
            14..=15 => Statement::If([0, 1].map(|least| self.block(least, depth + 1))),
            16 => Statement::Outside([0, 1].map(|least| self.block(least, depth + 1))),
            _ => Statement::Fork([1, 1].map(|least| self.block(least, depth + 1))),
        }
    }

    fn step(&mut self, is_optional: bool) -> Step {
        // A transaction can't be optional.
        let kinds = &[Kind::Transaction, Kind::Retry, Kind::Once, Kind::Resend][usize::from(is_optional)..];
        self.steps += 1;
        let is_link = self.has_links && !is_optional && self.rng.random_ratio(1, 4);
        let kind = if is_link { Kind::Link } else { *kinds.choose(self.rng).expect("not empty") };
        Step { number: self.steps, item: 0, kind, is_optional }
    }

    /// Reorders, removes, replaces or adds a statement.
    fn edit(&mut self, mut block: Vec<Statement>) -> Vec<Statement> {
        let at = self.rng.random_range(0..block.len());
        match (self.rng.random_range(0..4), &block[at..]) {
            (0, [Statement::Run(_), Statement::Run(_), ..]) => block.swap(at, at + 1),
            (1, _) => drop(block.remove(at)),
            (2, _) => block[at] = Statement::Run(self.step(false)),
            _ => block.insert(at, Statement::Run(self.step(false))),
        }
        block
    }
}

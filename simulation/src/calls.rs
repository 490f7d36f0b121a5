//! Records the calls of generated handlers: what their steps did outside the cluster, and what callers were told.

use std::collections::{BTreeMap, BTreeSet};

use crate::{
    handlers::{Kind, Outcome, Statement, Step, Variant},
    history::Name,
};

/// A step's function has reached its provider, whether or not it got the answer.
#[derive(Clone, Copy, Debug)]
pub struct Run {
    pub step: Step,
    pub fence: u64,
    pub input: u64,
    pub outcome: Outcome,
    /// Simulated ms.
    pub at: u64,
}

/// A step's check has run under a grant with these terms.
#[derive(Clone, Copy, Debug)]
pub struct Check {
    pub step: Step,
    pub fence: u64,
    pub settles_in_ms: u64,
    pub may_send: bool,
}

/// What has happened to a step in one attempt.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Entry {
    Reached(Step),
    /// Its function has started under a grant of its own.
    Started(Step),
    /// The store has confirmed its report.
    Reported(Step),
    /// The handler goes on from it. `has_failed`: the attempt could start no further step by then.
    Given {
        step: Step,
        is_refusal: bool,
        has_failed: bool,
    },
}

/// What one attempt has seen.
#[derive(Clone, Debug, Default)]
pub struct Journal {
    /// The log position of its grant.
    pub granted_at: u64,
    pub arguments: Option<String>,
    pub context: Option<String>,
    pub entries: Vec<Entry>,
    /// It has recorded the call's outcome.
    pub has_completed: bool,
    /// Its code can't succeed, but a read at this log position showed no hold.
    pub unheld_at: Option<u64>,
}

/// Everything that happened outside the cluster under one request's key.
#[derive(Clone, Debug, Default)]
pub struct Call {
    pub name: Name,
    /// Before and after a deploy.
    pub handler: [Vec<Statement>; 2],
    /// Its attempts don't follow the SDKs' protocol.
    pub is_careless: bool,
    pub catches_errors: bool,
    pub journals: Vec<Journal>,
    /// The calls that its links stand for, by their places among all calls.
    pub inner: BTreeMap<Step, usize>,
    /// The log positions at which the store has said that it keeps the call.
    pub promises: Vec<u64>,
    /// Those that its attempts have run.
    pub variants: BTreeSet<Variant>,
    /// The records of the steps that were claimed.
    pub steps: BTreeMap<Name, Step>,
    pub runs: Vec<Run>,
    pub checks: Vec<Check>,
    /// The `resend` steps whose provider forgets their key after [`KEY_LIFE_MS`](crate::orders::KEY_LIFE_MS).
    pub short_key_lives: BTreeSet<Step>,
    /// An attempt has ended in a refusal, whether or not the store recorded it.
    pub has_declined: bool,
    /// The optional steps that the operator has declined, because a refusal has held them.
    pub given_up: BTreeSet<Step>,
    /// The results and refusals that the store has confirmed or shown, each with its log position.
    pub answers: Vec<(u64, Outcome)>,
    /// The store says that it has its result, and that no optional step is left.
    pub is_finished: bool,
    /// Its last known state, unless it has ended or is held for a true reason.
    pub unsettled: Option<String>,
    /// In its last known state, it waits for an outcome.
    pub is_waiting: bool,
    /// Its record is gone although it has acted or was promised, and no restore explains that.
    pub has_vanished: bool,
}

impl Call {
    /// The run that a provider's key or a receipt remembers.
    pub fn first_run(&self, step: Step) -> Option<Run> {
        self.runs.iter().find(|run| run.step == step).copied()
    }

    /// The runs that have changed the world. Only `once` steps are not deduplicated.
    pub fn effects(&self) -> Vec<Run> {
        let mut seen = BTreeSet::new();
        let acts = |run: &&Run| run.step.kind != Kind::Retry && matches!(run.outcome, Outcome::Value(_));
        self.runs
            .iter()
            .filter(acts)
            .filter(|run| seen.insert(run.step) || run.step.kind == Kind::Once)
            .copied()
            .collect()
    }

    /// R64: whether a step is optional, and something was declined or an attempt has reached a required step beside or after it.
    /// A step that changed code reaches for the first time comes after it too, even if it stands earlier in that code.
    pub fn may_have_undone(&self, step: Step) -> bool {
        let step_of = |entry: &Entry| match *entry {
            Entry::Reached(step) | Entry::Started(step) | Entry::Reported(step) | Entry::Given { step, .. } => step,
        };
        let has_required_after =
            |steps: Vec<Step>| steps.iter().skip_while(|one| **one != step).any(|it| !it.is_optional);
        let is_followed = |journal: &Journal| has_required_after(journal.entries.iter().map(step_of).collect());
        let mut seen = BTreeSet::new();
        let first_reached =
            self.journals.iter().flat_map(|it| &it.entries).map(step_of).filter(|one| seen.insert(*one));
        let is_followed_later = has_required_after(first_reached.collect());
        // A careless caller keeps no journal.
        let may_be_followed = self.is_careless && self.steps.values().any(|one| !one.is_optional);
        step.is_optional
            && (self.has_refusal() || may_be_followed || is_followed_later || self.journals.iter().any(is_followed))
    }

    /// Whether the handler or one of its required steps has ended in a refusal.
    fn has_refusal(&self) -> bool {
        self.has_declined
            || self.runs.iter().any(|run| !run.step.is_optional && matches!(run.outcome, Outcome::Declined(_)))
            || self
                .journals
                .iter()
                .flat_map(|it| &it.entries)
                .any(|entry| matches!(entry, Entry::Given { is_refusal: true, .. }))
    }

    /// Whether its attempts have differed in their code, or in what they read outside steps.
    pub fn has_changed(&self) -> bool {
        self.variants.len() > 1
    }
}

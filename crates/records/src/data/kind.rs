//! The kinds of claim. The log stores all of them in one form, which `codec/flat.rs` converts.

use semel_core::id::Fence;

use super::{
    function::Runner,
    names::Name,
    outcome::{ProposedOutcome, SearchTerm},
    progress::{Link, Origin, Supports},
    steps::StepOf,
};

/// What a claim is for.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum Kind {
    /// A plain key.
    #[default]
    Key,
    /// A call of a durable function, from its caller.
    Start(CallClaim),
    /// An open call, from a worker. It never creates a record (R49).
    Resume(CallClaim),
    /// A request with steps that is not a call. Only the retries of a record from an earlier release claim one.
    Unqueued,
    /// A step. If it has a check (R60), it says for how long that may miss a request, ms.
    Step(StepClaim, Option<u32>),
    /// R55: a step that stands for a call inside its call.
    Link(StepClaim, Box<Link>),
    /// R75: a step that has items.
    Each(StepClaim),
    /// R75: an item of such a step.
    Item(ItemClaim),
    /// R46: a `retry` step that has already run, with its outcome and whether that is a refusal. The outcome is
    /// encrypted with the call's fence.
    ReadResult(StepClaim, Box<ProposedOutcome>, bool),
    /// R93: a `retry` step that has already run, and wants to run again after this time, ms.
    ReadWait(StepClaim, u32),
}

/// What the claim of a call says.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct CallClaim {
    /// What the attempt can do.
    pub supports: Supports,
    /// What a new call keeps.
    pub origin: Option<Box<Origin>>,
    /// R53: the caller is about to be told that the call goes on.
    pub promises: bool,
    /// R82: what is to wake the call.
    pub wakes: Vec<SearchTerm>,
}

/// What the claim of every kind of step says.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct StepClaim {
    /// Its call or request.
    pub of: StepOf,
    /// Another step, which must have the result of its attempt with this fence.
    pub after: Option<(Name, Fence)>,
}

/// What the claim of an item says.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ItemClaim {
    /// Its step.
    pub step: Name,
    /// The fence of that step's attempt.
    pub fence: Fence,
    /// How many items that attempt runs side by side. None for a staged item, as the SDKs of release 0.7.0 claim it.
    pub limit: Option<u32>,
}

impl Kind {
    /// The claim of a call by this runner.
    pub fn of_call(runner: Runner, call: CallClaim) -> Self {
        if runner == Runner::Worker { Self::Resume(call) } else { Self::Start(call) }
    }

    /// Set for a call, whoever claims it.
    pub fn call(&self) -> Option<&CallClaim> {
        if let Self::Start(call) | Self::Resume(call) = self { Some(call) } else { None }
    }

    /// Who runs the call.
    pub fn runner(&self) -> Option<Runner> {
        self.call().map(|_| if matches!(self, Self::Resume(_)) { Runner::Worker } else { Runner::Caller })
    }

    /// Whether the effects are steps. The method is then `retry`.
    pub fn has_steps(&self) -> bool {
        matches!(self, Self::Start(_) | Self::Resume(_) | Self::Unqueued)
    }

    /// Set for every kind of step. An item is none.
    pub fn step(&self) -> Option<&StepClaim> {
        match self {
            Self::Step(step, _) | Self::Link(step, _) | Self::Each(step) => Some(step),
            Self::ReadResult(step, ..) | Self::ReadWait(step, _) => Some(step),
            Self::Key | Self::Start(_) | Self::Resume(_) | Self::Unqueued | Self::Item(_) => None,
        }
    }

    /// The call or request of a step.
    pub fn step_of(&self) -> Option<StepOf> {
        self.step().map(|step| step.of)
    }

    /// Set for a link.
    pub fn link(&self) -> Option<&Link> {
        if let Self::Link(_, link) = self { Some(link) } else { None }
    }

    /// Set for an item.
    pub fn item(&self) -> Option<ItemClaim> {
        if let Self::Item(item) = self { Some(*item) } else { None }
    }
}

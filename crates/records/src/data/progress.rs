//! What feature level 8 adds to a call of a durable function: its context, its inner calls, and how its attempts fare.

use bincode::{Decode, Encode};
use semel_core::id::{Fence, Position, Time};

use super::{
    encoding::tagged_words,
    fields::{Moment, Sealed},
    names::Name,
    waits::Waits,
};

/// The fence that an [`Origin`] is encrypted with. No grant has it, and no kept request.
pub const ORIGIN_FENCE: Fence = Fence(1);

/// The most links of one call, beside its other steps. Replicas must agree on it.
pub const LINKS_MAX: usize = 256;

/// R68: the most calls inside each other, with the outermost. Replicas must agree on it.
pub const NESTED_CALLS_MAX: usize = 32;

/// What the SDK of an attempt can do.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Encode, Decode)]
pub struct Supports {
    /// R55: it claims a link for each call inside the call.
    pub calls: bool,
    /// R52: it restores the call's context.
    pub context: bool,
    /// R60 and R61: it runs checks, and lets steps wait.
    pub later: bool,
}

/// R52: the context and the trace of a call's first caller.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct Origin {
    /// Both, encrypted like an outcome's body with [`ORIGIN_FENCE`].
    pub sealed: Sealed,
    /// False if there is only a trace.
    pub has_context: bool,
}

/// R55: what makes a step stand for a call inside its call.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub struct Link {
    /// The inner call, unless it belongs to another tenant or cluster.
    pub call: Option<Name>,
    /// The step whose function makes the call. It may have no record yet.
    pub inside: Option<Name>,
}

tagged_words! {
    /// What an attempt asks for when it ends without a result.
    CallEnding {
        /// R53: the key must not be freed.
        Keep = 1 "keep",
        /// R53: its process shuts down, and another one should go on at once.
        HandOver = 2 "hand_over",
        /// R59: this code will always fail.
        Hold = 3 "hold",
        /// R61: its steps wait for an outcome.
        Wait = 4 "wait",
    }
}

tagged_words! {
    /// What the last attempt at a call has reported.
    Attempt {
        /// Nothing: it is running or has lapsed.
        Unreported = 1 "unreported",
        /// A failure.
        Failed = 2 "failed",
        /// It has handed the call over, or waits for an inner call. The next attempt needs no backoff.
        Paused = 3 "paused",
        /// R61: its steps wait for an outcome.
        Waiting = 4 "waiting",
    }
}

/// The part of a call that feature level 8 adds.
#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct Progress {
    /// None until an attempt is granted at level 8. Until then, the call is paced and held as at level 7.
    pub attempt: Option<Attempt>,
    /// What the last attempt can do.
    pub supports: Supports,
    /// R52.
    pub origin: Option<Box<Origin>>,
    /// R53: no failure frees the key.
    pub is_promised: bool,
    /// R59: the last attempt's code can't succeed.
    pub is_refused: bool,
    /// R54: when a step first ended, if that was not when its result was recorded.
    pub ends: Vec<(Name, Moment)>,
    /// R55: the steps that are links, freed ones too.
    pub links: Vec<(Name, Link)>,
    /// R56: the outer calls to move up in the queue when this one ends.
    pub waiters: Vec<Name>,
    /// How many steps had a result when an attempt last began or reported its end.
    pub results: usize,
    /// R57: the attempts in a row before the last one that lapsed without a new result.
    pub lapses: u32,
    /// R58: the last failure of an uninterrupted series.
    pub failed_at: Option<Time>,
    /// R58: how long that series counts for, ms.
    pub failing_ms: u64,
    /// It has had a check or a wait, so only an attempt that supports those may run it.
    pub needs_later: bool,
    /// R60: the steps whose checks have found no effect or a refusal, each with the fence of that check.
    pub denied: Vec<(Name, Fence)>,
    /// R60: an earlier attempt at one of them has succeeded after all, and that has stopped the call.
    pub is_contradicted: bool,
    /// R61 and R62.
    pub waits: Waits,
    /// R59: the same was true of the attempt before one that has not reported its end. It changes no answer to a claim.
    pub was_refused: bool,
    /// R64: the optional steps that must not run again until a person says so.
    pub superseded: Vec<Name>,
    /// R65: where an operator last let the call go on.
    pub continued: Position,
}

impl Progress {
    /// Starts the counts of R57 and R58 anew.
    pub(crate) fn forgive(&mut self) {
        (self.lapses, self.failed_at, self.failing_ms) = (0, None, 0);
    }

    /// Takes note of how many steps have a result. A new one starts all counts anew.
    pub(crate) fn count_results(&mut self, results: usize) {
        if results > self.results {
            self.forgive();
            self.waits.restart_limit();
        }
        self.results = results;
    }

    /// R64: leaves these optional steps to a person.
    pub(crate) fn supersede(&mut self, steps: Vec<Name>) {
        self.superseded.retain(|step| !steps.contains(step));
        self.superseded.extend(steps);
    }

    pub(crate) fn end_of(&self, step: Name) -> Option<Moment> {
        self.ends.iter().find(|(name, _)| *name == step).map(|(_, moment)| *moment)
    }
}

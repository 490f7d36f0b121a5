//! What the store keeps of a call of a durable function, and of the path that a request's attempts have taken.

use bincode::{Decode, Encode};
use semel_core::{
    id::{Position, Time},
    planted,
};

use super::{
    encoding::tagged_words,
    fields::Moment,
    items::UnknownItems,
    names::Name,
    progress::{Attempt, Progress},
};

// Replicas must agree on these numbers.
/// For how long a call is tried before it is held, s.
const TRIED_FOR_S: u32 = 24 * 3600;
/// The shortest and the longest time between the starts of two attempts, ms.
const DELAY_MS_MIN: u64 = 1_000;
const DELAY_MS_MAX: u64 = 60_000;

tagged_words! {
    /// Who runs an attempt at a durable function.
    Runner {
        /// Somebody waits for its answer.
        Caller = 1 "caller",
        /// Nobody does.
        Worker = 2 "worker",
    }
}

tagged_words! {
    /// An operator's decision on a request with steps.
    Steering {
        /// It goes on, without the steps that its code no longer reaches.
        Skip = 1 "skip",
        /// No further step starts.
        Stop = 2 "stop",
        /// Like `Skip`, but only if none of those steps may have acted.
        Continue = 3 "continue",
        /// R79: like `Continue`, and the items that a restore may have lost run.
        RunItems = 4 "run-items",
        /// R79: like `Continue`, and each of those items is held.
        HoldItems = 5 "hold-items",
    }
}

impl Steering {
    /// What it decides about the items that a restore may have lost.
    pub fn unknown_items(self) -> Option<UnknownItems> {
        match self {
            Self::RunItems => Some(UnknownItems::Run),
            Self::HoldItems => Some(UnknownItems::Hold),
            Self::Skip | Self::Stop | Self::Continue => None,
        }
    }
}

tagged_words! {
    /// R51: whether a call has read something that an attempt, which a restore may have lost, saw differently.
    Reread {
        /// It has not.
        No = 1 "no",
        /// It may have.
        Maybe = 2 "maybe",
        /// An operator has let it go on all the same.
        Accepted = 3 "accepted",
    }
}

/// A call of a durable function that has work left.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Function {
    /// Who runs the last attempt.
    pub runner: Runner,
    /// When it began, last went on after a wait, or was let go on by a person.
    pub since: Time,
    /// When its last attempt began.
    pub taken_at: Time,
    /// Where a caller or a person last asked for it.
    pub wanted: Position,
    /// Whether an operator has stopped it.
    pub is_stopped: bool,
    /// R46: its required `retry` steps, which don't count as effects.
    pub reads: Vec<Name>,
    /// Whether they can be relied on.
    pub reread: Reread,
    /// R48: once it has its result, the ends of the replay and evidence windows that it would have had.
    pub windows: Option<(Time, Time)>,
    /// R49: the time of its entry in the queue.
    pub queued_at: Option<Time>,
    /// Empty below feature level 8.
    pub progress: Progress,
    /// R79: what becomes of the items that were lost before this position, which is the first of a restored cluster.
    pub unknown_items: Option<(Position, UnknownItems)>,
}

impl Function {
    pub(crate) fn new(runner: Runner, Moment { position, at }: Moment) -> Self {
        let (is_stopped, reads, windows, queued_at) = Default::default();
        Self {
            runner,
            since: at,
            taken_at: at,
            wanted: position,
            is_stopped,
            reads,
            reread: Reread::No,
            windows,
            queued_at,
            progress: Progress::default(),
            unknown_items: None,
        }
    }

    /// Forgets the call's failures, because a person has removed their cause.
    pub(crate) fn start_anew(&mut self, now: Time) {
        (self.since, self.progress.is_refused, self.progress.was_refused) = (now, false, false);
        self.progress.forgive();
        self.progress.waits.restart_limit();
    }

    pub(crate) fn note_reread(&mut self) {
        if self.reread == Reread::No {
            self.reread = Reread::Maybe;
        }
    }

    /// R49: the earliest start of the next attempt. The delay is half of the time from `since`, so it grows with an outage.
    pub(crate) fn next_attempt_at(&self) -> Time {
        self.taken_at.plus_ms(match self.progress.attempt {
            _ if self.progress.waits.woken_at.is_some() => 0,
            Some(Attempt::Paused) => 0,
            Some(Attempt::Waiting) => DELAY_MS_MIN,
            _ => (self.taken_at.since_ms(self.since) / 2).clamp(DELAY_MS_MIN, DELAY_MS_MAX),
        })
    }

    pub(crate) fn is_overdue(&self, now: Time) -> bool {
        if self.progress.attempt.is_some() && !planted!(IdleTimeCounts) {
            return self.progress.failing_ms >= u64::from(TRIED_FOR_S) * 1000 || self.progress.waits.is_overdue;
        }
        now >= self.since.plus_s(TRIED_FOR_S)
    }

    /// When time alone makes the call overdue. That ends with its first attempt at feature level 8.
    pub fn overdue_at(&self) -> Option<Time> {
        self.progress.attempt.is_none().then(|| self.since.plus_s(TRIED_FOR_S))
    }
}

/// A step that has failed. It is forgotten if it runs again before another step has started.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub struct Failed {
    /// The step's record.
    pub name: Name,
    /// How many of the request's listed steps had started by then. None in a durable function, where no later step
    /// can stand in for it, and for the error of a listed step (R33).
    pub started_before: Option<usize>,
}

/// How a request's current attempt compares with its earlier ones. It is empty while nothing has failed.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Path {
    /// The steps of earlier attempts that this one has yet to claim.
    pub unreached: Vec<Name>,
    /// The required steps that were freed. Outside durable functions, also the optional ones that have failed, and the
    /// listed ones whose error this attempt has seen.
    pub failed: Vec<Failed>,
    /// The steps that an operator has allowed the code to skip.
    pub waived: Vec<Name>,
    /// The steps that were unreached when an attempt was seen to diverge, until one reaches them all.
    pub diverged: Vec<Name>,
    /// Since when a step waits for unreached ones.
    pub waits_since: Option<Time>,
    /// Whether this attempt has started a new step while a required one was unreached.
    pub has_strayed: bool,
    /// Whether a required step has been freed since this attempt began.
    pub has_freed: bool,
    /// R92: the reads of earlier attempts that this one has run without a claim, until it claims them or brings their results.
    pub unrecorded: Vec<Name>,
}

//! The state of one step, and of a lease.

use super::{CallEnding, Ending, Kind, Ms, NEVER, PAUSE_MS_MIN, Verb};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum State {
    /// It waits for its claim to be sent.
    Queued,
    /// `is_overtaken`: another step has been reached since, so this one may not have to wait after all.
    Claiming { is_overtaken: bool },
    /// The store has told it to wait.
    Blocked { until: Ms },
    /// Its grant came so late that it needs a renewal first.
    Late,
    /// Its function runs.
    Running,
    /// It has asked to run later, and is reported when no other step can go on.
    Waiting,
    /// It waits for its report.
    Ended,
    /// Its result waits for its turn.
    Ready,
    /// Its refusal waits for the other steps.
    Declined,
    /// Its error waits for the other steps.
    Failed,
}

impl State {
    /// The states in which a step only waits to be given to the function.
    pub(super) const DONE: [Self; 3] = [Self::Ready, Self::Declined, Self::Failed];
}

/// When the machine was last found to have slept, and for how long in all.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Sleep {
    pub found_at: Ms,
    pub total_ms: Ms,
}

/// A lease as its owner counts it. No effect starts in its last twentieth.
#[derive(Debug)]
pub(super) struct Lease {
    pub is_granted: bool,
    /// Work may start only before this time.
    pub last_start_at: Ms,
    pub renew_at: Ms,
}

impl Lease {
    pub(super) const NONE: Self = Self { is_granted: false, last_start_at: 0, renew_at: NEVER };

    /// Counting from before the request was sent makes the lease end earlier here than in the store.
    pub(super) fn extend(&mut self, sent_at: Ms, lease_ms: Ms, now: Ms, sleep: Sleep) {
        // A request from before a sleep is older than the monotonic clock says.
        let (slept_ms, earliest) = if sent_at < sleep.found_at { (sleep.total_ms, now + PAUSE_MS_MIN) } else { (0, 0) };
        self.is_granted = true;
        self.last_start_at = self.last_start_at.max((sent_at + lease_ms - lease_ms / 20).saturating_sub(slept_ms));
        self.renew_at = (sent_at + (lease_ms / 3).max(PAUSE_MS_MIN)).saturating_sub(slept_ms).max(earliest);
    }

    pub(super) fn shorten(&mut self, now: Ms, slept_ms: Ms) {
        self.last_start_at = self.last_start_at.saturating_sub(slept_ms);
        if self.renew_at != NEVER {
            self.renew_at = self.renew_at.min(self.renew_at.saturating_sub(slept_ms).max(now + PAUSE_MS_MIN));
        }
    }

    pub(super) fn allows_start(&self, now: Ms) -> bool {
        now < self.last_start_at
    }
}

#[derive(Debug)]
pub(super) struct Step<Id> {
    pub id: Id,
    pub kind: Kind,
    pub is_optional: bool,
    pub is_enclosed: bool,
    /// The function has stopped waiting for it.
    pub is_abandoned: bool,
    pub state: State,
    pub ending: Option<Ending>,
    /// How its check has ended it, in which case nothing was sent.
    pub checked: Option<Verb>,
    pub lease: Lease,
    /// When its claim has waited too long.
    pub give_up_at: Ms,
}

impl<Id> Step<Id> {
    pub(super) fn new(id: Id, kind: Kind, is_optional: bool, is_enclosed: bool) -> Self {
        let (state, lease) = (State::Queued, Lease::NONE);
        Self {
            id,
            kind,
            is_optional,
            is_enclosed,
            is_abandoned: false,
            state,
            ending: None,
            checked: None,
            lease,
            give_up_at: NEVER,
        }
    }

    pub(super) fn is_read(&self) -> bool {
        self.kind == Kind::Retry && !self.is_optional
    }

    pub(super) fn is_moving(&self) -> bool {
        matches!(self.state, State::Claiming { .. } | State::Running | State::Ended)
    }

    /// Enters a state in which the timer does not renew its lease.
    pub(super) fn rest(&mut self, state: State) {
        (self.state, self.lease.renew_at) = (state, NEVER);
    }

    pub(super) fn report(&self) -> Verb {
        self.checked.unwrap_or(match (self.ending, self.kind) {
            (Some(Ending::Result | Ending::Refusal), _) => Verb::Complete,
            (Some(Ending::NeedsPerson), _) => Verb::Suspend(Some(CallEnding::NeedsPerson)),
            (Some(Ending::NoEffect), _) | (_, Kind::Retry | Kind::Each) => Verb::Release,
            _ => Verb::Suspend(None),
        })
    }
}

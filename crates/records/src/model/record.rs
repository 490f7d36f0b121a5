//! The reference model's record, and its state at a given time.
#![expect(missing_docs, reason = "most fields are those of the core's record")]

use semel_core::id::Uuid;

use super::{Quarantine, items::Each, steps::Steps};
use crate::data::{
    Ending, KeyedDigest, NameOwner, OnFailure, ProposedOutcome, ReasonTag, RecordRef, StateWord, Turn, WHILE_OPEN,
};

/// The current or last attempt.
#[derive(Clone, Debug)]
pub struct Grant {
    pub fence: u64,
    pub since: u64,
    /// 0 for an attempt that a restore may have lost.
    pub attempt: u32,
    pub attempt_id: Uuid,
    pub prints: Vec<(u32, KeyedDigest)>,
    pub lease_ms: u32,
    pub deadline: u64,
    pub hold: bool,
    pub begun_at: Option<u64>,
    pub begun_before: bool,
    pub replay_asked: Option<u32>,
    pub evidence_asked: Option<u32>,
    pub replay_ms: u64,
    pub evidence_ms: u64,
    pub point: Option<KeyedDigest>,
    pub service: Option<String>,
    pub method: Option<Method>,
    pub owner: NameOwner,
    pub has_other_names: bool,
    /// The fences of earlier attempts that may have acted.
    pub earlier: Vec<u64>,
    pub steps: Option<Steps>,
    pub step_of: Option<RecordRef>,
    /// A cancellation has made or marked it.
    pub is_barred: bool,
    /// That cancellation has won.
    pub is_cancelled: bool,
    /// Only a step's report has told of the request.
    pub is_inferred: bool,
    /// It was freed, and a late success has brought it back.
    pub has_returned: bool,
    /// The `settles_after` of a step with a check, and what the attempt is granted for.
    pub lag_ms: Option<u64>,
    pub turn: Turn,
    /// It waits for an outcome, so it doesn't count as indeterminate.
    pub is_waiting: bool,
    pub each: Option<Each>,
    /// R80: the step has asked for a person.
    pub asks_for_person: bool,
}

impl Grant {
    pub fn ever_begun(&self) -> bool {
        self.begun_at.is_some() || self.begun_before
    }
}

/// A declared `on_failure`, and what has happened under it.
#[derive(Clone, Copy, Debug)]
pub struct Method {
    pub on_failure: OnFailure,
    pub from_policy: bool,
    pub window_ms: u64,
    pub has_own_window: bool,
    pub first_at: u64,
    /// Earlier attempts that may have acted.
    pub failures: u32,
    pub others_sent_until: Option<u64>,
    pub ending: Ending,
}

#[derive(Clone, Debug)]
pub struct Unsettled {
    pub since: u64,
    pub tag: ReasonTag,
    pub check_at: Option<u64>,
    /// Who investigates it, and until when.
    pub looking: Option<(KeyedDigest, u64)>,
}

impl Unsettled {
    pub(super) fn new(since: u64, tag: ReasonTag) -> Self {
        Self { since, tag, check_at: None, looking: None }
    }
}

/// An outcome with its windows.
#[derive(Clone, Debug)]
pub struct Done {
    pub at: u64,
    pub outcome: ProposedOutcome,
    /// The attempt whose outcome it is.
    pub fence: u64,
    /// Whether a verdict or an earlier attempt has brought it.
    pub is_by_other: bool,
    /// None below feature level 9.
    pub is_refusal: Option<bool>,
    /// R90: the position of the verdict that gave a step its value, and that of the last correction.
    pub given_at: Option<u64>,
    pub corrected_at: Option<u64>,
    pub is_stored: bool,
    pub has_lapsed: bool,
    pub replay_until: u64,
    pub evidence_until: u64,
    pub forgotten: Option<u64>,
    /// R94: for how long the cluster was stopped since `at`.
    pub stopped_ms: u64,
}

/// The state that the last command left.
#[derive(Clone, Debug)]
pub enum State {
    /// With the report that waits for the owner to fail.
    Owned(Option<Done>),
    Unsettled(Unsettled),
    Done(Done),
    /// Absent, with a history until then, and the fence of the owner who released it.
    Gone {
        until: u64,
        released: Option<u64>,
        /// A late success brings its attempt back.
        may_return: bool,
    },
}

/// An event of the history: its time, its kind and how often it happened.
pub type Event = (u64, &'static str, u32);

#[derive(Clone, Debug)]
pub struct Record {
    pub version: u64,
    /// The last grant, verdict or release.
    pub cleared: u64,
    pub grant: Grant,
    pub state: State,
    /// The request id, state and version of the last verdicts.
    pub verdicts: Vec<(Uuid, StateWord, u64)>,
    /// The history without the present attempt. Events with the same kind and number are counted as one.
    pub events: Vec<(Event, Option<u64>)>,
}

/// How a record reads.
#[derive(Clone, Debug)]
pub enum Word {
    Owned { lapsed: bool },
    Unsettled(Unsettled),
    Completed,
    Expired { since: u64 },
}

impl Word {
    pub fn state(&self) -> StateWord {
        match self {
            Word::Owned { .. } => StateWord::InProgress,
            Word::Unsettled(_) => StateWord::Indeterminate,
            Word::Completed => StateWord::Completed,
            Word::Expired { .. } => StateWord::Expired,
        }
    }
}

impl Record {
    /// Whether it counts as absent, with its history.
    pub fn is_over(&self, now: u64) -> bool {
        match &self.state {
            State::Owned(_) => self.grant.begun_at.is_none() && now >= self.grant.deadline + self.grant.evidence_ms,
            State::Unsettled(_) => false,
            State::Done(done) => now >= done.evidence_until + self.lengthened_ms(),
            State::Gone { until, .. } => now >= *until,
        }
    }

    /// R94: how much later than its windows say its key may run again.
    pub fn lengthened_ms(&self) -> u64 {
        let State::Done(done) = &self.state else { return 0 };
        let ends_with_request =
            self.grant.step_of.is_some() && !self.grant.is_cancelled && done.evidence_until <= done.replay_until;
        let has_window = (done.at + 1..WHILE_OPEN.0).contains(&done.evidence_until);
        if has_window && !ends_with_request { done.stopped_ms } else { 0 }
    }

    /// How it reads. None if it is absent but has a history.
    pub(super) fn word(&self, now: u64, quarantine: Option<Quarantine>) -> Option<Word> {
        let grant = &self.grant;
        Some(match &self.state {
            State::Gone { .. } => return None,
            State::Unsettled(unsettled) => Word::Unsettled(unsettled.clone()),
            State::Done(done) => match done.forgotten {
                Some(forgotten) => Word::Expired { since: forgotten.min(done.replay_until) },
                None if now >= done.replay_until => Word::Expired { since: done.replay_until },
                None => Word::Completed,
            },
            State::Owned(_) => {
                let lapsed = now >= grant.deadline;
                let held = lapsed && grant.begun_at.is_some() && grant.hold;
                match quarantine.filter(|quarantine| grant.fence < quarantine.first) {
                    Some(quarantine) if !(held && grant.deadline <= quarantine.since) => {
                        Word::Unsettled(Unsettled::new(quarantine.since, ReasonTag::Restored))
                    }
                    _ if held => Word::Unsettled(Unsettled::new(grant.deadline, ReasonTag::LeaseLapsed)),
                    _ => Word::Owned { lapsed },
                }
            }
        })
    }

    /// Since when it reads so.
    pub fn since(&self, word: &Word) -> u64 {
        match (word, &self.state) {
            (Word::Unsettled(unsettled), _) => unsettled.since,
            (Word::Expired { since }, _) => *since,
            (Word::Completed, State::Done(done)) => done.at,
            _ => self.grant.since,
        }
    }

    /// Whether the lease ran out before its owner stopped.
    pub(super) fn has_lapsed(&self, now: u64) -> bool {
        let stopped = match &self.state {
            State::Done(done) => return done.has_lapsed,
            State::Unsettled(unsettled) if unsettled.tag != ReasonTag::Restored => unsettled.since,
            _ => now,
        };
        self.grant.attempt > 0 && stopped >= self.grant.deadline
    }

    pub(super) fn note(&mut self, now: u64, kind: &'static str, same: Option<u64>) {
        match self.events.iter_mut().find(|((_, known, _), number)| same.is_some() && (*known, *number) == (kind, same))
        {
            Some(((at, _, count), _)) => (*at, *count) = (now, *count + 1),
            None => self.events.push(((now, kind, 1), same)),
        }
    }

    /// Moves the present attempt into the history, because it ends.
    pub(super) fn end_attempt(&mut self, now: u64) {
        self.events.extend(self.attempt_events(now).into_iter().map(|event| (event, None)));
    }

    /// The whole history, sorted.
    pub fn history(&self, now: u64) -> Vec<Event> {
        let mut events = self.attempt_events(now);
        events.retain(|(_, kind, _)| !self.grant.has_returned || ["completed", "expired"].contains(kind));
        events.extend(self.events.iter().map(|(event, _)| *event));
        events.sort_unstable();
        events
    }

    fn attempt_events(&self, now: u64) -> Vec<Event> {
        let grant = &self.grant;
        let done = match &self.state {
            State::Gone { .. } => return Vec::new(),
            _ if grant.is_cancelled => return Vec::new(),
            State::Done(done) => Some(done),
            _ => None,
        };
        let expired = done.filter(|done| done.forgotten.is_none() && now >= done.replay_until);
        let times = [
            (Some(grant.since), "claimed"),
            (grant.begun_at, "begun"),
            (self.has_lapsed(now).then_some(grant.deadline), "lapsed"),
            (done.map(|done| done.at), "completed"),
            (expired.map(|done| done.replay_until), "expired"),
        ];
        times.into_iter().filter_map(|(at, kind)| Some((at?, kind, 1))).collect()
    }
}

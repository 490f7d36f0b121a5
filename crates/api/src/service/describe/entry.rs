//! One line of a view: a request, a step, an inner call or an item, with its name and its state in plain words.

use semel_core::id::{RecordId, Time};
use semel_records::data::{OnFailure, OutcomeKind, StateWord};

use crate::service::{
    answer::{HistoryEvent, Record, Step},
    command::terms::AUTOMATIC_LABELS,
    held::triage::{Action, WaitsFor},
    request::is_link,
};

/// A call that has been due for this long seems to have no worker, ms.
const WORKER_WAIT_MS: u64 = 60_000;

/// What an entry stands for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// A call, or any other key that belongs to no request.
    Request,
    /// A step.
    Step,
    /// A call inside a call. It takes the place of its link.
    InnerCall,
    /// An item of a step.
    Item,
}

impl Kind {
    /// The word on the wire.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Request => "request",
            Self::Step => "step",
            Self::InnerCall => "call",
            Self::Item => "item",
        }
    }
}

/// How a record is doing. The words are described in `records.proto`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[expect(missing_docs)]
pub enum Status {
    NeedsPerson,
    Abandoned,
    Stopped,
    AwaitsRetry,
    InProgress,
    Finishing,
    OnHold,
    Waiting,
    ItemsHeld,
    Completed,
    Refused,
    Finished,
    Cancelled,
}

impl Status {
    fn ending(record: &Record) -> Option<Self> {
        Some(match record.outcome_kind {
            _ if record.state == StateWord::Expired && record.reason.is_some() => Self::Cancelled,
            Some(OutcomeKind::Success) => Self::Completed,
            Some(OutcomeKind::Refusal) => Self::Refused,
            _ if matches!(record.state, StateWord::Completed | StateWord::Expired) => Self::Finished,
            _ => return None,
        })
    }

    /// The status of a record by itself. Its call or its inner calls may change that.
    pub fn of(record: &Record, now: Time) -> Self {
        let recovery = &record.recovery;
        match recovery.triage.waits_for {
            _ if record.state == StateWord::InProgress && record.reason.is_some() => Self::Abandoned,
            Some(WaitsFor::Person { .. }) if recovery.held == Some("stopped") => Self::Stopped,
            Some(WaitsFor::Person { .. }) => Self::NeedsPerson,
            _ if recovery.waiting.as_ref().is_some_and(|waiting| waiting.until > now) => Self::Waiting,
            Some(WaitsFor::Worker) => Self::Finishing,
            Some(WaitsFor::Retry) => Self::AwaitsRetry,
            // R69: a released step of a held call.
            None if record.state == StateWord::Indeterminate => Self::OnHold,
            None => Self::ending(record).unwrap_or(Self::InProgress),
        }
    }

    /// The word on the wire.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::NeedsPerson => "needs_a_person",
            Self::Abandoned => "abandoned",
            Self::Stopped => "stopped",
            Self::AwaitsRetry => "awaits_a_retry",
            Self::InProgress => "in_progress",
            Self::Finishing => "finishing",
            Self::OnHold => "on_hold",
            Self::Waiting => "waiting",
            Self::ItemsHeld => "items_held",
            Self::Completed => "completed",
            Self::Refused => "refused",
            Self::Finished => "finished",
            Self::Cancelled => "cancelled",
        }
    }

    /// What every page and all text output call it.
    pub fn name(self) -> &'static str {
        match self {
            Self::NeedsPerson | Self::Abandoned => "held",
            Self::AwaitsRetry => "awaits a retry",
            Self::InProgress => "in progress",
            Self::OnHold => "waits for its call",
            Self::ItemsHeld => "items held",
            other => other.as_str(),
        }
    }

    /// The part of a list that it belongs in. Held items have rows of their own, so their call only waits.
    pub fn group(self) -> Group {
        match self {
            Self::NeedsPerson | Self::Abandoned | Self::Stopped => Group::Held,
            Self::AwaitsRetry => Group::Awaiting,
            Self::InProgress | Self::Finishing | Self::OnHold => Group::Finishing,
            Self::Waiting | Self::ItemsHeld => Group::Waiting,
            Self::Completed | Self::Refused | Self::Finished | Self::Cancelled => Group::Finished,
        }
    }
}

/// The parts of a list, in order.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[expect(missing_docs)]
pub enum Group {
    Held,
    Awaiting,
    Finishing,
    Waiting,
    Finished,
}

impl Group {
    /// Each with its word on the wire and its title.
    pub const ALL: [(Self, &str, &str); 5] = [
        (Self::Held, "held", "Held"),
        (Self::Awaiting, "awaiting", "Awaits a retry"),
        (Self::Finishing, "finishing", "Running or being retried"),
        (Self::Waiting, "waiting", "Waiting for an outcome"),
        (Self::Finished, "finished", "Finished"),
    ];

    /// The word on the wire.
    pub fn as_str(self) -> &'static str {
        Self::ALL[self as usize].1
    }
}

/// A record in a view.
#[derive(Clone, Debug, PartialEq)]
pub struct Entry {
    /// The record. It has its outcome only if the view has contents.
    pub record: Record,
    /// What it is.
    pub kind: Kind,
    /// 0 for the record that was asked for, 1 for its steps, and so on.
    pub depth: usize,
    /// What people call it. That of a step or an item is what `--step` takes.
    pub name: String,
    /// What a row calls it. An inner call has the labels that tell it from the others, as in `fulfil order=1102`.
    pub title: String,
    /// What names it anywhere, as in "step `ship` of fulfil order=1102". No other entry of its view has the same.
    pub full_name: String,
    /// The request whose step or item it is, if that is in the view.
    pub request: Option<RecordId>,
    /// How it is doing.
    pub status: Status,
    /// Whether its last attempt has failed, or that of something inside it, and a worker tries it again.
    pub is_failing: bool,
    /// Whether it is a call that no worker has taken although it has been due for a while.
    pub lacks_worker: bool,
    /// Why it is open: a code of the store, or its owner's own text.
    pub reason: Option<String>,
    /// How it has ended. A call may have an optional step left, and then has another status.
    pub ending: Option<Status>,
    /// Whether its request may finish without it.
    pub is_optional: bool,
    /// Whether a person must find out what has become of it. Others may take a verdict too, but need none.
    pub is_in_question: bool,
    /// How many of its items need a person.
    pub held_items: usize,
    /// How many of them keep failing without an effect.
    pub failing_items: usize,
    /// Its history, if that was read.
    pub history: Vec<HistoryEvent>,
}

impl Entry {
    /// The record that was asked for.
    pub fn subject(record: Record, now: Time) -> Self {
        let kind = match record.recovery.step_count {
            Some(_) => Kind::Step,
            None if record.recovery.step_of.is_some() => Kind::Item,
            None => Kind::Request,
        };
        let (status, recovery) = (Status::of(&record, now), &record.recovery);
        let is_failing = match status {
            Status::Finishing | Status::InProgress => recovery.failing_ms.is_some(),
            Status::OnHold => kind == Kind::Item,
            _ => false,
        };
        let runs_at = recovery.outlook.and_then(|outlook| outlook.runs_at).filter(|_| status == Status::Finishing);
        // Such a call's last attempt has ended only because the store refused its next step or item.
        let is_bare = record.reason.as_ref().is_some_and(|reason| matches!(reason.0.as_str(), "in_flight" | "owner"));
        let is_restored = (recovery.held == Some("restored") && is_bare) || recovery.triage.has_unknown_items();
        let reason = record.reason.as_ref().map(|reason| if is_restored { "restored" } else { &reason.0 }.to_owned());
        Self {
            kind,
            depth: 0,
            name: record.id.operation.as_str().to_owned(),
            title: String::new(),
            full_name: String::new(),
            request: None,
            status,
            is_failing,
            lacks_worker: runs_at.is_some_and(|at| now.since_ms(at.max(record.since)) > WORKER_WAIT_MS),
            reason,
            ending: Status::ending(&record),
            is_optional: false,
            is_in_question: status.group() == Group::Held
                && !record.recovery.has_steps
                && !has_conflict(&record)
                && record.recovery.triage.offers(Action::Completed),
            held_items: 0,
            failing_items: 0,
            history: Vec::new(),
            record,
        }
    }

    /// One of this request's steps. `inner` is the call that it is a link to.
    pub(super) fn step(&self, step: &Step, inner: Option<Record>, now: Time) -> Self {
        let (depth, request) = (self.depth + 1, Some(self.record.id.clone()));
        if let Some(call) = inner {
            return Self { kind: Kind::InnerCall, depth, request, ..Self::subject(call, now) };
        }
        let own = Self::subject(step.record.clone(), now);
        let mut entry = Self { kind: Kind::Step, depth, request, is_optional: step.is_optional, ..own };
        let held = self.record.recovery.held;
        // No worker runs the steps of a held call, or none gets this far.
        if held.is_some() && matches!(entry.status, Status::Finishing | Status::AwaitsRetry) {
            entry.status = Status::OnHold;
        }
        let has_failed = step.record.state == StateWord::Indeterminate && !is_link(&step.record.id.operation);
        entry.is_failing = self.is_failing && has_failed && matches!(entry.status, Status::Finishing | Status::OnHold);
        // R69: the step was released, and its call is about to try it again.
        if held.is_none() && entry.status == Status::OnHold && !entry.is_failing {
            entry.status = Status::Finishing;
        }
        if self.record.recovery.triage.has_unknown_items() && step.record.recovery.items.is_some() {
            entry.reason = entry.reason.map(|_| "restored".to_owned());
        }
        let is_at_stake = matches!(held, Some("step" | "restored" | "other_name")) && !entry.is_read();
        entry.is_in_question |= is_at_stake && step.record.recovery.triage.offers(Action::Completed);
        entry
    }

    /// One of this step's items.
    pub(super) fn item(&self, item: Record, now: Time) -> Self {
        let own = Self::subject(item, now);
        let is_failing = own.status == Status::OnHold;
        Self { kind: Kind::Item, depth: self.depth + 1, request: self.request.clone(), is_failing, ..own }
    }

    pub(super) fn set_held_items(&mut self, count: usize) {
        self.held_items = count;
        if count > 0 && matches!(self.status, Status::Waiting | Status::Finishing | Status::OnHold) {
            self.status = Status::ItemsHeld;
        }
    }

    /// What every page and all text output call its state.
    pub fn state_name(&self) -> &'static str {
        if self.is_shown_as_failing() { "failing" } else { self.status.name() }
    }

    /// Whether a failure is the most important thing about it.
    pub fn is_shown_as_failing(&self) -> bool {
        self.is_failing && !self.is_held() && self.status != Status::ItemsHeld
    }

    /// Whether its last attempt had no effect, so that only a trace of it is left (R69 and R95).
    pub(super) fn is_released(&self) -> bool {
        self.record.state == StateWord::Indeterminate && self.record.recovery.triage.waits_for.is_none()
    }

    /// Whether it needs a person.
    pub fn is_held(&self) -> bool {
        self.status.group() == Group::Held
    }

    /// R96: whether it is a step that has met different items with one id.
    pub fn has_conflict(&self) -> bool {
        has_conflict(&self.record)
    }

    /// Whether it is a step that may run any number of times, so that nobody need know whether it has.
    pub(super) fn is_read(&self) -> bool {
        self.kind == Kind::Step && self.record.recovery.outlook.is_some_and(|it| it.on_failure == OnFailure::Retry)
    }

    /// Whether it is an optional step that its request has gone on without, so that no retry reaches it.
    pub(super) fn is_passed_over(&self) -> bool {
        self.kind == Kind::Step && self.record.recovery.freeing.refuses_no_effect
    }

    /// Whether somebody may have checked it in vain. That sets `check_again_at`, except on an abandoned record.
    pub(super) fn may_have_answer(&self) -> bool {
        self.record.check_again_at.is_some() || self.status == Status::Abandoned
    }

    /// Whether only its history can say why it has failed. A new attempt and a release both clear the record's reason.
    pub(super) fn lacks_error(&self) -> bool {
        self.is_released() || (self.is_failing && self.reason.is_none())
    }

    pub(super) fn set_history(&mut self, history: Vec<HistoryEvent>) {
        if self.lacks_error() {
            let last = history.iter().rfind(|event| matches!(event.kind, "released" | "suspended"));
            self.reason = last.and_then(|event| event.detail.clone()).or(self.reason.take());
        }
        self.history = history;
    }

    /// The last verdict on its latest attempt.
    pub fn last_answer(&self) -> Option<&HistoryEvent> {
        self.history.iter().rev().take_while(|event| event.kind != "claimed").find(|event| event.kind == "resolved")
    }

    /// Why it is open, or the counts of its items.
    pub fn note(&self) -> Option<String> {
        let recovery = &self.record.recovery;
        let counts = recovery.items.map(|items| {
            let others =
                [(self.failing_items, "failing"), ((items.open as usize).saturating_sub(self.held_items), "open")];
            let others = others.iter().filter(|(count, _)| *count > 0).map(|(count, word)| format!(", {count} {word}"));
            format!(
                "{} done, {} declined, {} held{}",
                items.done,
                items.declined,
                self.held_items,
                String::from_iter(others)
            )
        });
        let reason = self.shown_reason().map(|reason| match reason {
            "unfinished" if recovery.has_steps => "It stopped between its steps".to_owned(),
            "unfinished" if self.is_released() => "It failed without an effect".to_owned(),
            "in_flight" | "owner" if recovery.has_steps => "Its last attempt ended without a result".to_owned(),
            code => without_link(plain_reason(code)),
        });
        [counts, reason].into_iter().flatten().reduce(|counts, reason| format!("{counts}. {reason}"))
    }

    /// Its reason, unless it only waits, or what is inside it tells more.
    pub fn shown_reason(&self) -> Option<&str> {
        let recovery = &self.record.recovery;
        let is_held_inside =
            matches!(recovery.held, Some("step" | "inner_call")) && !recovery.triage.has_unknown_items();
        let is_outlined = self.kind == Kind::InnerCall && recovery.failing_ms.is_none();
        let has_listed_items = self.held_items + self.failing_items > 0 && !self.has_conflict();
        let is_quiet = self.ending.is_some() || recovery.waiting.is_some() || is_held_inside || is_outlined;
        self.reason.as_deref().filter(|_| !is_quiet && !has_listed_items)
    }
}

/// A step with items asks for a person for no other reason. The answer is `continue`, and not a verdict.
fn has_conflict(step: &Record) -> bool {
    step.recovery.has_asked && step.recovery.items.is_some()
}

/// Explains the store's code for why a record is open. An owner's own text stays as it is.
pub fn plain_reason(reason: &str) -> &str {
    match reason {
        "owner" => "Its process gave up without saying why",
        "in_flight" => "It failed while a request was on its way",
        "lease_lapsed" | "abandoned" => "Its process stopped responding",
        "earlier_attempt" => "The last attempt had no effect, but an earlier one may have",
        "unfinished" => "It has not finished",
        "restored" => "The cluster was restored from a backup",
        "other_name" => "The cluster was restored, and the request may have run under another downstream key",
        text => text,
    }
}

/// The SDKs name a link in their reasons like any step, but no view has a step of that name.
pub(super) fn without_link(reason: &str) -> String {
    reason.replace("the step `semel.call`", "an inner call")
}

/// The labels that the application has chosen.
pub fn own_labels(record: &Record) -> impl Iterator<Item = (&String, &String)> {
    record.labels.as_map().iter().filter(|(name, _)| !AUTOMATIC_LABELS.contains(&name.as_str()))
}

/// Whether a character can control a terminal, start a line or reorder the text around it.
pub fn needs_escape(c: char) -> bool {
    c.is_control()
        || matches!(c, '\u{61c}' | '\u{200e}' | '\u{200f}' | '\u{2028}'..='\u{202e}' | '\u{2066}'..='\u{2069}')
}

//! One line of a view: a request, a step, an inner call or an item, with its name and its state in plain words.

use std::collections::BTreeMap;

use semel_core::{
    id::{RecordId, Time},
    json::Json,
};
use semel_records::data::{OnFailure, OutcomeKind, StateWord};

use crate::service::{
    answer::{HistoryEvent, Record, Step},
    command::terms::{AUTOMATIC_LABELS, STEP_ID_LABEL},
    held::triage::{Action, WaitsFor},
    identity::step_names::{id_hash, is_for_id, step_name},
    request::is_link,
};

/// The name of a link whose inner call is hidden from the caller, was only started, or is in another cluster.
const UNKNOWN_CALL: &str = "another call";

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
        (Self::Held, "held", "Needs a person"),
        (Self::Awaiting, "awaiting", "Awaits a retry"),
        (Self::Finishing, "finishing", "Finishing by itself"),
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
    /// The request whose step or item it is, if that is in the view.
    pub request: Option<RecordId>,
    /// How it is doing.
    pub status: Status,
    /// How it has ended. A call may have an optional step left, and then has another status.
    pub ending: Option<Status>,
    /// Whether its request may finish without it.
    pub is_optional: bool,
    /// Whether a person must find out what has become of it. Others may take a verdict too, but need none.
    pub is_in_question: bool,
    /// How many of its items need a person.
    pub held_items: usize,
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
        let status = Status::of(&record, now);
        Self {
            kind,
            depth: 0,
            name: record.id.operation.as_str().to_owned(),
            request: None,
            status,
            ending: Status::ending(&record),
            is_optional: false,
            is_in_question: status.group() == Group::Held
                && !record.recovery.has_steps
                && !has_conflict(&record)
                && record.recovery.triage.offers(Action::Completed),
            held_items: 0,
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
        let is_at_stake = matches!(held, Some("step" | "restored" | "other_name")) && !entry.is_read();
        entry.is_in_question |= is_at_stake && step.record.recovery.triage.offers(Action::Completed);
        entry
    }

    /// One of this step's items.
    pub(super) fn item(&self, item: Record, now: Time) -> Self {
        Self { kind: Kind::Item, depth: self.depth + 1, request: self.request.clone(), ..Self::subject(item, now) }
    }

    pub(super) fn set_held_items(&mut self, count: usize) {
        self.held_items = count;
        if count > 0 && matches!(self.status, Status::Waiting | Status::Finishing | Status::OnHold) {
            self.status = Status::ItemsHeld;
        }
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

    /// The last verdict on its latest attempt.
    pub fn last_answer(&self) -> Option<&HistoryEvent> {
        self.history.iter().rev().take_while(|event| event.kind != "claimed").find(|event| event.kind == "resolved")
    }

    /// How a sentence refers to it.
    pub(super) fn phrase(&self) -> String {
        match self.kind {
            Kind::Request => "the request".to_owned(),
            Kind::InnerCall => format!("the inner call `{}`", self.name),
            kind => format!("the {} `{}`", kind.as_str(), self.name),
        }
    }

    /// Why it is open, or the counts of its items.
    pub fn note(&self) -> Option<String> {
        let Record { reason, recovery, .. } = &self.record;
        let counts = recovery.items.map(|items| {
            let open = (items.open as usize).saturating_sub(self.held_items);
            let rest = if open > 0 { format!(", {open} open") } else { String::new() };
            format!("{} done, {} declined, {} held{rest}", items.done, items.declined, self.held_items)
        });
        // The step that holds a call has the reason too.
        let is_held_inside = matches!(recovery.held, Some("step" | "inner_call")) || self.kind == Kind::InnerCall;
        let is_quiet = self.ending.is_some() || recovery.waiting.is_some() || is_held_inside;
        let reason = reason.as_ref().filter(|_| !is_quiet).map(|reason| match reason.0.as_str() {
            "unfinished" if recovery.has_steps => "It stopped between its steps".to_owned(),
            code => without_link(plain_reason(code)),
        });
        [counts, reason].into_iter().flatten().reduce(|counts, reason| format!("{counts}. {reason}"))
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

/// A request's operation and its labels, or its key if it has none.
pub(super) fn title(record: &Record) -> String {
    let labels: Vec<_> = own_labels(record).map(|(name, value)| format!("{name}={value}")).collect();
    let name = if labels.is_empty() { record.id.key.as_str().to_owned() } else { labels.join(" ") };
    format!("{} {name}", record.id.operation.as_str())
}

/// Whether a character can control a terminal, start a line or reorder the text around it.
pub fn needs_escape(c: char) -> bool {
    c.is_control()
        || matches!(c, '\u{61c}' | '\u{200e}' | '\u{200f}' | '\u{2028}'..='\u{202e}' | '\u{2066}'..='\u{2069}')
}

/// Names the steps and the items. The key of one in a loop has only a hash of its id, which is in a label or often
/// among the arguments. An id that can't be typed, or that two of a request's steps seem to share, gives way to its hash.
pub(super) fn name_all(entries: &mut [Entry]) {
    let mut arguments = None;
    let kept = entries[0].record.recovery.kept_request.clone();
    let mut counts = BTreeMap::<_, usize>::new();
    for entry in entries.iter_mut().filter(|entry| matches!(entry.kind, Kind::Step | Kind::Item)) {
        let (operation, key) = (entry.record.id.operation.as_str(), entry.record.id.key.as_str());
        let label = entry.record.labels.as_map().get(STEP_ID_LABEL).filter(|id| is_for_id(key, id));
        let id = label.cloned().or_else(|| {
            let (_, hash) = key.split_once('/')?;
            arguments.get_or_insert_with(|| ids_in(kept.as_ref().map(|kept| &kept.0[..]))).get(hash).cloned()
        });
        entry.name = match id.filter(|id| !id.contains(needs_escape)) {
            _ if is_link(&entry.record.id.operation) && !entry.is_in_question => UNKNOWN_CALL.to_owned(),
            Some(id) => format!("{operation}/{id}"),
            None => step_name(operation, key),
        };
        *counts.entry((entry.request.clone(), entry.name.clone())).or_default() += 1;
    }
    for entry in entries.iter_mut().filter(|entry| entry.kind != Kind::InnerCall && entry.name != UNKNOWN_CALL) {
        if counts.get(&(entry.request.clone(), entry.name.clone())) > Some(&1) {
            entry.name = step_name(entry.record.id.operation.as_str(), entry.record.id.key.as_str());
        }
    }
}

/// The short scalars of a call's arguments, by the hash that they have as ids.
fn ids_in(arguments: Option<&[u8]>) -> BTreeMap<String, String> {
    const ID_BYTES_MAX: usize = 256;
    let arguments = arguments.and_then(|text| Json::parse(text).ok());
    let (mut ids, mut left) = (BTreeMap::new(), Vec::from_iter(&arguments));
    while let Some(json) = left.pop() {
        match json {
            Json::Array(items) => left.extend(items),
            Json::Object(members) => left.extend(members.iter().map(|(_, value)| value)),
            scalar => {
                let id = scalar.as_str().map_or_else(|| scalar.to_text(), str::to_owned);
                ids.extend((id.len() <= ID_BYTES_MAX).then(|| (id_hash([id.as_str()]), id)));
            }
        }
    }
    ids
}

//! Groups records by request, so that a request, its steps and its inner calls count once and share a row.

use std::collections::{BTreeMap, BTreeSet};

use semel_api::{
    auth::Caller,
    http::admin::Observed,
    service::{
        Calls,
        answer::Record,
        describe::{DescribeRequest, Detail, entry::Status, view::View},
        identity::users::is_form_of,
        request::{GetRequest, ListRequest},
    },
    settle::Held,
};
use semel_core::{
    id::{RecordId, Time},
    json::Json,
    refusal::{Code, Refusal},
};

use super::{Console, form::Form, queue, session::Session};

/// The most requests that a page counts.
const COUNTED_MAX: usize = 100_000;
/// The most other open records that a page reads beyond those that it skips. It only counts most of them.
const OTHERS_READ_MAX: usize = 2000;

/// The request that a record is, or is a step of. A step stands alone if its request is gone or hidden from the user.
pub(super) fn request_id(record: &Record) -> &RecordId {
    record.recovery.step_of.as_ref().filter(|_| record.recovery.step_count > Some(0)).unwrap_or(&record.id)
}

/// The row that a record belongs to: that of its request, or of the outermost call that waits for that.
pub(super) fn row_id(record: &Record) -> &RecordId {
    record.recovery.outer_call.as_ref().unwrap_or_else(|| request_id(record))
}

/// A request that is indeterminate, or has a step that is.
pub(super) struct Open {
    pub needs_person: bool,
    /// Only its caller can finish it.
    pub awaits_retry: bool,
    /// It waits for an outcome, as do all its open steps.
    is_waiting: bool,
    /// The time and the reason are a held step's, if there is one.
    pub since: Time,
    pub reason: String,
    is_from_step: bool,
    is_selected: bool,
    /// Orders the requests of one millisecond as the store does.
    place: usize,
}

/// The open requests that pass the filters: first those that need a person, last those that wait for an outcome, and each
/// part oldest first.
pub(super) struct Queue {
    pub requests: Vec<(RecordId, Open)>,
    /// How many of them need a person.
    pub held: usize,
    /// How many requests do, also beyond those. None if that is unknown, because the filters leave too many.
    pub held_total: Option<usize>,
    /// How many of them wait for an outcome.
    pub waiting: usize,
    /// Whether all were counted that neither need a person nor wait.
    pub is_whole: bool,
    /// Whether all that wait were counted.
    pub has_all_waiting: bool,
}

impl<C: Calls, O: Observed> Console<C, O> {
    pub(super) async fn open_requests(&self, session: &Session, form: &Form) -> Result<Queue, Refusal> {
        let (selection, filters) = (queue::selection(form)?, Self::held_request(session, form)?);
        // The store doesn't select a step by the operation or principal of its request.
        let all = ListRequest { operation: None, principal: None, ..filters.clone() };
        let mut found: BTreeMap<RecordId, Open> = BTreeMap::new();
        let (now, mut with_held_items) = (self.node.time(), BTreeSet::new());
        let mut take = |record: Record| {
            if record.recovery.step_count.is_none() && record.recovery.triage.needs_person() {
                with_held_items.extend(record.recovery.step_of.clone());
            }
            let (id, is_waiting) = (row_id(&record), Status::of(&record, now) == Status::Waiting);
            let operations = [&id.operation, &request_id(&record).operation, &record.id.operation];
            let is_selected = selection.includes(&Held::from(&record))
                && filters.operation.as_ref().is_none_or(|name| operations.contains(&name))
                && filters.principal.as_ref().is_none_or(|user| is_form_of(id.principal.as_str(), user.as_str()));
            let new = Open {
                needs_person: record.recovery.triage.needs_person(),
                awaits_retry: Status::of(&record, now) == Status::AwaitsRetry,
                is_waiting,
                since: record.since,
                reason: record.reason.as_ref().map(|reason| reason.0.clone()).unwrap_or_default(),
                is_from_step: *request_id(&record) != record.id,
                is_selected,
                place: found.len(),
            };
            if let Some(known) = found.get_mut(id) {
                known.is_selected |= is_selected;
                known.is_waiting &= is_waiting;
                if (new.needs_person, new.is_from_step) > (known.needs_person, known.is_from_step) {
                    *known = Open { is_selected: known.is_selected, is_waiting: known.is_waiting, ..new };
                }
            } else if is_selected || *id != record.id || record.recovery.has_steps {
                found.insert(id.clone(), new);
            }
            found.len() < COUNTED_MAX
        };
        let (caller, held) = (&*session.caller, ListRequest { state: None, needs_person: true, ..all.clone() });
        let has_all_held = self.scan(caller, held.clone(), queue::COUNT_TIME_MAX, &mut take).await?;
        // The store lists the records that wait for an outcome last.
        let (mut left, mut ends_waiting) = (OTHERS_READ_MAX.saturating_add(form.number("skip")?.unwrap_or(0)), false);
        let take_other = |record: Record| {
            ends_waiting = Status::of(&record, now) == Status::Waiting;
            left -= usize::from(!record.recovery.triage.needs_person());
            take(record) && left > 0
        };
        let has_all_waiting = has_all_held && self.scan(caller, all, queue::COUNT_TIME_MAX, take_other).await?;
        // In a quarantine, the attempts that the restore has cut off come after those that wait.
        let is_in_quarantine = self.node.status().await.member("in_doubt") == Some(&Json::Bool(true));
        let is_whole = has_all_waiting || (ends_waiting && !is_in_quarantine);
        let is_filtered =
            queue::FILTERS[1..].iter().chain(&["older_than_ms", "step_of"]).any(|it| form.given(it).is_some());
        let counted = match has_all_held || is_filtered {
            true => None,
            false => self.calls.list(caller, ListRequest { page_size: 1, ..held }).await?.held_requests,
        };
        // Held items have rows of their own, so their call only waits.
        for (id, open) in &mut found {
            open.is_waiting |= !open.needs_person && with_held_items.contains(id);
        }
        let mut requests: Vec<_> = found.into_iter().filter(|(_, open)| open.is_selected).collect();
        requests.sort_by_key(|(_, open)| (!open.needs_person, open.is_waiting, open.since, open.place));
        let held = requests.partition_point(|(_, open)| open.needs_person);
        let waiting = requests.iter().filter(|(_, open)| open.is_waiting).count();
        let held_total = has_all_held.then_some(held).or(counted.and_then(|count| count.try_into().ok()));
        Ok(Queue { requests, held, held_total, waiting, is_whole, has_all_waiting })
    }

    /// A record with its steps. None if it is absent.
    pub(super) async fn read(
        &self,
        caller: &Caller,
        id: &RecordId,
        with_outcome: bool,
    ) -> Result<Option<Record>, Refusal> {
        match self.calls.get(caller, GetRequest { record: id.clone().into(), with_outcome }).await {
            Err(refusal) if refusal.code == Code::NotFound => Ok(None),
            found => found.map(Some),
        }
    }

    /// The view of each of these records that exists, once and in order.
    pub(super) async fn views(
        &self,
        caller: &Caller,
        mut ids: Vec<&RecordId>,
        detail: Detail,
    ) -> Result<Vec<View>, Refusal> {
        let mut seen = BTreeSet::new();
        ids.retain(|id| seen.insert(*id));
        let records = ids.into_iter().map(|id| id.clone().into()).collect();
        Ok(self.calls.describe(caller, DescribeRequest { records, detail }).await?.views)
    }
}

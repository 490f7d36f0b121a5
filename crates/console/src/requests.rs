//! Groups records by request, so that a request, its steps and its inner calls count once and share a row.

use std::{
    collections::{BTreeMap, BTreeSet},
    ops::Range,
};

use semel_api::{
    auth::Caller,
    http::admin::Observed,
    service::{
        Calls, QueueQuery,
        answer::Record,
        describe::{DescribeRequest, Detail, entry::Status, view::View},
        identity::users::is_form_of,
        request::{GetRequest, ListRequest},
    },
    settle::Held,
};
use semel_core::{
    id::{RecordId, Time},
    refusal::{Code, Refusal},
};

use super::{Console, form::Form, queue, session::Session};

/// The most requests that a page counts.
pub(super) const COUNTED_MAX: usize = 100_000;
/// The most other open records that a page reads beyond those that it skips. It only counts most of them.
pub(super) const OTHERS_READ_MAX: usize = 2000;

/// The request that a record is, or is a step of. A step stands alone if its request is gone or hidden from the user.
pub(super) fn request_id(record: &Record) -> &RecordId {
    record.recovery.step_of.as_ref().filter(|_| record.recovery.step_count > Some(0)).unwrap_or(&record.id)
}

/// The row of the queue that a record belongs to: that of its request, or of the outermost call that waits for that.
fn row_id(record: &Record) -> &RecordId {
    record.recovery.outer_call.as_ref().unwrap_or_else(|| request_id(record))
}

/// A request that is indeterminate, or has a step that is.
pub(super) struct Open {
    needs_person: bool,
    /// Only its caller can finish it.
    awaits_retry: bool,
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

/// The open requests that pass the filters: first the held ones, last those that wait for an outcome, and each part
/// oldest first.
pub(super) struct Queue {
    /// The page that was asked for.
    pub page: Vec<RecordId>,
    /// The held requests, if no page was asked for.
    pub held_requests: Vec<(RecordId, Open)>,
    /// How many held requests the pages have.
    pub held: usize,
    /// Whether those are all.
    pub has_all_held: bool,
    /// How many there are, also beyond those. None if that is unknown, because the filters leave too many.
    pub held_total: Option<usize>,
    /// How many requests are neither held nor wait.
    pub finishing: usize,
    /// Whether all of those were counted.
    pub has_all_finishing: bool,
    /// Whether one of them awaits a retry.
    pub awaits_retry: bool,
    /// How many wait for an outcome.
    pub waiting: usize,
    /// Whether all of those were counted.
    pub has_all_waiting: bool,
}

impl Queue {
    /// How many requests were counted.
    pub(super) fn len(&self) -> usize {
        self.held + self.finishing + self.waiting
    }
}

impl<C: Calls, O: Observed> Console<C, O> {
    /// A page of the queue, or else all its held requests.
    pub(super) async fn open_requests(
        &self,
        session: &Session,
        form: &Form,
        page: Option<Range<usize>>,
    ) -> Result<Queue, Refusal> {
        let (selection, filters) = (queue::selection(form)?, Self::held_request(session, form)?);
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
        // The node's index of held requests knows their operations. Any other filter needs their records.
        let is_filtered =
            |names: &[&str]| names.iter().chain(&["older_than_ms", "step"]).any(|it| form.given(it).is_some());
        let caller = &*session.caller;
        let indexed = page.clone().filter(|_| caller.allows_every_operation() && !is_filtered(&queue::FILTERS[2..]));
        // The store doesn't select a step by the operation or principal of its request.
        let held = ListRequest { state: None, needs_person: true, operation: None, principal: None, ..filters.clone() };
        let has_all_held =
            indexed.is_some() || self.scan(caller, held.clone(), queue::COUNT_TIME_MAX, &mut take).await?;
        let page = page.unwrap_or_default();
        let page_size = u32::try_from(OTHERS_READ_MAX + page.start.min(COUNTED_MAX)).expect("both limits are small");
        let query = QueueQuery { filters: ListRequest { page_size, ..filters.clone() }, page: indexed };
        let mut answer = if has_all_held { self.calls.queue(caller, query).await? } else { Default::default() };
        // In a quarantine, the attempts that the restore has cut off come after those that wait.
        let ends_waiting =
            !answer.is_in_quarantine && answer.others.last().is_some_and(|it| Status::of(it, now) == Status::Waiting);
        let has_all_waiting = answer.others.into_iter().all(take) && answer.has_all_others;
        let counted = match has_all_held || is_filtered(&queue::FILTERS[1..]) {
            true => None,
            false => self.calls.list(caller, ListRequest { page_size: 1, ..held }).await?.held_requests,
        };
        // Held items have rows of their own, so their call only waits.
        with_held_items.append(&mut answer.with_held_items);
        for (id, open) in &mut found {
            open.is_waiting |= !open.needs_person && with_held_items.contains(id);
        }
        let mut requests: Vec<_> = found.into_iter().filter(|(_, open)| open.is_selected).collect();
        requests.sort_by_key(|(_, open)| (!open.needs_person, open.is_waiting, open.since, open.place));
        let rest =
            requests.iter().take(page.end.saturating_sub(answer.held)).skip(page.start.saturating_sub(answer.held));
        answer.page.extend(rest.map(|(id, _)| id.clone()));
        let others = requests.split_off(requests.partition_point(|(_, open)| open.needs_person));
        let (held, waiting) = (answer.held + requests.len(), others.iter().filter(|(_, open)| open.is_waiting).count());
        Ok(Queue {
            page: answer.page,
            held_requests: requests,
            held,
            has_all_held,
            held_total: has_all_held.then_some(held).or(counted.and_then(|count| count.try_into().ok())),
            finishing: others.len() - waiting,
            has_all_finishing: has_all_waiting || ends_waiting,
            awaits_retry: others.iter().any(|(_, open)| open.awaits_retry),
            waiting,
            has_all_waiting,
        })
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

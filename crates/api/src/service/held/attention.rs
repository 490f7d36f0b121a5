//! Keeps the list of the records that need a person, so that nobody has to scan for them.
//!
//! [`triage`] decides, and this index remembers its answers. It is derived from the replicated state, and each node keeps
//! its own in memory. A request is judged again with all its steps when one of them is written, and at the time when a
//! resend window or the wait for a retry ends. After a start, and after a command that concerns many records, such as a
//! new policy, the open records are read once more. The tenants' limits on open records bound its size.

use std::{
    collections::{BTreeMap, BTreeSet},
    ops::{Bound, Range},
    time::Duration,
};

use parking_lot::Mutex;
use semel_core::{
    id::{KeyedHash, Tenant, Time},
    refusal::{Code, Refusal},
};
use semel_records::{
    codec::{Entry, Logged},
    data::{Command, Event, Head, RecordRef, Sealed, SinceList, Stored},
    rules::{State, admin::closing::is_closed, restore::marks},
};
use semel_storage::store::{overlay::Overlay, records::Records};
use tokio::time::Instant;

use super::{
    items::{Fate, NotableItems},
    triage::{self, Judgement},
};
use crate::admission::work;

/// The records that are looked at at once. Commands are applied in between.
const STEP_REQUESTS: usize = 16;
/// The requests that a recount collects before it judges them. A call is found once for each of its open steps.
const COLLECTED_MAX: usize = 1024;
/// With more changes than this waiting, the open records are read again instead.
const CHANGED_MAX: usize = 65_536;
/// How long a reader waits for the index.
const WAIT_MAX: Duration = Duration::from_secs(5);
/// What was judged at a time that is later than the reader's by more than this is judged again, ms.
const TIME_STEP_MS_MAX: u64 = 5_000;

/// The requests of all tenants that need a person. A request, its steps and its inner calls count once.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct HeldRequests {
    /// How many there are.
    pub count: usize,
    /// Since when the oldest does.
    pub oldest: Option<Time>,
    /// Whether the open records are being read again, so that both may be wrong.
    pub is_recounting: bool,
}

/// A place in a tenant's list: since when a record needs a person, and the record.
pub(crate) type Place = (Time, RecordRef);

pub(crate) struct Attention(Mutex<Index>);

#[derive(Default)]
struct Index {
    /// The requests that need a person, or that may come to need one without a write that would show it.
    known: BTreeMap<RecordRef, Judgement>,
    tenants: BTreeMap<Tenant, List>,
    /// The inner calls that need a person, by their outermost call.
    inner_calls: Members,
    /// The items that need a person, by their step.
    items: Members,
    notable_items: NotableItems,
    timers: BTreeSet<Place>,
    changed: BTreeSet<RecordRef>,
    /// The requests that those changes concern. Each is judged once, however many of its steps have changed.
    concerned: BTreeSet<RecordRef>,
    recount: Option<Recount>,
    /// Whether a recount has found requests that may not be judged yet.
    is_recount_unjudged: bool,
    judged_at: Time,
}

#[derive(Default)]
struct List {
    records: BTreeSet<Place>,
    /// Those records, by the request that they count as. No set is empty.
    requests: BTreeMap<RecordRef, BTreeSet<Place>>,
    /// Those requests, each at the time of its first record.
    oldest_first: BTreeSet<Place>,
}

impl List {
    /// Changes the records that count as a request.
    fn edit(&mut self, request: &RecordRef, edit: impl Fn(&mut BTreeSet<Place>)) {
        let place = |records: &BTreeSet<Place>| records.first().map(|(since, _)| (*since, request.clone()));
        let mut records = self.requests.remove(request).unwrap_or_default();
        if let Some(old) = place(&records) {
            self.oldest_first.remove(&old);
        }
        edit(&mut records);
        edit(&mut self.records);
        if let Some(new) = place(&records) {
            self.oldest_first.insert(new);
            self.requests.insert(request.clone(), records);
        }
    }
}

/// Sets of records, none of which is empty.
#[derive(Default)]
struct Members(BTreeMap<RecordRef, BTreeSet<RecordRef>>);

impl Members {
    fn add(&mut self, set: Option<&RecordRef>, member: &RecordRef) {
        if let Some(set) = set {
            self.0.entry(set.clone()).or_default().insert(member.clone());
        }
    }

    fn remove(&mut self, set: Option<&RecordRef>, member: &RecordRef) {
        if let Some(set) = set
            && self.0.get_mut(set).is_some_and(|members| members.remove(member) && members.is_empty())
        {
            self.0.remove(set);
        }
    }
}

/// How far the open records have been read again.
enum Recount {
    /// First the requests that the index knows, after this one.
    Known(Option<RecordRef>),
    /// Then these lists, the last one first, and that after this place.
    Open(Vec<(Tenant, SinceList)>, Option<Place>),
}

impl Default for Attention {
    fn default() -> Self {
        Self(Mutex::new(Index { recount: Some(Recount::Known(None)), ..Index::default() }))
    }
}

impl Attention {
    /// Takes note of what an entry has changed.
    pub(crate) fn note<'a>(&self, state: &Overlay, written: &[RecordRef], events: impl Iterator<Item = &'a Event>) {
        let mut index = self.0.lock();
        for event in events {
            match event {
                // A lease lapses without a write.
                Event::Indeterminate(record) => drop(index.changed.insert(record.clone())),
                Event::QuarantineEnded | Event::Closed(_) => index.start_recount(),
                Event::Gone(..) | Event::Rekeyed(_) => {}
            }
        }
        for record in written {
            let head = state.written(record);
            if let Some(head) = head {
                index.notable_items.note(record, head);
            }
            if marks::is_of_renaming(record) {
                index.start_recount();
            } else if index.may_concern(record, head) {
                index.changed.insert(record.clone());
            }
        }
        if index.changed.len() + index.concerned.len() > CHANGED_MAX {
            index.changed.clear();
            index.concerned.clear();
            index.start_recount();
        }
    }

    /// Takes note of the commands that change how many records are judged, without writing them.
    pub(crate) fn note_commands(&self, entry: &Entry) {
        let concerns_all = |command: &Logged| {
            matches!(
                command.admin_command(),
                Some(
                    Command::PolicySet(..)
                        | Command::Restored(..)
                        | Command::Moved(..)
                        | Command::ReceiptsTrusted(_)
                        | Command::AllRecorded(_)
                        | Command::CallsTrusted(_)
                        | Command::FeatureRaised(_)
                        | Command::ClocksRead(_)
                        | Command::ClusterStopped(_)
                )
            )
        };
        if entry.commands.iter().any(|command| concerns_all(command)) {
            self.start_recount();
        }
    }

    pub(crate) fn start_recount(&self) {
        self.0.lock().start_recount();
    }

    /// Does a small part of the work that is left, and returns whether the index is up to date then.
    pub(crate) fn advance(&self, records: &Records, now: Time) -> bool {
        // The state's lock comes first, as it does for whoever applies commands.
        let state = records.read();
        self.0.lock().advance(&state, now.max(state.globals().time))
    }

    /// Brings the index up to date.
    pub(crate) async fn catch_up(&self, records: &Records, now: Time) -> Result<(), Refusal> {
        let started = Instant::now();
        while started.elapsed() < WAIT_MAX {
            let _turn = work::exclusive().await;
            if self.advance(records, now) {
                return Ok(());
            }
        }
        Err(Refusal::new(
            Code::Unavailable,
            "this node is still counting the requests that need a person; retry shortly",
        ))
    }

    pub(crate) fn total(&self) -> HeldRequests {
        let index = self.0.lock();
        let lists = || index.tenants.values();
        HeldRequests {
            count: lists().map(|list| list.requests.len()).sum(),
            oldest: lists().filter_map(|list| Some(list.records.first()?.0)).min(),
            is_recounting: index.recount.is_some() || index.is_recount_unjudged,
        }
    }

    /// For each operation, one of its requests that need a person, and how many there are.
    pub(crate) fn by_operation(&self) -> Vec<(RecordRef, usize)> {
        let (index, mut groups) = (self.0.lock(), Vec::<(RecordRef, usize)>::new());
        for request in index.tenants.values().flat_map(|list| list.requests.keys()) {
            match groups.last_mut() {
                Some((first, count)) if (&first.tenant, first.operation) == (&request.tenant, request.operation) => {
                    *count += 1
                }
                _ => groups.push((request.clone(), 1)),
            }
        }
        groups
    }

    /// How many of a tenant's requests need a person.
    pub(crate) fn count(&self, tenant: &Tenant) -> usize {
        self.0.lock().tenants.get(tenant).map_or(0, |list| list.requests.len())
    }

    /// Whether a record is one of those requests.
    pub(crate) fn is_held(&self, request: &RecordRef) -> bool {
        self.0.lock().tenants.get(&request.tenant).is_some_and(|list| list.requests.contains_key(request))
    }

    /// How many of them there are, and a page of them, counted from the oldest.
    pub(crate) fn requests(&self, tenant: &Tenant, page: Range<usize>) -> (usize, Vec<RecordRef>) {
        let index = self.0.lock();
        let Some(list) = index.tenants.get(tenant) else { return (0, Vec::new()) };
        let page = list.oldest_first.iter().take(page.end).skip(page.start);
        (list.requests.len(), page.map(|(_, request)| request.clone()).collect())
    }

    /// Examines the next `max` of them, and visits those that have this operation or a held record of it. Returns where
    /// to go on.
    pub(crate) fn visit_requests(
        &self,
        tenant: &Tenant,
        operation: KeyedHash,
        after: Option<&Place>,
        max: usize,
        mut visit: impl FnMut(&RecordRef),
    ) -> Option<Place> {
        let (index, range) = (self.0.lock(), (after.map_or(Bound::Unbounded, Bound::Excluded), Bound::Unbounded));
        let list = index.tenants.get(tenant)?;
        let mut examined = list.oldest_first.range::<Place, _>(range).inspect(|(_, request)| {
            if request.operation == operation || list.requests[request].iter().any(|(_, it)| it.operation == operation)
            {
                visit(request);
            }
        });
        examined.nth(max - 1).cloned()
    }

    /// Up to `max` of a tenant's steps that have items which need a person.
    pub(crate) fn steps_with_held_items(&self, tenant: &Tenant, max: usize) -> Vec<RecordRef> {
        self.0.lock().items.0.keys().filter(|step| step.tenant == *tenant).take(max).cloned().collect()
    }

    /// How many of a step's items need a person, and up to `max` of them.
    pub(crate) fn held_items(&self, step: &RecordRef, max: usize) -> (usize, Vec<RecordRef>) {
        let index = self.0.lock();
        index
            .items
            .0
            .get(step)
            .map(|items| (items.len(), items.iter().take(max).cloned().collect()))
            .unwrap_or_default()
    }

    /// How many of a step's items this node has seen meet this fate, and up to `max` of them.
    pub(crate) fn notable_items(&self, step: &RecordRef, fate: Fate, max: usize) -> (usize, Vec<RecordRef>) {
        self.0.lock().notable_items.of(step, fate, max)
    }

    /// The sealed labels of such an item.
    pub(crate) fn item_labels(&self, step: &RecordRef, item: &RecordRef) -> Option<Sealed> {
        self.0.lock().notable_items.labels(step, item)
    }

    /// The next records of a tenant that need a person, the oldest first.
    pub(crate) fn page(&self, tenant: &Tenant, after: Option<&Place>, max: usize) -> Vec<Place> {
        let (index, range) = (self.0.lock(), (after.map_or(Bound::Unbounded, Bound::Excluded), Bound::Unbounded));
        let list = index.tenants.get(tenant);
        list.into_iter().flat_map(|list| list.records.range::<Place, _>(range)).take(max).cloned().collect()
    }
}

impl Index {
    fn start_recount(&mut self) {
        self.recount = Some(Recount::Known(None));
    }

    /// Whether a write can have changed who must act. None of a request that has never failed can, unless its lease
    /// would lapse without an event.
    fn may_concern(&self, record: &RecordRef, written: Option<&Head>) -> bool {
        self.known.contains_key(record)
            || self.inner_calls.0.contains_key(record)
            || written.is_some_and(|head| {
                let is_first_attempt = matches!(&head.stored, Stored::InProgress(grant) if !grant.begun_before);
                matches!(head.stored, Stored::Indeterminate(..))
                    || (head.terms.is_call() && !is_first_attempt)
                    || triage::retake_lease_end(head).is_some()
                    || head
                        .terms
                        .step_of
                        .is_some_and(|request| self.known.contains_key(&request.within(&record.tenant)))
            })
    }

    fn advance(&mut self, state: &Overlay, now: Time) -> bool {
        if self.judged_at.since_ms(now) > TIME_STEP_MS_MAX {
            self.judged_at = now;
            self.start_recount();
        }
        self.judged_at = self.judged_at.max(now);
        let mut work = 0;
        while work < STEP_REQUESTS {
            work += 1;
            if self.timers.first().is_some_and(|(at, _)| *at <= now) && self.changed.is_empty() {
                self.changed.extend(self.timers.pop_first().map(|(_, request)| request));
            }
            let has_room = self.concerned.len() < COLLECTED_MAX;
            if has_room && let Some(record) = self.changed.pop_first() {
                self.trace(state, record, now);
            } else if has_room && let Some(recount) = self.recount.take() {
                (self.recount, self.is_recount_unjudged) = (self.read_on(state, recount), true);
            } else if let Some(request) = self.concerned.pop_first() {
                work += self.judge(state, request, now);
            } else {
                self.is_recount_unjudged = false;
                return true;
            }
        }
        false
    }

    /// Marks the next records of a recount as changed.
    fn read_on(&mut self, state: &Overlay, recount: Recount) -> Option<Recount> {
        match recount {
            Recount::Known(after) => {
                let rest = self.known.range((after.map_or(Bound::Unbounded, Bound::Excluded), Bound::Unbounded));
                let page: Vec<_> = rest.take(STEP_REQUESTS).map(|(request, _)| request.clone()).collect();
                let next = page.last().cloned().map(|last| Recount::Known(Some(last)));
                self.changed.extend(page);
                let lists = |(tenant, _): (&Tenant, _)| {
                    [SinceList::Indeterminate, SinceList::InProgress].map(|list| (tenant.clone(), list))
                };
                next.or_else(|| Some(Recount::Open(state.tenants().flat_map(lists).collect(), None)))
            }
            Recount::Open(mut lists, after) => {
                let (tenant, list) = lists.last()?;
                let page = state.since(tenant, *list, after.as_ref(), STEP_REQUESTS);
                self.changed.extend(page.found.into_iter().map(|((_, record), _)| record));
                if page.reached.is_none() {
                    lists.pop();
                }
                Some(Recount::Open(lists, page.reached))
            }
        }
    }

    /// Finds a record's request, and the calls that wait for that.
    fn trace(&mut self, state: &Overlay, record: RecordRef, now: Time) {
        let (mut left, mut seen) = (vec![record], BTreeSet::new());
        while let Some(record) = left.pop() {
            if !seen.insert(record.clone()) {
                continue;
            }
            let request = triage::request_of(state, &record, now);
            if request == record {
                let head = state.load(&record);
                let outer = head.iter().flat_map(|head| &head.terms.function).flat_map(|call| &call.progress.waiters);
                left.extend(outer.map(|call| call.within(&record.tenant)));
                self.concerned.insert(record);
            } else {
                // It may have just become a step.
                left.extend(self.forget(&record).into_iter().flat_map(|old| old.held).map(|(_, member)| member));
                left.push(request);
            }
        }
    }

    /// Judges a request, and returns how many steps that has read.
    fn judge(&mut self, state: &Overlay, request: RecordRef, now: Time) -> usize {
        // It may have become a step meanwhile, or have lost some.
        let members = self.forget(&request).into_iter().flat_map(|old| old.held).map(|(_, member)| member);
        let moved = members.chain([request.clone()]).filter(|one| triage::request_of(state, one, now) != request);
        self.changed.extend(moved);
        // It may no longer be the outermost call of its inner calls.
        let inner_calls = self.inner_calls.0.get(&request).into_iter().flatten();
        let moved = inner_calls.filter(|inner| triage::outermost(state, inner).as_ref() != Some(&request));
        self.concerned.extend(moved.cloned());
        let is_judged = triage::request_of(state, &request, now) == request && !is_closed(state, &request.tenant);
        let Some(head) = state.load(&request).filter(|_| is_judged) else { return 0 };
        let judgement = triage::judge(state, &request, now);
        self.remember(request, judgement);
        head.terms.all_steps().count()
    }

    fn forget(&mut self, request: &RecordRef) -> Option<Judgement> {
        let old = self.known.remove(request)?;
        if let Some(at) = old.changes_at {
            self.timers.remove(&(at, request.clone()));
        }
        if let Some(list) = self.tenants.get_mut(&request.tenant).filter(|_| !old.held.is_empty()) {
            list.edit(old.outer.as_ref().unwrap_or(request), |records| {
                for place in &old.held {
                    records.remove(place);
                }
            });
        }
        self.inner_calls.remove(old.outer.as_ref(), request);
        self.items.remove(old.step.as_ref(), request);
        Some(old)
    }

    fn remember(&mut self, request: RecordRef, judgement: Judgement) {
        self.timers.extend(judgement.changes_at.map(|at| (at, request.clone())));
        if !judgement.held.is_empty() {
            let list = self.tenants.entry(request.tenant.clone()).or_default();
            let Judgement { outer, held, .. } = &judgement;
            list.edit(outer.as_ref().unwrap_or(&request), |records| records.extend(held.iter().cloned()));
        }
        self.inner_calls.add(judgement.outer.as_ref(), &request);
        self.items.add(judgement.step.as_ref(), &request);
        if judgement != Judgement::default() {
            self.known.insert(request, judgement);
        }
    }
}

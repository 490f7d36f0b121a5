//! Finds a request by its key or by a business identifier, such as an order number.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use semel_core::{
    id::{Key, Principal, RecordId, Tenant},
    limits,
    refusal::Refusal,
};
use semel_records::{
    data::{Head, Name, RecordRef, SearchTerm, StateWord},
    rules::{
        State,
        index::search::{self, INDEX},
    },
};
use tokio::time::Instant;

use super::{list, lookup};
use crate::{
    admission::work,
    auth::{Caller, Method},
    service::{
        answer::{CANCELLED, ListAnswer, Record},
        command::terms::{downstream_uuid, normalized, texts_of, wake_term, wanted},
        identity::users::hash,
        replica::{
            Replica, Target,
            cursor::{Cursor, Place},
            log::Log,
            names::Names,
        },
        request::ListRequest,
        view::{self, steps::add_steps},
    },
};

/// The most bytes of a search text.
pub const FIND_BYTES_MAX: usize = 512;
/// The most records that one search returns.
pub const FOUND_MAX: usize = 100;
/// Index entries that one search reads for a term. Some may be of operations that the caller can't see.
const ENTRIES_MAX: usize = 2000;
/// Index entries that a wake reads for its label's value, which finished requests and other labels may have too.
const VALUE_ENTRIES_MAX: usize = 200_000;
/// After this long, a search that has found nothing returns a cursor.
const SCAN_TIME: Duration = Duration::from_millis(600);
/// What binds a cursor to the search for a key among the operations.
const KEY_SEARCH: &[u8] = b"find: key";
/// Records between two looks at the clock.
const SCAN_PAGE_RECORDS: u32 = 250;

/// Asks for the records that a text names.
#[derive(Clone, PartialEq, Eq)]
pub struct FindRequest {
    /// None: the caller's own.
    pub tenant: Option<Tenant>,
    /// What to look for.
    pub text: String,
    /// The user whose key the text may be.
    pub principal: Option<String>,
    /// Where an earlier search has stopped.
    pub cursor: Option<String>,
    /// False for the console, which has a scan of its own.
    pub scans: bool,
}

pub(crate) async fn find(
    replica: &Replica<impl Log>,
    caller: &Caller,
    request: FindRequest,
) -> Result<ListAnswer, Refusal> {
    caller.permit(Method::List)?;
    let tenant = caller.tenant(request.tenant.as_ref())?;
    replica.log.barrier().await?;
    replica.judge(caller, Some(&tenant))?;
    let mut answer = ListAnswer {
        records: Vec::new(),
        cursor: None,
        index: replica.position(),
        is_in_quarantine: false,
        gap_start: None,
        held_requests: None,
    };
    let Some(names) = replica.names_of(&tenant)? else { return Ok(answer) };
    // An Idempotency-Key header is often pasted with its quotes.
    let text = request.text.trim();
    let text = text.strip_prefix('"').and_then(|rest| rest.strip_suffix('"')).unwrap_or(text);
    let search = Search { replica, caller, tenant, names: &names, text, wanted: wanted(text) };
    // A cursor is either the key search's or the scan's.
    let keys_from = request.cursor.as_deref().and_then(|cursor| search.place_among_operations(cursor));
    let scan_from = request.cursor.clone().filter(|_| keys_from.is_none());
    if scan_from.is_none() {
        answer.cursor = search.by_key(request.principal.as_deref(), keys_from, &mut answer.records).await?;
    }
    // A cancellation under a wrong name must not hide the request that has run.
    let is_cancellation = |record: &Record| record.reason.as_ref().is_some_and(|reason| reason.0 == CANCELLED);
    if request.cursor.is_none() {
        search.by_index(&mut answer.records).await?;
        // The index has every request with that label, and a cursor would tell the caller that there may be more.
        answer.cursor.take_if(|_| answer.records.iter().any(|one| search.has_label(one) && !is_cancellation(one)));
    }
    if answer.cursor.is_none() && answer.records.iter().all(is_cancellation) && request.scans {
        answer.cursor = search.by_scan(scan_from, &mut answer.records).await?;
    }
    answer.records.truncate(FOUND_MAX);
    for record in &mut answer.records {
        add_steps(replica, caller, &Target::under(names.clone(), record.id.clone()), record)?;
    }
    let labelled = answer.records.iter().filter(|record| search.has_label(record));
    let steps = labelled.flat_map(|request| &request.recovery.steps).map(|step| &step.record);
    let is_new = |step: &Record| answer.records.iter().all(|known| known.id != step.id);
    let held = steps.filter(|step| step.state == StateWord::Indeterminate && is_new(step));
    for mut step in held.take(FOUND_MAX - answer.records.len()).cloned().collect::<Vec<_>>() {
        add_steps(replica, caller, &Target::under(names.clone(), step.id.clone()), &mut step)?;
        answer.records.push(step);
    }
    Ok(answer)
}

/// The requests that the index finds by the text of this name's key, directly or through one of their steps.
pub(crate) async fn indexed_requests(
    replica: &Replica<impl Log>,
    caller: &Caller,
    named: &Target,
) -> Result<Vec<RecordId>, Refusal> {
    let (text, mut found) = (named.id.key.as_str(), Vec::new());
    let search =
        Search { replica, caller, tenant: named.id.tenant.clone(), names: &named.names, text, wanted: wanted(text) };
    search.by_index(&mut found).await?;
    for record in &mut found {
        add_steps(replica, caller, &Target::under(named.names.clone(), record.id.clone()), record)?;
    }
    Ok(found.into_iter().map(|record| record.recovery.step_of.unwrap_or(record.id)).collect())
}

/// The calls with work left that have or have had exactly this label, if the caller may use them.
pub(crate) async fn labelled_calls(
    replica: &Replica<impl Log>,
    caller: &Caller,
    tenant: Tenant,
    name: &str,
    value: &str,
) -> Result<Vec<RecordRef>, Refusal> {
    replica.log.barrier().await?;
    replica.judge(caller, Some(&tenant))?;
    let Some(names) = replica.names_of(&tenant)? else { return Ok(Vec::new()) };
    let (mut entries, mut calls) = (Entries::of(&tenant, wake_term(&names, name, value)), BTreeMap::new());
    while let Some(records) = entries.next_page(replica).await {
        calls.extend(records);
    }
    if entries.after.is_some() {
        let detail = format!("more than {ENTRIES_MAX} open calls have this label; use one that names a single call");
        return Err(Refusal::invalid(detail));
    }
    // A label that was stored below feature level 9 has no wake term until an attempt sends it again.
    let mut entries = Entries::of(&tenant, names.term(&normalized(&texts_of(value)[0])));
    entries.pages_left = VALUE_ENTRIES_MAX / limits::PAGE_STEP_RECORDS;
    while let Some(records) = entries.next_page(replica).await {
        for (record, head) in records.into_iter().filter(|(_, head)| head.terms.is_call()) {
            let labels = names.opened_labels(&record, head.grant().and_then(|grant| grant.labels.as_ref()))?;
            if labels.as_map().get(name).is_some_and(|own| own == value) {
                calls.insert(record, head);
            }
        }
    }
    if entries.after.is_some() {
        let detail = format!(
            "nothing was woken: more than {VALUE_ENTRIES_MAX} requests have a label with this value; wake the call by \
             its key, or by a label whose value names a single call"
        );
        return Err(Refusal::invalid(detail));
    }
    let mut found = Vec::new();
    for (record, head) in calls {
        if caller.allows(&names.opened_id(&record, &head.id)?.operation) {
            found.push(record);
        }
    }
    Ok(found)
}

/// The request of the first step that has this term.
pub(crate) fn first_request(replica: &Replica<impl Log>, tenant: &Tenant, term: SearchTerm) -> Option<Name> {
    let state = replica.records.read();
    let entries = state.scan_heads(tenant, Some(INDEX), Some(&search::start(tenant, term)), limits::PAGE_STEP_RECORDS);
    let entries = entries.found.iter().take_while(|(entry, _)| search::term_of(entry) == term);
    let mut steps = entries.flat_map(|(entry, head)| search::found(&*state, entry, head, state.globals().time));
    steps.find_map(|(_, step)| step.terms.step_of)
}

/// Reads the index entries of one term, by default up to [`ENTRIES_MAX`].
pub(crate) struct Entries {
    term: SearchTerm,
    /// None once all of them are read.
    after: Option<RecordRef>,
    pages_left: usize,
}

impl Entries {
    fn of(tenant: &Tenant, term: SearchTerm) -> Self {
        Self { term, after: Some(search::start(tenant, term)), pages_left: ENTRIES_MAX / limits::PAGE_STEP_RECORDS }
    }

    /// Reads up to so many pages of the entries that follow this place.
    pub(crate) fn after(tenant: &Tenant, term: SearchTerm, place: semel_core::id::KeyedHash, pages: usize) -> Self {
        let start = search::start(tenant, term);
        Self { term, after: Some(RecordRef { record: place.max(start.record), ..start }), pages_left: pages }
    }

    /// The place that the unread entries follow, if there may be any.
    pub(crate) fn place(&self) -> Option<semel_core::id::KeyedHash> {
        self.after.as_ref().map(|after| after.record)
    }

    pub(crate) async fn next_page(&mut self, replica: &Replica<impl Log>) -> Option<Vec<(RecordRef, Arc<Head>)>> {
        self.pages_left = self.pages_left.checked_sub(1)?;
        let (from, term) = (self.after.take()?, self.term);
        let _turn = work::exclusive().await;
        let state = replica.records.read();
        let step = state.scan_heads(&from.tenant, Some(INDEX), Some(&from), limits::PAGE_STEP_RECORDS);
        self.after = step.reached.filter(|reached| search::term_of(reached) == term);
        let entries = step.found.iter().take_while(|(entry, _)| search::term_of(entry) == term);
        Some(entries.flat_map(|(entry, head)| search::found(&*state, entry, head, state.globals().time)).collect())
    }
}

struct Search<'a, L> {
    replica: &'a Replica<L>,
    caller: &'a Caller,
    tenant: Tenant,
    names: &'a Arc<Names>,
    text: &'a str,
    wanted: Vec<String>,
}

impl<L: Log> Search<'_, L> {
    /// Adds a record, if it exists, is not there yet, and the caller may see it.
    async fn add(&self, record: &RecordRef, found: &mut Vec<Record>) -> Result<(), Refusal> {
        if self.replica.next_change(record).is_some_and(|due| due <= self.replica.log.now()) {
            self.replica.settle(record, &mut Default::default()).await?;
        }
        let (globals, loaded) = {
            let state = self.replica.records.read();
            (state.globals().clone(), view::Loaded::read(&*state, record))
        };
        let Some(loaded) = loaded else { return Ok(()) };
        let shown = view::record(&globals, (self.names, record), &loaded, globals.time, globals.position, false, None)?;
        let is_new = |id: &RecordId| found.iter().all(|known| known.id != *id);
        let shown = shown.filter(|shown| self.caller.allows(&shown.id.operation) && is_new(&shown.id));
        found.extend(shown);
        Ok(())
    }

    /// Where the key search goes on, if this is its cursor.
    fn place_among_operations(&self, cursor: &str) -> Option<RecordRef> {
        match Cursor::parse(cursor, self.names, KEY_SEARCH).ok()?.place {
            Place::Head { operation, record } => Some(RecordRef { tenant: self.tenant.clone(), operation, record }),
            _ => None,
        }
    }

    /// Tries the text as a key of a page of operations. Returns where to go on.
    async fn by_key(
        &self,
        principal: Option<&str>,
        after: Option<RecordRef>,
        found: &mut Vec<Record>,
    ) -> Result<Option<String>, Refusal> {
        let Ok(key) = Key::parse(self.text) else { return Ok(None) };
        let (operations, next) = lookup::operations_after(self.replica, &self.tenant, self.names, after).await?;
        let spellings = principal.map_or_else(|| vec![String::new()], |id| vec![id.to_owned(), hash(id)]);
        for principal in spellings.iter().filter_map(|text| Principal::parse(text).ok()) {
            let ids = operations.iter().cloned().map(|operation| RecordId {
                tenant: self.tenant.clone(),
                principal: principal.clone(),
                operation,
                key: key.clone(),
            });
            for id in lookup::used(self.replica, self.caller, self.names, ids.collect()).await? {
                self.add(&self.names.record(&id).0, found).await?;
            }
        }
        let place = next.map(|RecordRef { operation, record, .. }| Place::Head { operation, record });
        Ok(place.map(|place| Cursor { place, filter: KEY_SEARCH }.encode(self.names)))
    }

    async fn by_index(&self, found: &mut Vec<Record>) -> Result<(), Refusal> {
        for text in &self.wanted {
            let (mut entries, first) = (Entries::of(&self.tenant, self.names.term(text)), found.len());
            while found.len() < FOUND_MAX
                && let Some(records) = entries.next_page(self.replica).await
            {
                for (record, _) in records {
                    self.add(&record, found).await?;
                }
            }
            found[first..].sort_by_key(|record| std::cmp::Reverse(record.since));
        }
        Ok(())
    }

    /// Reads the records that the index doesn't cover, the held ones first. Returns where to go on.
    async fn by_scan(&self, mut cursor: Option<String>, found: &mut Vec<Record>) -> Result<Option<String>, Refusal> {
        let started = Instant::now();
        let page = async |state, cursor| {
            let request = ListRequest {
                tenant: Some(self.tenant.clone()),
                principal: None,
                state,
                operation: None,
                older_than_ms: None,
                page_size: SCAN_PAGE_RECORDS,
                cursor,
                services: Vec::new(),
                needs_person: false,
            };
            let page = list::list(self.replica, self.caller, request).await?;
            Ok::<_, Refusal>((page.records.into_iter().filter(|record| self.matches(record)), page.cursor))
        };
        let (mut held, mut has_held) = (None, cursor.is_none());
        while has_held && started.elapsed() < SCAN_TIME * 2 / 3 {
            let (matches, next) = page(Some(StateWord::Indeterminate), held).await?;
            found.extend(matches);
            (has_held, held) = (next.is_some(), next);
        }
        loop {
            let (matches, next) = page(None, cursor).await?;
            let new: Vec<_> = matches.filter(|record| found.iter().all(|known| known.id != record.id)).collect();
            found.extend(new);
            cursor = next;
            if cursor.is_none() || found.len() >= FOUND_MAX || started.elapsed() >= SCAN_TIME {
                return Ok(cursor);
            }
        }
    }

    fn has_label(&self, record: &Record) -> bool {
        let labels = record.labels.as_map();
        let mut values = labels.iter().filter(|(name, _)| *name != "method").flat_map(|(_, value)| texts_of(value));
        values.any(|text| self.wanted.contains(&normalized(&text)))
    }

    fn matches(&self, record: &Record) -> bool {
        record.id.key.as_str() == self.text
            || self.has_label(record)
            || self.wanted.contains(&normalized(&downstream_uuid(&record.downstream_key)))
    }
}

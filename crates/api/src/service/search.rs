//! Finds a request by a business identifier, such as an order number. The index is in
//! [`semel_records::rules::index::search`]; this module decides which texts go into it, and reads it.

use std::{sync::Arc, time::Duration};

use semel_core::{
    id::{Key, Principal, RecordId, Tenant, Uuid},
    limits,
    refusal::{Code, Refusal},
};
use semel_records::{
    data::{Head, OnFailure, OutcomeDetails, RecordRef, SearchTerm, StateWord},
    rules::{
        State,
        index::search::{self, INDEX},
    },
};
use sha2::{Digest, Sha256};
use tokio::time::Instant;

use super::{
    Log,
    answer::{ListAnswer, Record},
    cursor::{Cursor, Place},
    key_status::CANCELLED,
    list, lookup,
    names::Names,
    replica::{Replica, Target},
    request::{ClaimRequest, Labels, ListRequest, Outcome},
    users::hash,
    view,
};
use crate::{
    admission::work,
    auth::{Caller, Method},
};

/// The most bytes of a search text.
pub const FIND_BYTES_MAX: usize = 512;
/// The most records that one search returns.
pub const FOUND_MAX: usize = 100;
/// Index entries that one search reads for a term. Some may be of operations that the caller can't see.
const ENTRIES_MAX: usize = 2000;
/// After this long, a search that has found nothing returns a cursor.
const SCAN_TIME: Duration = Duration::from_millis(600);
/// What binds a cursor to the search for a key among the operations.
const KEY_SEARCH: &[u8] = b"find: key";
/// Records between two looks at the clock.
const SCAN_PAGE_RECORDS: u32 = 250;
/// The labels that the proxy and the middleware give every request. Indexing them would make every record larger.
pub const AUTOMATIC_LABELS: [&str; 4] = ["method", "path", "request_id", "alias_of"];
/// The label in which a step has its id. It is shown, but not indexed.
pub(crate) const STEP_ID_LABEL: &str = "id";
/// The most labels of a request that is still running. Further names are dropped.
const EARLY_LABELS_MAX: usize = 2 * limits::LABELS_MAX;
/// How many ids of a URL's path count, and as many of its query.
const URL_IDS_MAX: usize = 2;

/// Asks for the records that a text names. The fields are described in `records.proto`.
#[derive(Clone, PartialEq, Eq)]
pub struct FindRequest {
    pub(crate) tenant: Option<Tenant>,
    pub(crate) text: String,
    pub(crate) principal: Option<String>,
    pub(crate) cursor: Option<String>,
    /// False for the console, which has a scan of its own.
    pub(crate) scans: bool,
}

/// Lower case, with one space for each run of separators, so that "order 7" finds `Order-7`.
fn normalized(text: &str) -> String {
    let is_separator = |c: char| c.is_whitespace() || matches!(c, '-' | '_' | ':' | '=' | '#');
    let words: Vec<_> = text.split(is_separator).filter(|word| !word.is_empty()).collect();
    words.join(" ").to_lowercase()
}

/// The parts of a URL that look like ids, the most specific first.
fn ids_in_url(url: &str) -> Vec<String> {
    let url = url.split('#').next().unwrap_or_default();
    let (address, query) = url.split_once('?').unwrap_or((url, ""));
    let path = address.split_once("://").map_or(address, |(_, rest)| rest.split_once('/').map_or("", |(_, path)| path));
    let segments = path.split('/').filter(|segment| !segment.is_empty());
    let segments: Vec<_> = segments.map(|one| percent_decoded(one.strip_suffix(".json").unwrap_or(one))).collect();
    let is_version = |text: &str| text.strip_prefix('v').is_some_and(|rest| rest.len() <= 2);
    let is_id = |text: &String| text.contains(|c: char| c.is_ascii_digit()) && !is_version(text);
    let mut ids: Vec<_> = segments.iter().rev().filter(|one| is_id(one)).take(URL_IDS_MAX).cloned().collect();
    // A slug, as in /users/ann. One segment alone, such as /thanks, names a page.
    ids.extend(segments.last().filter(|_| ids.is_empty() && segments.len() > 1).cloned());
    let values = form_urlencoded::parse(query.as_bytes()).map(|(_, value)| value.into_owned());
    ids.extend(values.filter(is_id).take(URL_IDS_MAX));
    ids
}

fn percent_decoded(text: &str) -> String {
    percent_encoding::percent_decode_str(text).decode_utf8_lossy().into_owned()
}

fn is_url(text: &str) -> bool {
    text.starts_with('/') || text.contains("://")
}

/// The UUID form of a downstream key. `tests/vectors/downstream-uuid.json` pins it.
pub(crate) fn downstream_uuid(key: &str) -> String {
    let mut bytes: [u8; 16] = *Sha256::digest(key).first_chunk().expect("16 of 32 bytes");
    bytes[6] = (bytes[6] & 0x0f) | 0x40;
    bytes[8] = (bytes[8] & 0x3f) | 0x80;
    Uuid(bytes).hyphenated()
}

/// The texts that a label's value is found by.
fn texts_of(value: &str) -> Vec<String> {
    let ids = if is_url(value) { ids_in_url(value) } else { Vec::new() };
    if ids.is_empty() { vec![value.to_owned()] } else { ids }
}

/// What a search looks for, normalized, the most exact first.
fn wanted(text: &str) -> Vec<String> {
    let mut texts = vec![text.to_owned()];
    if text.starts_with("sml_") {
        // A handler may have added a suffix for each of its calls.
        texts.push(downstream_uuid(text.split('/').next().unwrap_or(text)));
    } else if is_url(text) {
        texts.extend(ids_in_url(text).into_iter().take(1));
    } else {
        // "order 1234" and "order=1234" name the value 1234.
        let last = text.rsplit(|c: char| c.is_whitespace() || matches!(c, ':' | '=' | '#')).next();
        texts.extend(last.map(str::to_owned));
    }
    let mut texts: Vec<_> = texts.iter().map(|text| normalized(text)).filter(|text| !text.is_empty()).collect();
    texts.dedup();
    texts
}

/// The terms of labels and of an outcome's `Location`. A record that has any is found by its downstream key too.
fn terms(target: &Target, labels: &Labels, outcome: Option<&Outcome>, sends_key: bool) -> Vec<SearchTerm> {
    let own = labels.as_map().iter().filter(|(name, _)| !AUTOMATIC_LABELS.contains(&name.as_str()));
    let mut texts: Vec<_> = own.flat_map(|(_, value)| texts_of(value)).collect();
    let location = outcome.and_then(|outcome| outcome.headers.as_map().get("location"));
    texts.extend(location.into_iter().flat_map(|url| ids_in_url(url)));
    if sends_key || !texts.is_empty() {
        texts.push(downstream_uuid(&target.names.downstream_key(&target.id)));
    }
    let mut terms: Vec<_> = texts.iter().map(|text| target.names.term(&normalized(text))).collect();
    terms.sort_unstable();
    terms.dedup();
    terms
}

/// The terms of a claim on this record. `outcome` is that of a lost report.
pub(super) fn claim_terms(target: &Target, claim: &ClaimRequest, outcome: Option<&Outcome>) -> Vec<SearchTerm> {
    let sends_key = match claim.recovery.on_failure {
        Some(OnFailure::Resend) => true,
        method => claim.recovery.step_of.is_some() && method != Some(OnFailure::Receipt),
    };
    // The id of a loop's item recurs in many requests, and would crowd out their own labels.
    let is_wanted = |(name, _): &(String, String)| claim.recovery.step_of.is_none() || name != STEP_ID_LABEL;
    let labels = Labels::stored(claim.labels.as_map().clone().into_iter().filter(is_wanted).collect());
    terms(target, &labels, outcome, sends_key)
}

impl<L: Log> Replica<L> {
    /// The labels and search terms that an outcome adds to its record, if any. `fence` is the reporter's.
    pub(super) async fn outcome_labels(
        &self,
        target: &Target,
        outcome: &Outcome,
        labels: &Labels,
        fence: u64,
    ) -> Result<OutcomeDetails, Refusal> {
        let terms = terms(target, labels, Some(outcome), false);
        if terms.is_empty() && labels.is_empty() {
            return Ok(OutcomeDetails::default());
        }
        let stored = if labels.is_empty() { None } else { Some(Box::pin(self.stored_labels(target, fence)).await?) };
        let labels = stored.map(|stored| target.names.labels(&target.record, &stored.with(labels)));
        Ok(OutcomeDetails { labels, search: terms, ..Default::default() })
    }

    /// The labels and search terms of a running request with these labels added. None if that changes nothing.
    pub(super) async fn early_labels(
        &self,
        target: &Target,
        added: &Labels,
        fence: u64,
    ) -> Result<Option<OutcomeDetails>, Refusal> {
        let stored = self.stored_labels(target, fence).await?;
        let room = EARLY_LABELS_MAX.saturating_sub(stored.as_map().len());
        let (known, new): (Vec<_>, Vec<_>) =
            added.as_map().clone().into_iter().partition(|(name, _)| stored.as_map().contains_key(name));
        let added = Labels::stored(known.into_iter().chain(new.into_iter().take(room)).collect());
        let all = stored.clone().with(&added);
        Ok((all != stored).then(|| OutcomeDetails {
            labels: Some(target.names.labels(&target.record, &all)),
            search: terms(target, &added, None, false),
            ..Default::default()
        }))
    }

    /// The labels that the attempt with this fence has stored so far.
    async fn stored_labels(&self, target: &Target, fence: u64) -> Result<Labels, Refusal> {
        // A request with steps may have added some through another node.
        let has_steps = self.records.read().load(&target.record).is_some_and(|head| head.terms.has_steps());
        let grant = || self.records.read().load(&target.record)?.grant().cloned();
        if has_steps || grant().is_none_or(|grant| grant.fence().0 < fence) {
            self.log.barrier().await?;
        }
        let stored = grant().and_then(|grant| grant.labels.clone());
        target.names.opened_labels(&target.record, stored.as_ref())
    }
}

pub(super) async fn find(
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
        replica.add_steps(caller, &Target::under(names.clone(), record.id.clone()), record)?;
    }
    let labelled = answer.records.iter().filter(|record| search.has_label(record));
    let steps = labelled.flat_map(|request| &request.recovery.steps).map(|step| &step.record);
    let is_new = |step: &Record| answer.records.iter().all(|known| known.id != step.id);
    let held = steps.filter(|step| step.state == StateWord::Indeterminate && is_new(step));
    for mut step in held.take(FOUND_MAX - answer.records.len()).cloned().collect::<Vec<_>>() {
        replica.add_steps(caller, &Target::under(names.clone(), step.id.clone()), &mut step)?;
        answer.records.push(step);
    }
    Ok(answer)
}

/// The requests that the index finds by the text of this name's key, directly or through one of their steps.
pub(super) async fn indexed_requests(
    replica: &Replica<impl Log>,
    caller: &Caller,
    named: &Target,
) -> Result<Vec<RecordId>, Refusal> {
    let (text, mut found) = (named.id.key.as_str(), Vec::new());
    let search =
        Search { replica, caller, tenant: named.id.tenant.clone(), names: &named.names, text, wanted: wanted(text) };
    search.by_index(&mut found).await?;
    for record in &mut found {
        replica.add_steps(caller, &Target::under(named.names.clone(), record.id.clone()), record)?;
    }
    Ok(found.into_iter().map(|record| record.recovery.step_of.unwrap_or(record.id)).collect())
}

/// The calls with work left that have exactly this label, if the caller may use them.
pub(super) async fn labelled_calls(
    replica: &Replica<impl Log>,
    caller: &Caller,
    tenant: Tenant,
    name: &str,
    value: &str,
) -> Result<Vec<RecordRef>, Refusal> {
    replica.log.barrier().await?;
    replica.judge(caller, Some(&tenant))?;
    let Some(names) = replica.names_of(&tenant)? else { return Ok(Vec::new()) };
    let (mut entries, mut found) = (Entries::of(&tenant, names.term(&normalized(&texts_of(value)[0]))), Vec::new());
    while let Some(records) = entries.next_page(replica).await {
        for (record, head) in records.into_iter().filter(|(_, head)| head.terms.is_call()) {
            let labels = names.opened_labels(&record, head.grant().and_then(|grant| grant.labels.as_ref()))?;
            if labels.as_map().get(name).is_some_and(|own| own == value)
                && caller.allows(&names.opened_id(&record, &head.id)?.operation)
            {
                found.push(record);
            }
        }
    }
    if entries.after.is_some() {
        let detail =
            format!("more than {ENTRIES_MAX} records have a label with this value; use one that names a single call");
        return Err(Refusal::invalid(detail));
    }
    Ok(found)
}

/// Reads the index entries of one term, up to [`ENTRIES_MAX`].
struct Entries {
    term: SearchTerm,
    /// None once all of them are read.
    after: Option<RecordRef>,
    pages_left: usize,
}

impl Entries {
    fn of(tenant: &Tenant, term: SearchTerm) -> Self {
        Self { term, after: Some(search::start(tenant, term)), pages_left: ENTRIES_MAX / limits::PAGE_STEP_RECORDS }
    }

    async fn next_page(&mut self, replica: &Replica<impl Log>) -> Option<Vec<(RecordRef, Arc<Head>)>> {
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

/// What a server without an index answers.
pub(super) fn unsupported() -> Refusal {
    Refusal::new(Code::NotFound, "this server cannot search, or tell and cancel by key")
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn a_location_is_found_by_its_ids() {
        for (url, ids) in [
            ("/orders/1234", &["1234"][..]),
            ("https://shop1.example:8443/v1/orders/1234/confirmation/?utm=mail#top2", &["1234"]),
            ("/shops/7/orders/A%2F12.json", &["A/12", "7"]),
            ("/thanks?order=1234&lang=en", &["1234"]),
            ("/users/ann", &["ann"]),
            ("orders/12", &["12"]),
            ("/login", &[]),
            ("https://shop1.example", &[]),
        ] {
            assert_eq!(ids_in_url(url), ids, "{url}");
        }
    }

    #[test]
    fn downstream_uuids_match_the_shared_vectors() {
        let vectors = include_str!("../../../../tests/vectors/downstream-uuid.json");
        let vectors: serde_json::Value = serde_json::from_str(vectors).unwrap();
        let cases = vectors.as_array().unwrap();
        let whole: Vec<_> = cases.iter().filter(|case| case["step"] == "").collect();
        assert!(!whole.is_empty());
        for case in whole {
            assert_eq!(downstream_uuid(case["downstream_key"].as_str().unwrap()), case["uuid"]);
        }
    }

    proptest! {
        #[test]
        fn a_label_is_found_by_its_own_value(value in "(/|https?://)?[-_:=#/?&%. 0-9aZé]{0,24}") {
            let stored: Vec<_> = texts_of(&value).iter().map(|text| normalized(text)).collect();
            let is_blank = stored[0].is_empty();
            prop_assert!(is_blank || wanted(&value).iter().any(|text| stored.contains(text)));
        }
    }
}

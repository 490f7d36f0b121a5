//! Finds records. An exact key or label is looked up directly, and a part of one needs a bounded scan.

use std::{cmp::Reverse, time::Duration};

use semel_api::{
    auth::Caller,
    service::{
        Calls, KeyQuery, NewestAnswer,
        answer::Record,
        describe::entry::own_labels,
        identity::users::looks_hashed,
        read::search::{FIND_BYTES_MAX, FOUND_MAX, FindRequest},
        request::{GetRequest, ListRequest},
    },
};
use semel_core::{
    id::{Key, Principal, RecordId, Tenant, Time},
    limits,
    refusal::{Code, Refusal},
};
use semel_records::data::StateWord;
use tokio::time::Instant;

use super::{form::Form, resolve::is_abandoned};

/// List calls made for one page of results.
const SCAN_CALLS_MAX: usize = 50;
/// After this long, a scan returns what it has and offers to continue.
const SCAN_TIME_MAX: Duration = Duration::from_millis(500);
const ROWS: usize = limits::CONSOLE_PAGE_ROWS as usize;

/// The values of the `state` filter, which are the API's, each with the states of the rows that it selects.
pub(super) const STATES: [(&str, &str); 5] = [
    ("indeterminate", "held, waiting or finishing"),
    ("abandoned", "held, from an earlier release"),
    ("in_progress", "in progress"),
    ("completed", "completed or refused"),
    ("expired", "finished, result no longer stored"),
];

/// The filters of a list page.
pub(super) struct Search {
    list: ListRequest,
    only_abandoned: bool,
    key: Option<Key>,
    text: String,
    /// The search text, normalized.
    phrase: String,
}

/// One page of results.
#[derive(Default)]
pub(super) struct Results {
    /// The requests of a list without a search text, newest first.
    pub newest: Vec<RecordId>,
    /// Whether that order holds only within each part of a long list.
    pub is_in_parts: bool,
    /// Whether the index may have more exact matches than it has returned.
    pub has_more_exact: bool,
    /// The matches of a search. Exact ones come first, and then the newest.
    pub records: Vec<Record>,
    /// Exact matches that were released or resolved as `no_effect`, and have only a history.
    pub free: Vec<RecordId>,
    /// Where to continue, unless every record was examined.
    pub cursor: Option<String>,
}

impl Search {
    pub(super) fn parse(form: &Form, tenant: Option<Tenant>, state: &str) -> Result<Self, Refusal> {
        if !state.is_empty() && STATES.iter().all(|(known, _)| *known != state) {
            return Err(Refusal::invalid(format!(
                "state must be one of {}",
                STATES.map(|(known, _)| known).join(", ")
            )));
        }
        // An Idempotency-Key header is often pasted with its quotes.
        let text = form.text("q").trim();
        let text = text.strip_prefix('"').and_then(|rest| rest.strip_suffix('"')).unwrap_or(text);
        if text.len() > FIND_BYTES_MAX {
            return Err(Refusal::invalid(format!("the search text is too long; use at most {FIND_BYTES_MAX} bytes")));
        }
        let only_abandoned = state == "abandoned";
        let principal = form.given("principal").map(Principal::parse).transpose();
        let is_scan = only_abandoned || !text.is_empty();
        let list = ListRequest {
            tenant,
            principal: principal.map_err(|error| Refusal::invalid(error.to_string()))?,
            state: if only_abandoned { Some(StateWord::InProgress) } else { StateWord::parse(state) },
            operation: form.operation()?,
            older_than_ms: form.number("older_than_ms")?,
            page_size: if is_scan { limits::PAGE_SIZE_MAX } else { limits::CONSOLE_PAGE_ROWS },
            cursor: form.given("cursor").map(str::to_owned),
            services: Vec::new(),
            needs_person: false,
        };
        Ok(Self { list, only_abandoned, key: Key::parse(text).ok(), text: text.to_owned(), phrase: normalized(text) })
    }

    /// Whether it has a filter that only [`Self::run`] applies.
    pub(super) fn reads_records(&self) -> bool {
        self.only_abandoned || !self.text.is_empty()
    }

    pub(super) async fn newest(&self, calls: &impl Calls, caller: &Caller) -> Result<Results, Refusal> {
        let NewestAnswer { requests, cursor, is_in_parts } = calls.newest(caller, self.list.clone()).await?;
        Ok(Results { newest: requests, cursor, is_in_parts, ..Results::default() })
    }

    pub(super) async fn run(&self, calls: &impl Calls, caller: &Caller, now: Time) -> Result<Results, Refusal> {
        let (mut exact, indexed) = (self.exact(calls, caller).await?, self.indexed(calls, caller).await?);
        let mut results = Results { has_more_exact: indexed.len() >= FOUND_MAX, ..Results::default() };
        if self.list.cursor.is_none() {
            for id in &exact {
                match calls.get(caller, GetRequest { record: id.clone().into(), with_outcome: false }).await {
                    Ok(record) if self.has_state_and_age(&record, now) => results.records.push(record),
                    Err(error) if error.code != Code::NotFound => return Err(error),
                    Err(_) if self.list.state.is_none() && self.list.older_than_ms.is_none() => {
                        results.free.push(id.clone());
                    }
                    _ => {}
                }
            }
        }
        // The index has every record with this label or id. Similar ones are not worth a long scan, unless the user asks.
        let is_found = self.list.cursor.is_none() && indexed.iter().any(|one| Some(&one.id.key) != self.key.as_ref());
        for record in indexed {
            if !exact.contains(&record.id) {
                exact.push(record.id.clone());
                let is_shown = self.list.cursor.is_none() && self.has_state_and_age(&record, now);
                results.records.extend(is_shown.then_some(record));
            }
        }
        let (mut scanned, cursor) = self.scan(calls, caller, &exact, if is_found { 1 } else { SCAN_CALLS_MAX }).await?;
        // An exact key under a principal that the user did not name is found only by the scan.
        scanned.sort_by_key(|record| {
            (Some(&record.id.key) != self.key.as_ref(), Reverse(record.completed_at.unwrap_or(record.since)))
        });
        results.records.extend(scanned);
        Ok(Results { cursor, ..results })
    }

    async fn exact(&self, calls: &impl Calls, caller: &Caller) -> Result<Vec<RecordId>, Refusal> {
        let Some(key) = self.key.clone() else { return Ok(Vec::new()) };
        let ListRequest { tenant, principal, operation, .. } = self.list.clone();
        let principal = principal.unwrap_or_else(|| Principal::parse("").expect("a principal may be empty"));
        let mut found = calls.find_key(caller, KeyQuery { tenant, principal, operation, key }).await?;
        found.truncate(ROWS);
        Ok(found)
    }

    /// The records with exactly this label, id or downstream key.
    async fn indexed(&self, calls: &impl Calls, caller: &Caller) -> Result<Vec<Record>, Refusal> {
        if self.text.is_empty() {
            return Ok(Vec::new());
        }
        let ListRequest { tenant, principal, operation, .. } = &self.list;
        let user = principal.as_ref().map(ToString::to_string);
        let request = FindRequest {
            tenant: tenant.clone(),
            text: self.text.clone(),
            principal: user,
            cursor: None,
            scans: false,
        };
        let mut found = match calls.find(caller, request).await {
            Err(error) if error.code == Code::NotFound => Vec::new(),
            answer => answer?.records,
        };
        // The principal of a key may be stored as its hash, which `find` has tried too.
        let is_own = |id: &RecordId| principal.as_ref().is_none_or(|own| *own == id.principal);
        found.retain(|Record { id, .. }| {
            operation.as_ref().is_none_or(|own| *own == id.operation)
                && (is_own(id) || (Some(&id.key) == self.key.as_ref() && !id.principal.as_str().is_empty()))
        });
        Ok(found)
    }

    async fn scan(
        &self,
        calls: &impl Calls,
        caller: &Caller,
        skipped: &[RecordId],
        calls_max: usize,
    ) -> Result<(Vec<Record>, Option<String>), Refusal> {
        let (mut request, mut found, started) = (self.list.clone(), Vec::new(), Instant::now());
        let is_wanted = |record: &Record| self.matches(record) && !skipped.contains(&record.id);
        for _ in 0..calls_max {
            let mut page = calls.list(caller, request.clone()).await?;
            let surplus = (0..page.records.len()).filter(|at| is_wanted(&page.records[*at])).nth(ROWS - found.len());
            if let Some(at) = surplus {
                // Cursors are opaque. A shorter page gives one that points at the first match that does not fit.
                page = calls.list(caller, ListRequest { page_size: at as u32, ..request.clone() }).await?;
            }
            found.extend(page.records.into_iter().filter(is_wanted));
            request.cursor = page.cursor;
            if request.cursor.is_none() || found.len() >= ROWS || started.elapsed() > SCAN_TIME_MAX {
                break;
            }
        }
        Ok((found, request.cursor))
    }

    fn has_state_and_age(&self, record: &Record, now: Time) -> bool {
        self.list.state.is_none_or(|state| state == record.state)
            && (!self.only_abandoned || is_abandoned(record))
            && self.list.older_than_ms.is_none_or(|ms| now.since_ms(record.since) > u64::from(ms))
    }

    /// Applies the filters that the list call does not have.
    fn matches(&self, record: &Record) -> bool {
        let occurs = |text: &str| normalized(text).contains(&self.phrase);
        // The key of a step or an item and a hashed principal are random text, so a part of one would match by chance.
        let is_in = |text: &str, is_random: bool| if is_random { text == self.text } else { occurs(text) };
        let (key, principal) = (record.id.key.as_str(), record.id.principal.as_str());
        // A step shares its principal with its request, which would be listed again on the step's page.
        let is_part = record.recovery.step_count.is_some() || record.recovery.step_of.is_some();
        let has_text = self.text.is_empty()
            || is_in(key, is_part)
            || (!is_part && is_in(principal, looks_hashed(principal)))
            || record.labels.as_map().iter().any(|(name, value)| occurs(&format!("{name} {value}")))
            || is_in(&record.downstream_key, true);
        has_text && (!self.only_abandoned || is_abandoned(record))
    }
}

/// Whether a search text is exactly a request's key, or the value of a label, which may follow the label's name.
pub(super) fn names_exactly(text: &str, request: &Record) -> bool {
    let wanted = normalized(text);
    let mut texts = own_labels(request).flat_map(|(name, value)| [value.clone(), format!("{name} {value}")]);
    request.id.key.as_str() == text.trim() || texts.any(|text| normalized(&text).trim() == wanted.trim())
}

/// Lower case, with one space for each run of separators, so that "order 7" finds `Order-7` and the label `order: 7`.
fn normalized(text: &str) -> String {
    let mut result = String::with_capacity(text.len());
    for c in text.chars() {
        if !c.is_whitespace() && !matches!(c, '-' | '_' | ':' | '=' | '#') {
            result.extend(c.to_lowercase());
        } else if !result.ends_with(' ') {
            result.push(' ');
        }
    }
    result
}

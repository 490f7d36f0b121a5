//! What settling needs to know of a record, and the filters that the `List` call does not have.

use std::{
    collections::{BTreeMap, HashSet},
    fmt,
};

use semel_core::{
    fingerprint::Fingerprint,
    id::{Key, Operation, Position, Principal, RecordId, Tenant, Time, hex},
    json::Json,
    services::selects,
};
use time::{OffsetDateTime, format_description::well_known::Rfc3339};

use super::{Error, Left, fail};
use crate::service::{
    answer::Record,
    cancel::key_status::NO_REQUEST,
    command::terms::{AUTOMATIC_LABELS, STEP_ID_LABEL, downstream_uuid},
    held::{freeing::Freeing, triage::Action},
    identity::users::is_form_of,
    reconcile::outcome::Reader,
};

/// The step count of an item, whose step may have any number of them.
const ITEM_COUNT: u32 = u32::MAX;

/// A listed record.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Held {
    pub(crate) id: RecordId,
    pub(crate) version: Position,
    pub(crate) state: String,
    pub(crate) since: Time,
    pub(crate) reason: String,
    pub(crate) service: String,
    pub(crate) downstream_key: String,
    /// Its own, and for a step those of its request.
    pub(crate) labels: BTreeMap<String, String>,
    pub(crate) has_steps: bool,
    /// Whether its label `id` is its own, and so tells it from the other steps of a loop.
    pub(crate) has_id: bool,
    /// The verdicts that will work now, as its page offers them.
    pub(crate) actions: Vec<Action>,
    /// Whether somebody is investigating it.
    pub(crate) is_reserved: bool,
    /// Whether a cancellation made it, so that its request is unknown and nothing is ever replayed.
    pub(crate) lacks_request: bool,
    /// A step's request, if that is known and the caller may see it.
    pub(crate) request: Option<RecordId>,
    /// The outermost call that waits for it or for its request.
    pub(crate) outer_call: Option<RecordId>,
    /// For a step: how many steps with its operation its request has.
    pub(crate) step_count: Option<u32>,
    pub(crate) freeing: Freeing,
}

impl From<&Record> for Held {
    fn from(record: &Record) -> Self {
        let recovery = &record.recovery;
        let own = Self {
            id: record.id.clone(),
            version: record.version,
            state: record.state.as_str().to_owned(),
            since: record.since,
            reason: record.reason.as_ref().map(|reason| reason.0.clone()).unwrap_or_default(),
            service: recovery.service.clone().unwrap_or_default(),
            downstream_key: record.downstream_key.clone(),
            labels: record.labels.as_map().clone(),
            has_steps: recovery.has_steps,
            has_id: false,
            actions: recovery.triage.actions.clone(),
            is_reserved: record.investigation.is_some(),
            lacks_request: record.fingerprints == [Fingerprint::new(1, NO_REQUEST)],
            request: None,
            outer_call: recovery.outer_call.clone(),
            step_count: recovery.step_count,
            freeing: recovery.freeing,
        };
        own.with_request(recovery.step_of.clone(), recovery.request_labels.as_map().clone())
    }
}

/// An operation with `*` for the ids in a route's path.
pub(super) fn kind_of(operation: &str) -> String {
    let is_version = |part: &str| part.strip_prefix('v').is_some_and(|number| number.parse::<u8>().is_ok());
    let is_id = |at: usize, part: &str| at > 0 && part.contains(|c: char| c.is_ascii_digit()) && !is_version(part);
    let parts = operation.split('/').enumerate().map(|(at, part)| if is_id(at, part) { "*" } else { part });
    parts.collect::<Vec<_>>().join("/")
}

fn id_from_json(id: &Json) -> Option<RecordId> {
    let part = |name: &str| id.member(name)?.as_str();
    Some(RecordId {
        tenant: Tenant::parse(part("tenant")?).ok()?,
        principal: Principal::parse(part("principal").unwrap_or_default()).ok()?,
        operation: Operation::parse(part("operation")?).ok()?,
        key: Key::parse(part("key")?).ok()?,
    })
}

impl Held {
    /// Reads a record of the HTTP API. None if a field is missing or malformed.
    pub fn from_json(record: &Json) -> Option<Self> {
        let text = |name: &str| record.member(name).and_then(Json::as_str);
        let time = |name: &str| text(name).map(parse_time).transpose().ok();
        let flag = |name: &str| record.member(name) == Some(&Json::Bool(true));
        let is_offered = |action: &Action| matches!(record.member("actions"), Some(Json::Array(all)) if all.contains(&action.as_str().into()));
        let labels = |name: &str| match record.member(name) {
            Some(Json::Object(pairs)) => {
                pairs.iter().map(|(name, value)| Some((name.clone(), value.as_str()?.to_owned()))).collect()
            }
            _ => Some(BTreeMap::new()),
        };
        let own = Self {
            id: id_from_json(record.member("record")?)?,
            version: Position(text("version")?.parse().ok()?),
            state: text("state")?.to_owned(),
            since: time("since")??,
            reason: text("reason").unwrap_or_default().to_owned(),
            service: text("service").unwrap_or_default().to_owned(),
            downstream_key: text("downstream_key")?.to_owned(),
            labels: labels("labels")?,
            has_steps: flag("has_steps"),
            has_id: false,
            actions: [Action::Completed, Action::NoEffect, Action::Declined].into_iter().filter(is_offered).collect(),
            is_reserved: matches!(record.member("investigation"), Some(Json::Object(_))),
            lacks_request: matches!(record.member("fingerprints"), Some(Json::Array(all))
                if all.first().and_then(|first| first.member("digest")?.as_str()) == Some(&hex(&NO_REQUEST))),
            request: None,
            outer_call: record.member("outer_call").and_then(id_from_json),
            step_count: record.member("step_count").map(|count| count.to_text().parse()).transpose().ok()?,
            freeing: Freeing {
                may_act_from: time("may_act_from")?,
                may_act_until: time("may_act_until")?,
                refuses_no_effect: flag("refuses_no_effect"),
            },
        };
        Some(own.with_request(record.member("step_of").and_then(id_from_json), labels("request_labels")?))
    }

    /// A request that no longer lists the step is a later one with the same key.
    fn with_request(mut self, request: Option<RecordId>, mut labels: BTreeMap<String, String>) -> Self {
        self.step_count = self.step_count.or(request.as_ref().map(|_| ITEM_COUNT));
        self.has_id = self.labels.contains_key(STEP_ID_LABEL);
        if request.is_some() && self.step_count > Some(0) {
            labels.append(&mut self.labels);
            (self.request, self.labels) = (request, labels);
        }
        self
    }

    /// Whether it or its request has this operation and this principal. None is any.
    pub fn belongs_to(&self, operation: Option<&Operation>, principal: Option<&str>) -> bool {
        let ids = || [&self.id].into_iter().chain(&self.request);
        operation.is_none_or(|name| ids().any(|id| id.operation == *name))
            && principal.is_none_or(|user| ids().any(|id| is_form_of(id.principal.as_str(), user)))
    }

    /// The outermost request that it is a part of.
    fn enclosing(&self) -> Option<&RecordId> {
        self.outer_call.as_ref().or(self.request.as_ref())
    }

    /// Its name, if it is a step or an item of a known request.
    pub fn step_name(&self) -> Option<&Operation> {
        self.request.as_ref().map(|_| &self.id.operation)
    }

    /// Whether it is an item of a known request. Nothing reads the result of one.
    pub(super) fn is_item(&self) -> bool {
        self.step_count == Some(ITEM_COUNT)
    }

    /// Only a record whose result a durable function reads can be declined.
    pub(super) fn is_durable(&self) -> bool {
        self.actions.contains(&Action::Declined)
    }

    /// Who will read its outcome.
    pub(super) fn reader(&self) -> Reader {
        let method = self.labels.get("method").map(String::as_str);
        Reader::named(self.id.operation.as_str(), method, self.step_count.is_some() || self.is_durable())
    }

    /// S14: why it takes no verdict from a file now.
    pub(super) fn obstacle(&self) -> Option<Left> {
        let why = if self.has_steps { Left::Steps } else { Left::NotOffered };
        (!self.actions.contains(&Action::Completed)).then_some(why)
    }

    /// Why it is held.
    pub fn reason(&self) -> &str {
        &self.reason
    }

    /// The records that are taken to go to the same provider.
    pub fn group(&self) -> Group {
        Group {
            operation: self.id.operation.clone(),
            service: self.service.clone(),
            provider: self.labels.get("provider").cloned().unwrap_or_default(),
            step_of: String::new(),
        }
    }

    /// The records that a file lists all or none of (S3). Two routes may send their step `charge` to different providers.
    pub(super) fn file_group(&self) -> Group {
        Group { step_of: self.request_kind(), ..self.group() }
    }

    /// The record whose key and principal this name is: a step's request, unless it is the step's own key.
    pub(super) fn owner_of(&self, name: &str) -> &RecordId {
        self.request.as_ref().filter(|_| name != self.id.key.as_str()).unwrap_or(&self.id)
    }

    /// The operation of a step's request, with `*` for the ids in a route's path.
    pub(super) fn request_kind(&self) -> String {
        kind_of(self.request.as_ref().map_or("", |request| request.operation.as_str()))
    }

    pub(super) fn downstream_uuid(&self) -> String {
        downstream_uuid(&self.downstream_key)
    }

    /// What people know it by, as on its page: "step `ship` of checkout order=1102 (cart-7)".
    pub(super) fn title(&self) -> String {
        let id = self.labels.get(STEP_ID_LABEL).filter(|_| self.has_id && self.request.is_some());
        let is_shown = |name: &str| !AUTOMATIC_LABELS.contains(&name) && (id.is_none() || name != STEP_ID_LABEL);
        let labels = self.labels.iter().filter(|(name, _)| is_shown(name));
        let labels = Vec::from_iter(labels.map(|(name, value)| format!("{name}={value}"))).join(" ");
        let RecordId { operation, key, .. } = self.request.as_ref().unwrap_or(&self.id);
        let request =
            if labels.is_empty() { format!("{operation} {key}") } else { format!("{operation} {labels} ({key})") };
        let Some(step) = self.step_name() else { return request };
        let (kind, id) = (if self.is_item() { "item" } else { "step" }, id.map(|id| format!("/{id}")));
        format!("{kind} `{step}{}` of {request}", id.unwrap_or_default())
    }

    /// The record in a message.
    pub(super) fn name(&self) -> String {
        let RecordId { principal, operation, key, .. } = self.request.as_ref().unwrap_or(&self.id);
        let step = self.request.as_ref().map(|_| format!("step {} of ", self.id.operation)).unwrap_or_default();
        match principal.as_str() {
            "" => format!("{step}key {key} of {operation}"),
            _ => format!("{step}key {key} of {operation} (principal {principal})"),
        }
    }
}

/// A test for the records that take no verdict themselves, because another record of their request does.
pub(super) fn passive<'a>(records: impl Iterator<Item = &'a Held>) -> impl Fn(&Held) -> bool {
    let takes_verdict = |record: &Held| record.actions.contains(&Action::Completed);
    let active: HashSet<_> = records.filter(|it| takes_verdict(it)).filter_map(Held::enclosing).collect();
    move |record| !takes_verdict(record) && active.contains(record.enclosing().unwrap_or(&record.id))
}

/// The records as a person settles them: the held steps and items of a request stand for it.
pub fn to_settle(records: &[Held]) -> Vec<Held> {
    let is_passive = passive(records.iter());
    records.iter().filter(|record| !is_passive(record)).cloned().collect()
}

/// Records with one operation, service and `provider` label.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Group {
    /// The operation.
    pub operation: Operation,
    /// The service, or nothing.
    pub service: String,
    /// The label, or nothing.
    pub provider: String,
    /// The operation of their requests, for steps in a plan. Otherwise nothing.
    pub step_of: String,
}

impl fmt::Display for Group {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.operation)?;
        for (name, value) in [("service", &self.service), ("provider", &self.provider), ("step of", &self.step_of)] {
            if !value.is_empty() {
                write!(f, ", {name} {value}")?;
            }
        }
        Ok(())
    }
}

/// Filters on listed records. An empty one selects all.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Selection {
    /// Any of these reasons. A trailing `*` matches any suffix.
    pub reasons: Vec<String>,
    /// All of these labels.
    pub labels: Vec<(String, String)>,
    /// Only the steps of this function or route.
    pub step_of: Option<String>,
    /// In its state since this time or later.
    pub since: Option<Time>,
    /// In its state since before this time.
    pub until: Option<Time>,
}

impl Selection {
    /// Whether the record is selected.
    pub fn includes(&self, record: &Held) -> bool {
        selects(&self.reasons, Some(&record.reason))
            && self.has_labels(record)
            && self.step_of.as_deref().is_none_or(|operation| kind_of(operation) == record.request_kind())
            && self.since.is_none_or(|since| record.since >= since)
            && self.until.is_none_or(|until| record.since < until)
    }

    pub(super) fn has_labels(&self, record: &Held) -> bool {
        self.labels.iter().all(|(name, value)| record.labels.get(name) == Some(value))
    }
}

/// Reads an RFC 3339 time, also with a space for the `T`, without seconds, or with `UTC` for the `Z`.
///
/// # Errors
/// For anything else. A time without a zone is never guessed.
pub fn parse_time(text: &str) -> Result<Time, Error> {
    let mut full = text.trim().to_ascii_uppercase().replace("UTC", "Z").replacen(' ', "T", 1).replace(' ', "");
    if matches!(full.as_bytes().get(16), Some(b'Z' | b'+' | b'-')) {
        full.insert_str(16, ":00");
    }
    let ms = OffsetDateTime::parse(&full, &Rfc3339).ok().map(|time| time.unix_timestamp_nanos() / 1_000_000);
    match ms.and_then(|ms| u64::try_from(ms).ok()) {
        Some(ms) => Ok(Time(ms)),
        None => fail("expected a time with its zone, such as 2030-01-31T12:00:00Z or 2030-01-31T13:00+01:00"),
    }
}

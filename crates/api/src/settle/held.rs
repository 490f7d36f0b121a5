//! What settling needs to know of a record, and the filters that the `List` call does not have.

use std::{collections::BTreeMap, fmt};

use semel_core::{
    id::{Key, Operation, Position, Principal, RecordId, Tenant, Time},
    json::Json,
    services::selects,
};
use time::{OffsetDateTime, format_description::well_known::Rfc3339};

use super::{Error, fail};
use crate::service::{answer::Record, freeing::Freeing, search::downstream_uuid};

/// A restore moves the log position to its Unix time in ms, shifted left by this many bits.
const RESTORE_SHIFT: u32 = 20;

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
    pub(crate) labels: BTreeMap<String, String>,
    pub(crate) has_steps: bool,
    /// 0 for an attempt that a restore may have lost.
    pub(crate) attempt: u32,
    pub(crate) lease_deadline: Option<Time>,
    pub(crate) resend_until: Option<Time>,
    /// The time of the latest restore, if the record comes from its backup.
    pub(crate) restored_at: Option<Time>,
    pub(crate) freeing: Freeing,
}

fn restored_at(fence: u64, index: u64) -> Option<Time> {
    (fence >> RESTORE_SHIFT < index >> RESTORE_SHIFT).then_some(Time(index >> RESTORE_SHIFT))
}

impl From<&Record> for Held {
    fn from(record: &Record) -> Self {
        Self {
            id: record.id.clone(),
            version: record.version,
            state: record.state.as_str().to_owned(),
            since: record.since,
            reason: record.reason.as_ref().map(|reason| reason.0.clone()).unwrap_or_default(),
            service: record.recovery.service.clone().unwrap_or_default(),
            downstream_key: record.downstream_key.clone(),
            labels: record.labels.as_map().clone(),
            has_steps: record.recovery.has_steps,
            attempt: record.attempt,
            lease_deadline: record.lease_deadline,
            resend_until: record.recovery.outlook.and_then(|outlook| outlook.resend_until),
            restored_at: restored_at(record.fence.0, record.index.0),
            freeing: record.recovery.freeing,
        }
    }
}

impl Held {
    /// Reads a record of the HTTP API, or of [`super::LIST_PATH`]. None if a field is missing or malformed.
    pub fn from_json(record: &Json) -> Option<Self> {
        let text = |name: &str| record.member(name).and_then(Json::as_str);
        let number = |name: &str| text(name)?.parse::<u64>().ok();
        let time = |name: &str| text(name).map(parse_time).transpose().ok();
        let flag = |name: &str| record.member(name) == Some(&Json::Bool(true));
        let part = |name: &str| record.member("record")?.member(name)?.as_str();
        let labels = match record.member("labels") {
            Some(Json::Object(pairs)) => pairs.as_slice(),
            _ => &[],
        };
        let labels = labels.iter().map(|(name, value)| Some((name.clone(), value.as_str()?.to_owned())));
        Some(Self {
            id: RecordId {
                tenant: Tenant::parse(part("tenant")?).ok()?,
                principal: Principal::parse(part("principal").unwrap_or_default()).ok()?,
                operation: Operation::parse(part("operation")?).ok()?,
                key: Key::parse(part("key")?).ok()?,
            },
            version: Position(number("version")?),
            state: text("state")?.to_owned(),
            since: time("since")??,
            reason: text("reason").unwrap_or_default().to_owned(),
            service: text("service").unwrap_or_default().to_owned(),
            downstream_key: text("downstream_key")?.to_owned(),
            labels: labels.collect::<Option<_>>()?,
            has_steps: flag("has_steps"),
            attempt: record.member("attempt")?.to_text().parse().ok()?,
            lease_deadline: time("lease_deadline")?,
            resend_until: time("resend_until")?,
            restored_at: restored_at(number("fence")?, number("index")?),
            freeing: Freeing {
                first_sent: time("first_sent")?,
                is_passed_over: flag("is_passed_over"),
                has_started_steps: flag("has_started_steps"),
            },
        })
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
        }
    }

    pub(super) fn downstream_uuid(&self) -> String {
        downstream_uuid(&self.downstream_key)
    }

    /// The record in a message.
    pub(super) fn name(&self) -> String {
        let RecordId { principal, operation, key, .. } = &self.id;
        match principal.as_str() {
            "" => format!("key {key} of {operation}"),
            _ => format!("key {key} of {operation} (principal {principal})"),
        }
    }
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
}

impl fmt::Display for Group {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.operation)?;
        for (name, value) in [("service", &self.service), ("provider", &self.provider)] {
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

//! The tables of `list` and `find`, with one row for a request and its steps. The server says who must act.
//!
//! A terminal gets a table with a title for each part. A pipe gets one line of headings, and then only rows.

use std::{
    collections::{BTreeMap, BTreeSet},
    io::{self, IsTerminal},
};

use semel_api::{
    service::{command::terms::AUTOMATIC_LABELS, identity::step_names},
    settle::parse_time,
};
use semel_core::json::Json;
use semel_runtime::clock::{Clock, SystemClock};

use super::{
    args::{Members, RecordName},
    call::Node,
    failure::Failure,
    recovery,
    show::{self, member},
};

const HEADINGS: [&str; 10] =
    ["STATE", "SINCE", "OPERATION", "KEY", "PRINCIPAL", "LABELS", "STEPS", "SERVICE", "NEXT", "REASON"];
/// The columns of `list --records`. The last is left out if it is empty.
const RECORD_HEADINGS: [&str; 12] = [
    "STATE",
    "SINCE",
    "OPERATION",
    "KEY",
    "PRINCIPAL",
    "FENCE",
    "ATTEMPT",
    "VERSION",
    "SERVICE",
    "NEXT",
    "REASON",
    "STEP OF",
];
/// Other commands take these as arguments, so a pipe gets them whole.
const NAME_HEADINGS: [&str; 3] = ["OPERATION", "KEY", "PRINCIPAL"];
/// The first columns are shown even if they are empty.
const FIXED_COLUMNS: usize = 4;
/// With more steps than this, the finished ones are only counted.
const NAMED_STEPS_MAX: usize = 6;
/// Owners word their own reasons, so each request may have another.
const GROUPS_MAX: usize = 200;

/// The parts of a table, in order.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Part {
    NeedsPerson,
    AwaitsRetry,
    Finishing,
    Waiting,
    Finished,
}

impl Part {
    pub(super) fn of(record: &Json) -> Self {
        match (member(record, "waits_for").as_str(), member(record, "state").as_str()) {
            (who, _) if who != "person" && waits_until(record).is_some() => Self::Waiting,
            ("person", _) => Self::NeedsPerson,
            ("retry", _) => Self::AwaitsRetry,
            ("", "completed" | "expired") => Self::Finished,
            _ => Self::Finishing,
        }
    }

    /// The same for one of a request's steps. Only the request says which of them wait.
    pub(super) fn of_step(request: &Json, step: &Json) -> Self {
        let waits = waits_until(request).is_some() && waiting_steps(request).contains(&step_name(step));
        match Self::of(step) {
            Self::Finishing if waits => Self::Waiting,
            part => part,
        }
    }

    /// Who must act on a record of this part, or `outcome` if it waits for one.
    pub(super) fn waits_for(self, record: &Json) -> String {
        if self == Self::Waiting { "outcome".to_owned() } else { member(record, "waits_for") }
    }

    fn title(self) -> &'static str {
        match self {
            Self::NeedsPerson => "Needs a person",
            Self::AwaitsRetry => "Awaits a retry",
            Self::Finishing => "Finishing by itself",
            Self::Waiting => "Waiting for an outcome",
            Self::Finished => "Finished",
        }
    }
}

/// The name in a record's member `record` or `step_of`.
pub(super) fn name_of(record: &Json, field: &str) -> RecordName {
    let [tenant, principal, operation, key] =
        ["tenant", "principal", "operation", "key"].map(|part| member(record, &format!("{field}.{part}")));
    RecordName { operation, key, tenant: Some(tenant), principal: Some(principal).filter(|id| !id.is_empty()) }
}

/// The member that names a record's request. A step stands alone if its request is gone or hidden from the token,
/// and so does an item.
fn request_field(record: &Json) -> &'static str {
    let is_listed = record.member("step_count").is_some() && member(record, "step_count") != "0";
    if record.member("step_of").is_some() && is_listed { "step_of" } else { "record" }
}

pub(super) fn steps_of(request: &Json) -> &[Json] {
    match request.member("steps") {
        Some(Json::Array(steps)) => steps,
        _ => &[],
    }
}

/// Whether it has steps outside a durable function, which only the SDKs of 0.6.0 can run. What a restore has left of a call
/// looks the same, but any retry finishes that.
pub(super) fn needs_older_sdk(request: &Json) -> bool {
    member(request, "has_steps") == "true"
        && member(request, "durable") != "true"
        && member(request, "reason") != "restored"
}

/// Why a step has asked for a person, if it has.
pub(super) fn question(step: &Json) -> Option<String> {
    (member(step, "needs_person") == "true").then(|| member(step, "reason"))
}

/// What `--step` takes.
pub(super) fn step_name(step: &Json) -> String {
    step_names::step_name(&member(step, "record.operation"), &member(step, "record.key"))
}

/// When a call or a step that waits for an outcome runs again without a wake. None once it only waits for a worker.
pub(super) fn waits_until(record: &Json) -> Option<&str> {
    let until = record.member("waiting")?.member("until")?.as_str()?;
    parse_time(until).is_ok_and(|at| at > SystemClock::default().wall()).then_some(until)
}

/// The steps that a call waits for, as `--step` takes them.
pub(super) fn waiting_steps(record: &Json) -> Vec<String> {
    let Some(Json::Array(steps)) = record.member("waiting").and_then(|waiting| waiting.member("steps")) else {
        return Vec::new();
    };
    steps.iter().map(|step| step_names::step_name(&member(step, "operation"), &member(step, "key"))).collect()
}

/// The labels that the application has chosen, as NAME=VALUE.
pub(super) fn labels(record: &Json) -> Vec<String> {
    let Some(Json::Object(labels)) = record.member("labels") else { return Vec::new() };
    let own = labels.iter().filter(|(name, _)| !AUTOMATIC_LABELS.contains(&name.as_str()));
    own.map(|(name, value)| format!("{name}={}", value.as_str().unwrap_or_default())).collect()
}

/// A request's steps on one line.
pub(super) fn glance(request: &Json) -> String {
    summary(request, steps_of(request).len() <= NAMED_STEPS_MAX)
}

/// The same for a table, where the names of finished steps must not push an open one out of its cell.
fn glance_in_cell(request: &Json) -> String {
    let whole = glance(request);
    if whole.chars().count() <= show::CELL_CHARS_MAX { whole } else { summary(request, false) }
}

fn summary(request: &Json, names_finished: bool) -> String {
    let steps = steps_of(request);
    let named = steps.iter().filter_map(|step| match Part::of_step(request, step) {
        Part::NeedsPerson => Some(format!("{} (held)", step_name(step))),
        Part::AwaitsRetry | Part::Finishing => Some(format!("{} (open)", step_name(step))),
        Part::Waiting => Some(format!("{} (waiting)", step_name(step))),
        Part::Finished => names_finished.then(|| step_name(step)),
    });
    let mut names: Vec<_> = named.collect();
    if names.len() < steps.len() {
        names.insert(0, format!("{} done", steps.len() - names.len()));
    }
    names.join(", ")
}

/// The rows of a table.
#[derive(Default)]
pub(super) struct Table {
    seen: BTreeSet<String>,
    parts: BTreeMap<Part, Vec<Vec<String>>>,
}

impl Table {
    /// The request of a record, with its steps. None if it was returned before, or has just been freed.
    pub(super) fn request_of(&mut self, node: &Node, record: &Json) -> Result<Option<Json>, Failure> {
        let field = request_field(record);
        if field == "record" && record.member("has_steps").is_none() {
            return Ok(Some(record.clone()));
        }
        if !self.seen.insert(member(record, field)) {
            return Ok(None);
        }
        match node.post("/v1/get", &Members::of(&name_of(record, field)).json(), 0) {
            Err(Failure::Refused { problem, .. }) if member(&problem, "code") == "not_found" => Ok(None),
            answer => Ok(Some(answer?.json)),
        }
    }

    pub(super) fn add(&mut self, request: &Json) {
        self.parts.entry(Part::of(request)).or_default().push(row(request));
    }

    pub(super) fn is_empty(&self) -> bool {
        self.parts.is_empty()
    }

    /// In a terminal, the parts have titles if there are several.
    pub(super) fn print(&self) {
        if self.is_empty() || is_piped() {
            let rows: Vec<_> = self.parts.values().flatten().cloned().collect();
            print!("{}", without_empty_columns(&HEADINGS, FIXED_COLUMNS, &rows));
            return;
        }
        for (place, (part, rows)) in self.parts.iter().enumerate() {
            if self.parts.len() > 1 {
                println!("{}{}: {}", if place > 0 { "\n" } else { "" }, part.title(), rows.len());
            }
            print!("{}", without_empty_columns(&HEADINGS, FIXED_COLUMNS, rows));
        }
    }
}

pub(super) fn is_piped() -> bool {
    !io::stdout().is_terminal()
}

/// A row of `list --records`.
pub(super) fn record_row(record: &Json) -> Vec<String> {
    let paths = [
        "state",
        "since",
        "record.operation",
        "record.key",
        "record.principal",
        "fence",
        "attempt",
        "version",
        "service",
    ];
    let request = ["step_of.operation", "step_of.key"].map(|path| member(record, path)).join(" ");
    let rest = [recovery::next_step(record), member(record, "reason"), request.trim().to_owned()];
    paths.iter().map(|path| member(record, path)).chain(rest).collect()
}

pub(super) fn print_records(rows: &[Vec<String>]) {
    print!("{}", without_empty_columns(&RECORD_HEADINGS, RECORD_HEADINGS.len() - 1, rows));
}

/// Why a record is open. One that waits for an outcome has not failed, so it needs no reason.
fn reason(record: &Json) -> String {
    if Part::of(record) == Part::Waiting { String::new() } else { member(record, "reason") }
}

fn row(request: &Json) -> Vec<String> {
    let [mut state, since, operation, key, mut principal, service] =
        ["state", "since", "record.operation", "record.key", "record.principal", "service"]
            .map(|path| member(request, path));
    let held = steps_of(request).iter().find(|step| Part::of(step) == Part::NeedsPerson);
    let (labels, mut reason) = (labels(request).join(" "), reason(held.unwrap_or(request)));
    if state == "expired" && reason == "cancelled" {
        state = std::mem::take(&mut reason);
    }
    // A hash tells a person nothing, and commands take a label in its place.
    if !labels.is_empty() && principal.len() == 64 && principal.bytes().all(|byte| byte.is_ascii_hexdigit()) {
        principal.clear();
    }
    vec![
        state,
        since,
        operation,
        key,
        principal,
        labels,
        glance_in_cell(request),
        service,
        recovery::next_step(request),
        reason,
    ]
}

fn without_empty_columns(headings: &[&str], fixed: usize, rows: &[Vec<String>]) -> String {
    let is_shown = |at: &usize| *at < fixed || rows.iter().any(|row| !row[*at].is_empty());
    let shown: Vec<_> = (0..headings.len()).filter(is_shown).collect();
    let rows: Vec<_> = rows.iter().map(|row| shown.iter().map(|at| row[*at].clone()).collect()).collect();
    let whole: &[&str] = if is_piped() { &NAME_HEADINGS } else { &[] };
    show::table_keeping(whole, &shown.iter().map(|at| headings[*at]).collect::<Vec<_>>(), &rows)
}

/// Operation, step, service, who must act, and reason.
type Group = (Part, [String; 5]);

/// Counts requests by what they wait for.
#[derive(Default)]
pub(super) struct Counts {
    groups: BTreeMap<Group, usize>,
    /// A request with steps goes by its most urgent record, which may come on any page.
    with_steps: BTreeMap<String, Group>,
}

impl Counts {
    pub(super) fn add(&mut self, record: &Json) {
        let (field, text) = (request_field(record), |path| member(record, path));
        let step = if field == "record" { String::new() } else { text("record.operation") };
        let part = Part::of(record);
        let names = [name_of(record, field).operation, step, text("service"), part.waits_for(record), reason(record)];
        let group = (part, names);
        if field == "record" && record.member("has_steps").is_none() {
            return self.count(group);
        }
        let rank = |(part, [_, step, ..]): &Group| (*part, step.is_empty());
        let known = self.with_steps.entry(text(field)).or_insert_with(|| group.clone());
        if rank(&group) < rank(known) {
            *known = group;
        }
    }

    fn count(&mut self, mut group: Group) {
        if self.groups.len() >= GROUPS_MAX && !self.groups.contains_key(&group) {
            let [.., waits_for, _] = &group.1;
            group.1 = ["(others)", "", "", waits_for, ""].map(str::to_owned);
        }
        *self.groups.entry(group).or_default() += 1;
    }

    pub(super) fn print(mut self) {
        std::mem::take(&mut self.with_steps).into_values().for_each(|group| self.count(group));
        let total = (self.groups.values().sum(), ["(total)", "", "", "", ""].map(str::to_owned));
        let mut groups: Vec<_> = self.groups.into_iter().collect();
        groups.sort_by_key(|((part, _), count)| (*part, std::cmp::Reverse(*count)));
        let rows = groups.into_iter().map(|((_, names), count)| (count, names)).chain([total]);
        let rows: Vec<_> = rows.map(|(count, names)| [count.to_string()].into_iter().chain(names).collect()).collect();
        print!(
            "{}",
            without_empty_columns(&["COUNT", "OPERATION", "STEP", "SERVICE", "WAITS FOR", "REASON"], 2, &rows)
        );
    }
}

//! The tables of `list` and `find`, with one row for a request, its steps and its inner calls.
//!
//! A terminal gets a table with a title for each part. A pipe gets one line of headings, and then only rows.

use std::{
    collections::{BTreeMap, BTreeSet},
    io::{self, IsTerminal},
};

use semel_api::{
    service::{command::terms::AUTOMATIC_LABELS, describe::entry::Group},
    settle::parse_time,
};
use semel_core::json::Json;
use semel_runtime::clock::{Clock, SystemClock};

use super::view;
use crate::cli::shared::{
    args::RecordName,
    call::Node,
    failure::Failure,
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
/// Owners word their own reasons, so each request may have another.
const GROUPS_MAX: usize = 200;

/// The name in a record's member `record` or `step_of`.
pub(crate) fn name_of(record: &Json, field: &str) -> RecordName {
    let [tenant, principal, operation, key] =
        ["tenant", "principal", "operation", "key"].map(|part| member(record, &format!("{field}.{part}")));
    RecordName { operation, key, tenant: Some(tenant), principal: Some(principal).filter(|id| !id.is_empty()) }
}

/// The member that names a record's row. A step stands alone if its request is gone or hidden from the token, and so does
/// an item.
fn row_field(record: &Json) -> &'static str {
    if record.member("outer_call").is_some() { "outer_call" } else { request_field(record) }
}

/// The same where an inner call has a row of its own.
fn request_field(record: &Json) -> &'static str {
    let is_listed = record.member("step_of").is_some() && !matches!(member(record, "step_count").as_str(), "" | "0");
    if is_listed { "step_of" } else { "record" }
}

/// Whether a record is an item of a step, and the token may see its call.
pub(crate) fn is_item(record: &Json) -> bool {
    record.member("step_of").is_some() && record.member("step_count").is_none()
}

/// The labels that the application has chosen, as NAME=VALUE.
pub(crate) fn labels(record: &Json) -> Vec<String> {
    let Some(Json::Object(labels)) = record.member("labels") else { return Vec::new() };
    let own = labels.iter().filter(|(name, _)| !AUTOMATIC_LABELS.contains(&name.as_str()));
    own.map(|(name, value)| format!("{name}={}", value.as_str().unwrap_or_default())).collect()
}

/// The views of a table's rows.
#[derive(Default)]
pub(crate) struct Table {
    seen: BTreeSet<String>,
    calls_of_items: BTreeSet<String>,
    pub(crate) views: Vec<Json>,
}

impl Table {
    /// Adds the rows that these records belong to, or with `is_own_row` one for each record.
    pub(crate) fn add<'a>(
        &mut self,
        node: &Node,
        records: impl IntoIterator<Item = &'a Json>,
        is_own_row: bool,
    ) -> Result<(), Failure> {
        let field = |record| if is_own_row { "record" } else { row_field(record) };
        self.add_named(node, records.into_iter().filter_map(|one| one.member(field(one))))
    }

    /// Adds the rows of a search's matches. One inside another call has its own, because the outer call's commands are
    /// about other orders too.
    pub(crate) fn add_found(&mut self, node: &Node, records: &[Json]) -> Result<(), Failure> {
        self.add_named(node, records.iter().filter_map(|one| one.member(request_field(one))))
    }

    fn add_named<'a>(&mut self, node: &Node, names: impl Iterator<Item = &'a Json>) -> Result<(), Failure> {
        let names: Vec<_> = names.filter(|name| self.seen.insert(name.to_text())).cloned().collect();
        self.views.extend(view::all(node, &names)?);
        Ok(())
    }

    /// Adds the rows of a page of `list`, in which a call stands for those of its items that need no person. Returns how
    /// many other records the page has.
    pub(crate) fn add_listed(&mut self, node: &Node, records: &[Json]) -> Result<usize, Failure> {
        let (items, others): (Vec<_>, Vec<_>) =
            records.iter().partition(|record| is_item(record) && member(record, "waits_for") != "person");
        let count = others.len();
        self.add(node, others, false)?;
        let calls = items.iter().filter_map(|item| item.member("step_of"));
        let calls: Vec<_> = calls.filter(|call| self.calls_of_items.insert(call.to_text())).cloned().collect();
        // Only a call's own record tells whether it is inside another one.
        self.add(node, view::all(node, &calls)?.iter().filter_map(|view| view.member("record")), false)?;
        Ok(count)
    }

    /// In a terminal, the parts have titles if there are several.
    pub(crate) fn print(&self) {
        let rows = |word| Vec::from_iter(self.views.iter().filter(|view| member(view, "group") == word).map(row));
        let mut parts = Vec::from(Group::ALL.map(|(_, word, title)| (title, rows(word))));
        parts.retain(|(_, rows)| !rows.is_empty());
        if parts.len() <= 1 || is_piped() {
            let rows: Vec<_> = parts.into_iter().flat_map(|(_, rows)| rows).collect();
            print!("{}", without_empty_columns(&HEADINGS, FIXED_COLUMNS, &rows));
            return;
        }
        for (place, (title, rows)) in parts.iter().enumerate() {
            println!("{}{title}: {}", if place > 0 { "\n" } else { "" }, rows.len());
            print!("{}", without_empty_columns(&HEADINGS, FIXED_COLUMNS, rows));
        }
    }

    /// Prints it as `list --records` does.
    pub(crate) fn print_records(&self) {
        let rows: Vec<_> = self.views.iter().map(record_row).collect();
        print!("{}", without_empty_columns(&RECORD_HEADINGS, RECORD_HEADINGS.len() - 1, &rows));
    }
}

pub(crate) fn is_piped() -> bool {
    !io::stdout().is_terminal()
}

/// How a record has ended, or else the name of its state. A pipe gets one word, so that a script can count columns.
fn state(view: &Json) -> String {
    let name = member(view, if member(view, "ending").is_empty() { "state_name" } else { "ending" });
    if is_piped() { name.replace(' ', "_") } else { name }
}

fn record_row(view: &Json) -> Vec<String> {
    let text = |path| member(view, &format!("record.{path}"));
    let paths =
        ["since", "record.operation", "record.key", "record.principal", "fence", "attempt", "version", "service"];
    let request = ["step_of.operation", "step_of.key"].map(text).join(" ");
    let rest = [member(view, "next"), text("reason"), request.trim().to_owned()];
    [state(view)].into_iter().chain(paths.map(text)).chain(rest).collect()
}

fn row(view: &Json) -> Vec<String> {
    let record = view.member("record").unwrap_or(view);
    let [since, operation, key, mut principal, service] =
        ["since", "record.operation", "record.key", "record.principal", "service"].map(|path| member(record, path));
    let [steps, next, reason] = ["steps", "next", "reason"].map(|path| member(view, path));
    let mut labels = labels(record).join(" ");
    // A hash tells a person nothing, and commands take a label in its place.
    if !labels.is_empty() && principal.len() == 64 && principal.bytes().all(|byte| byte.is_ascii_hexdigit()) {
        principal.clear();
    }
    if let Some(outer) = view.member("outer_title").and_then(Json::as_str) {
        labels = format!("{labels} (in {outer})").trim_start().to_owned();
    }
    vec![state(view), since, operation, key, principal, labels, steps, service, next, reason]
}

fn without_empty_columns(headings: &[&str], fixed: usize, rows: &[Vec<String>]) -> String {
    let is_shown = |at: &usize| *at < fixed || rows.iter().any(|row| !row[*at].is_empty());
    let shown: Vec<_> = (0..headings.len()).filter(is_shown).collect();
    let rows: Vec<_> = rows.iter().map(|row| shown.iter().map(|at| row[*at].clone()).collect()).collect();
    let whole: &[&str] = if is_piped() { &NAME_HEADINGS } else { &[] };
    show::table_keeping(whole, &shown.iter().map(|at| headings[*at]).collect::<Vec<_>>(), &rows)
}

/// The part of a table, then the operation, the step, the service, who must act, and the reason.
type Kind = (Group, [String; 5]);

/// Counts requests by what they wait for. There may be too many to ask for their views.
#[derive(Default)]
pub(crate) struct Counts {
    groups: BTreeMap<Kind, usize>,
    /// A request with steps goes by its most urgent record, which may come on any page.
    with_steps: BTreeMap<String, Kind>,
}

impl Counts {
    pub(crate) fn add(&mut self, record: &Json) {
        let (field, text) = (row_field(record), |path| member(record, path));
        let step = if field == "record" { String::new() } else { text("record.operation") };
        let is_waiting = parse_time(&text("waiting.until")).is_ok_and(|at| at > SystemClock::default().wall());
        let (part, who, reason) = match text("waits_for").as_str() {
            "person" => (Group::Held, "person", text("reason")),
            _ if is_waiting => (Group::Waiting, "outcome", String::new()),
            "retry" => (Group::Awaiting, "retry", text("reason")),
            "" if !text("completed_at").is_empty() => (Group::Finished, "", text("reason")),
            who => (Group::Finishing, if who.is_empty() { "" } else { "worker" }, text("reason")),
        };
        let group = (part, [name_of(record, field).operation, step, text("service"), who.to_owned(), reason]);
        if field == "record" && record.member("has_steps").is_none() {
            return self.count(group);
        }
        let rank = |(part, [_, step, ..]): &Kind| (*part, step.is_empty());
        let known = self.with_steps.entry(text(field)).or_insert_with(|| group.clone());
        if rank(&group) < rank(known) {
            *known = group;
        }
    }

    fn count(&mut self, mut group: Kind) {
        if self.groups.len() >= GROUPS_MAX && !self.groups.contains_key(&group) {
            let [.., waits_for, _] = &group.1;
            group.1 = ["(others)", "", "", waits_for, ""].map(str::to_owned);
        }
        *self.groups.entry(group).or_default() += 1;
    }

    pub(crate) fn print(mut self) {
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

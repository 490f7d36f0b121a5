//! Rows that no record knows. They may be held requests whose names the provider has changed (S15). In a quarantine they
//! may also be requests that the restore has lost, and the end of the quarantine would let their retries run (S9).

use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};

use semel_core::{
    id::{Key, Operation, Position, RecordId, Tenant, Time},
    json::Json,
};

use super::{
    Error, Held, Question, RECORDS_MAX, Source, Wording,
    cell::quoted,
    held::kind_of,
    matching::Problems,
    shape::Shapes,
    source::{Claim, Field},
    table::Row,
};
use crate::service::{
    cancel::key_status::{KeyState, StatusAnswer},
    identity::users::is_form_of,
};

/// Pages of records that are searched for the rows that can't be looked up by key.
const PAGES_MAX: usize = 2000;
/// Operations of a step's requests under which its rows are looked up.
const REQUEST_OPERATIONS_MAX: usize = 8;

/// The quarantine after a restore.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Quarantine {
    /// From when on requests may be lost, if that is known.
    pub gap_start: Option<Time>,
}

impl Quarantine {
    pub(super) fn note(self) -> String {
        let start = self.gap_start.map_or(
            "before the restored backup's last write; the cluster does not know when its gap starts".to_owned(),
            |at| format!("no later than {}, the start of the gap", at.text()),
        );
        format!("The cluster is in quarantine. To list every lost request, the export must start {start}.")
    }

    /// None if a file that starts at `since` covers the start of the gap.
    pub(super) fn warning(self, since: Option<Time>, wording: Wording) -> Option<String> {
        let name = wording.name(Question::Since);
        let (since, gap) = match (since, self.gap_start) {
            (Some(since), Some(gap)) if since <= gap => return None,
            (since, gap) => (since.map(Time::text), gap.map(Time::text)),
        };
        let uncovered =
            since.map_or(format!("the file's start, which {name} does not give,"), |at| format!("{name} ({at})"));
        let advice = gap.map_or(
            ", unless you know that the file starts before the restored backup's last write".to_owned(),
            |at| format!("; first settle an export that starts with the gap, with {name} {at}"),
        );
        Some(format!(
            "Lost requests before {uncovered} are not covered. Do not end the quarantine on this evidence{advice}."
        ))
    }
}

/// A request that ran and has no record, named as `Cancel` takes it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Lost {
    /// The tenant, if any of its records was listed.
    pub tenant: Option<Tenant>,
    /// The operation.
    pub operation: Operation,
    /// Empty for a guest, and if the operation's keys have no principals.
    pub principal: String,
    /// The key.
    pub key: Key,
    /// The justification.
    pub evidence: String,
}

/// An answer of `KeyStatus` or `Cancel`.
pub struct Status {
    state: KeyState,
    record: Option<Held>,
}

impl From<StatusAnswer> for Status {
    fn from(answer: StatusAnswer) -> Self {
        Self { state: answer.state, record: answer.record.as_ref().map(Held::from) }
    }
}

impl Status {
    /// Reads an answer of the HTTP API. None if it is malformed.
    pub fn from_json(answer: &Json) -> Option<Self> {
        let state = match answer.member("state")?.as_str()? {
            "not_started" => KeyState::NotStarted,
            "in_progress" => KeyState::InProgress,
            "indeterminate" => KeyState::Indeterminate,
            "completed" => KeyState::Completed,
            "cancelled" => KeyState::Cancelled,
            _ => return None,
        };
        Some(Self { state, record: answer.member("record").and_then(Held::from_json) })
    }
}

/// The next call that records a lost request. Every run starts with [`Recording::Ask`], so it can resume after any call.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Recording {
    /// `KeyStatus`. Outside a quarantine, `Cancel` would record that nothing has happened.
    Ask,
    /// `Cancel`, which in a quarantine stores a held record that never runs.
    Cancel,
    /// `Resolve` this record as completed. Its outcome is never replayed, so it is empty.
    Resolve(RecordId, Position),
    /// The key is known to have run.
    Done,
    /// Why it can't be recorded.
    Refused(&'static str),
}

impl Recording {
    /// What follows from the answer to [`Recording::Ask`] or [`Recording::Cancel`].
    pub fn after(&self, status: Status) -> Self {
        match (status.state, status.record) {
            (KeyState::Completed, _) => Self::Done,
            (KeyState::Indeterminate, Some(record)) if record.lacks_request => Self::Resolve(record.id, record.version),
            (KeyState::Indeterminate, None) if *self == Self::Ask => Self::Cancel,
            (KeyState::Indeterminate, None) => {
                Self::Refused("the cluster shows no record for it; check that your token covers its operation")
            }
            (KeyState::Indeterminate | KeyState::InProgress, _) => {
                Self::Refused("a retry has arrived since the dry run, and needs an outcome; repeat the dry run")
            }
            (KeyState::NotStarted, _) => Self::Refused(
                "it has run, but its key was freed or the quarantine has ended, so a retry would run again; claim the \
                 key and complete it",
            ),
            (KeyState::Cancelled, _) => Self::Refused(
                "it has run, but its key is cancelled, so callers are told that nothing happened; tell them",
            ),
        }
    }
}

/// What a dry run has found out about the rows that match no held record.
#[derive(Clone, Debug, Default)]
pub struct Unknown {
    /// Rows that ran, have no record, and don't give their request's whole name.
    pub unnamed: usize,
    /// Rows without a record whose status is not success.
    pub unsure: usize,
    /// Whether some of those may have a record that was not read.
    pub is_upper_bound: bool,
    /// Whether requests will be recorded although no row matches any record.
    pub is_unconfirmed: bool,
    /// An operation under which requests will be recorded although it has no record.
    pub unseen: Option<Operation>,
    /// If the unnamed rows are about a step: an operation for each route or kind of request that has the step.
    pub requests: Vec<Operation>,
}

impl Unknown {
    pub(super) fn notes(&self, wording: Wording) -> impl Iterator<Item = String> {
        let [operation, principal] = [Question::Operation, Question::Principal].map(|it| wording.name(it));
        let at_most = if self.is_upper_bound { "at most " } else { "" };
        let ways: Vec<String> = self.requests.iter().map(|request| way_to_name(request, &operation)).collect();
        let advice = if ways.is_empty() {
            format!("match by key, with the requests' {operation} or a column `operation`")
        } else {
            let rows = if ways.len() > 1 { ", each time with only that operation's rows" } else { "" };
            format!(
                "repeat this dry run for the step's requests, matching by key, with {}{rows}",
                ways.join(" and with ")
            )
        };
        let unnamed = format!(
            "Rows that ran and are unknown to the cluster: {at_most}{}. They may be requests that the restore has lost, \
             and ending the quarantine lets their retries run again. To record them, {advice}. Give {principal} or a \
             column `principal` if their keys have one. Otherwise keep the quarantine until nobody retries them.",
            self.unnamed
        );
        let unsure = format!(
            "Rows with another status that are unknown to the cluster: {at_most}{}. If they may still succeed, get a \
             newer file before you end the quarantine.",
            self.unsure
        );
        let unconfirmed = "No row matches any record, so check the operation, the principal and the column. A lost \
                           request that is recorded under a wrong name can still run again.";
        let notes = [(self.unnamed > 0, unnamed), (self.unsure > 0, unsure), (self.is_unconfirmed, unconfirmed.into())];
        let unseen = self.unseen.iter().map(|operation| {
            format!("No request of {operation} was found. Check that it is the requests' operation, and not a step's.")
        });
        notes.into_iter().filter_map(|(applies, note)| applies.then_some(note)).chain(unseen)
    }
}

fn has_id(operation: &Operation) -> bool {
    kind_of(operation.as_str()) != operation.as_str()
}

/// How a dry run is told the operation of requests like this one.
fn way_to_name(operation: &Operation, option: &str) -> String {
    let word = format!("'{}'", operation.as_str().replace('\'', r"'\''"));
    if has_id(operation) {
        format!("each row's own operation, such as {word}, in a column `operation` and no {option}")
    } else {
        format!("{option} {word}")
    }
}

/// What the records of an operation, or of a route with any id in its path, show of their keys.
#[derive(Default)]
struct Sample {
    records: usize,
    /// For a step, its request's principal counts.
    with_principal: usize,
    has_step: bool,
    /// The operations of the steps' requests, one of each kind.
    requests: BTreeMap<String, Operation>,
    shapes: Shapes,
    /// Whether a row has an empty cell for its principal.
    has_empty_cell: bool,
}

impl Sample {
    fn add(&mut self, record: &Held) {
        self.records += 1;
        self.with_principal +=
            usize::from(!record.request.as_ref().unwrap_or(&record.id).principal.as_str().is_empty());
        self.has_step |= record.step_count.is_some();
        self.shapes.add(record.id.key.as_str());
        if let Some(request) = record.request.as_ref().filter(|_| self.requests.len() < REQUEST_OPERATIONS_MAX) {
            self.requests.entry(record.request_kind()).or_insert_with(|| request.operation.clone());
        }
    }

    fn has_guests(&self) -> bool {
        self.with_principal < self.records
    }
}

/// Looks for the records of the rows that match no held one: first in pages of records, then key by key.
#[derive(Default)]
pub(super) struct Search {
    /// The rows that have no record so far, by their index in the table.
    rows: BTreeMap<usize, Claim>,
    /// The same rows by the readings of their matched cell, and their operation if the file has that column.
    by_name: HashMap<(String, String), Vec<usize>>,
    /// For the operations of the rows, by [`kind_of`].
    samples: BTreeMap<String, Sample>,
    tenant: Option<Tenant>,
    cursor: Option<String>,
    pages: usize,
    has_read_all: bool,
    /// The lines that match the record of a known request.
    pub with_record: HashSet<usize>,
    is_in_quarantine: bool,
    /// The lost requests with their lines.
    lost: Vec<(usize, Lost)>,
    /// The lines whose keys may be damaged.
    damaged: Vec<(usize, Error)>,
    may_be_rounded: bool,
}

impl Source {
    fn principal_of<'a>(&'a self, row: &'a Row) -> Option<&'a str> {
        self.principal.map(|column| row.value(Some(column))).or(self.options.principal.as_deref())
    }

    /// Empty if the file is matched by downstream key, and no operation is chosen.
    fn operation_of<'a>(&'a self, row: &'a Row) -> &'a str {
        self.options.operation.as_ref().map_or(row.value(self.operation), Operation::as_str)
    }

    /// Whether a row is about the selected operation and principal.
    fn selects(&self, row: &Row) -> bool {
        let operation = self.operation.zip(self.options.operation.as_ref());
        let principal = self.principal.and(self.options.principal.as_ref());
        operation.is_none_or(|(column, operation)| row.value(Some(column)) == operation.as_str())
            && principal.is_none_or(|principal| self.principals(row).contains(principal))
    }
}

impl Search {
    pub(super) fn new(source: &Source, held: &[Held], rows: Vec<(usize, Claim)>, is_in_quarantine: bool) -> Self {
        let mut search = Self { may_be_rounded: source.may_be_rounded(), is_in_quarantine, ..Self::default() };
        if !is_in_quarantine && !source.options.frees_rest {
            return search;
        }
        for (at, claim) in rows.into_iter().filter(|(at, _)| source.selects(&source.table.rows[*at])) {
            let row = &source.table.rows[at];
            search.rows.insert(at, claim);
            let sample = search.samples.entry(kind_of(source.operation_of(row))).or_default();
            sample.has_empty_cell |= source.options.principal.is_none() && source.principal_of(row) == Some("");
            for name in HashSet::from(source.readings(row)) {
                search.by_name.entry((name, row.value(source.operation).to_owned())).or_default().push(at);
            }
        }
        held.iter().for_each(|record| search.learn(record));
        search
    }

    fn learn(&mut self, record: &Held) {
        self.tenant.get_or_insert_with(|| record.id.tenant.clone());
        if let Some(sample) =
            self.samples.get_mut(&kind_of(record.id.operation.as_str())).filter(|_| !record.lacks_request)
        {
            sample.add(record);
        }
    }

    fn sample(&self, source: &Source, at: usize) -> &Sample {
        &self.samples[&kind_of(source.operation_of(&source.table.rows[at]))]
    }

    /// The cursor of the next page. One page is enough to learn what keys look like, if they can then be looked up.
    pub(super) fn wanted_page(&self, source: &Source) -> Option<Option<String>> {
        let is_known = |it: &Sample| {
            it.records > 0 && !it.has_step && self.has_keys(source, it) && (it.has_guests() || !it.has_empty_cell)
        };
        let is_enough = self.pages > 0 && self.samples.values().all(is_known);
        let is_done = self.rows.is_empty() || self.has_read_all || is_enough || self.pages == PAGES_MAX;
        (!is_done).then(|| self.cursor.clone())
    }

    pub(super) fn take_page(&mut self, source: &Source, records: &[Held], cursor: Option<String>) {
        for record in records {
            self.learn(record);
            // An interrupted run has left it, so it still needs its verdict.
            if record.lacks_request && record.state == "indeterminate" {
                continue;
            }
            let operation = source.operation.map_or("", |_| record.id.operation.as_str());
            for name in source.names(record) {
                let stored = record.owner_of(&name).principal.as_str();
                let Some(rows) = self.by_name.get_mut(&(name, operation.to_owned())) else { continue };
                let fits = |at: &mut usize| {
                    let given =
                        source.principal_of(&source.table.rows[*at]).filter(|_| source.field != Field::DownstreamKey);
                    given.is_none_or(|given| is_form_of(stored, given))
                };
                for at in rows.extract_if(.., fits) {
                    self.rows.remove(&at);
                    self.with_record.extend((!record.lacks_request).then_some(source.table.rows[at].line));
                }
            }
        }
        (self.pages, self.has_read_all, self.cursor) = (self.pages + 1, cursor.is_none(), cursor);
    }

    /// Whether the rows of a sample give their requests' keys and principals.
    fn has_keys(&self, source: &Source, sample: &Sample) -> bool {
        let is_given = source.principal.is_some() || source.options.principal.is_some();
        let knows_principal = is_given || sample.records > 0 && sample.with_principal == 0;
        source.field == Field::Key && knows_principal && self.rows.len() <= RECORDS_MAX
    }

    /// The requests that a row may be about: several only for a step, and none if the file does not tell.
    fn requests(&self, source: &Source, at: usize) -> Result<Vec<Lost>, Error> {
        let (row, sample) = (&source.table.rows[at], self.sample(source, at));
        let key = Key::parse(row.value(Some(source.column))).ok().filter(|_| self.has_keys(source, sample));
        let Some(key) = key else { return Ok(Vec::new()) };
        let problem = |text: &str| Error(format!("{} has no record, and {text}", quoted(key.as_str())));
        let operations = if sample.has_step {
            sample.requests.values().filter(|operation| !has_id(operation)).cloned().collect()
        } else {
            let unusable = |error| problem(&format!("its operation is unusable ({error}); correct the row"));
            vec![Operation::parse(source.operation_of(row)).map_err(unusable)?]
        };
        let principal = source.principal_of(row).unwrap_or_default();
        if principal.is_empty() && source.options.principal.is_none() && !sample.has_guests() && !sample.has_step {
            return Err(problem(&format!(
                "its principal is empty, but no guest's key of its operation was found; fill in the cell, or record the \
                 guests' rows first, by repeating the dry run with {}",
                source.options.wording.pick("--principal ''", "“Only guests”")
            )));
        }
        let lost = |operation| Lost {
            tenant: self.tenant.clone(),
            operation,
            principal: principal.to_owned(),
            key: key.clone(),
            evidence: String::new(),
        };
        Ok(operations.into_iter().map(lost).collect())
    }

    /// The rows to look up, each with its request.
    pub(super) fn wanted_keys(&self, source: &Source) -> Vec<(usize, Lost)> {
        let named = |at: usize| self.requests(source, at).unwrap_or_default().into_iter().map(move |lost| (at, lost));
        self.rows.keys().copied().flat_map(named).collect()
    }

    /// Why the key of a row that has no record may be damaged (S10).
    fn damage(&self, source: &Source, at: usize, key: &Key) -> Option<Error> {
        let (difference, other) = self.sample(source, at).shapes.difference(key.as_str(), self.may_be_rounded)?;
        Some(Error(format!(
            "{} has no record, and its {difference} is unlike that of the other keys, such as {}. A spreadsheet may \
             have changed it; use the original file. If the key is right, hold it with `semel cancel`, and repeat the \
             dry run",
            quoted(key.as_str()),
            quoted(other)
        )))
    }

    /// Takes the answers for [`Search::wanted_keys`], in its order. An error is the detail of a refusal.
    pub(super) fn take_keys(&mut self, source: &Source, answers: Vec<Result<Status, String>>, problems: &mut Problems) {
        let wanted = self.wanted_keys(source);
        let ran = self.rows.iter().filter(|(_, claim)| **claim == Claim::Completed && self.is_in_quarantine);
        let unusable: Vec<_> = ran.filter_map(|(at, _)| Some((*at, self.requests(source, *at).err()?))).collect();
        for (at, problem) in unusable {
            self.rows.remove(&at);
            problems.add(source.table.rows[at].line, problem);
        }
        let found = answers.iter().flatten().filter_map(|status| status.record.as_ref());
        for record in found.filter(|record| !record.lacks_request) {
            if let Some(sample) = self.samples.get_mut(&kind_of(record.id.operation.as_str())) {
                sample.shapes.add(record.id.key.as_str());
            }
        }
        for ((at, lost), answer) in wanted.into_iter().zip(answers) {
            let row = &source.table.rows[at];
            let has_request = answer.as_ref().is_ok_and(|it| it.record.as_ref().is_some_and(|it| !it.lacks_request));
            self.with_record.extend(has_request.then_some(row.line));
            if !self.is_in_quarantine {
                if answer.is_ok_and(|it| it.record.is_some()) {
                    self.rows.remove(&at);
                }
                continue;
            }
            // The row does not say which operation a step's request had, so it is never recorded on a guess.
            if self.sample(source, at).has_step {
                let stops_retry = |it: Status| it.record.is_some() && it.state != KeyState::NotStarted;
                if answer.is_ok_and(stops_retry) {
                    self.rows.remove(&at);
                }
                continue;
            }
            let has_run = self.rows[&at] == Claim::Completed;
            let state = answer.as_ref().map(|status| status.state).ok();
            let problem = |text: &str| Err(Error(format!("{}: {text}", quoted(lost.key.as_str()))));
            let found = match answer.map(|status| Recording::Ask.after(status)) {
                Ok(Recording::Cancel) | Err(_) if !has_run => continue,
                _ if !has_run => Ok(None),
                Ok(Recording::Cancel) if source.may_be_cut_off(row) => problem(
                    "the file ends there without a line break, so the key may be cut off; check it, and add one",
                ),
                Ok(Recording::Cancel) => match self.damage(source, at, &lost.key) {
                    Some(damage) => {
                        self.damaged.push((row.line, damage));
                        Ok(None)
                    }
                    None => source.evidence(Some(row)).map(Some),
                },
                Ok(Recording::Resolve(..)) => source.evidence(Some(row)).map(Some),
                Ok(Recording::Refused(why)) if state == Some(KeyState::NotStarted) => problem(why),
                Ok(_) => Ok(None),
                Err(detail) if source.operation.is_none() && self.sample(source, at).records == 0 => {
                    let option = source.options.wording.name(Question::Operation);
                    problem(&format!("{detail}. Without {option}, a column `operation` can give each row its own"))
                }
                Err(detail) => problem(&detail),
            };
            self.rows.remove(&at);
            match found {
                Ok(evidence) => self.lost.extend(evidence.map(|evidence| (row.line, Lost { evidence, ..lost }))),
                Err(problem) => problems.add(row.line, problem),
            }
        }
    }

    /// Makes a problem of each lost request whose key may be a damaged one: it is unlike the other keys, or its row
    /// resembles a held record, even one outside the selection. A line is named once.
    pub(super) fn suspect(&mut self, lines: &HashSet<usize>, problems: &mut Problems) {
        let resembling = self.lost.extract_if(.., |(line, _)| lines.contains(line)).map(|(line, lost)| {
            let key = quoted(lost.key.as_str());
            (line, Error(format!("{key} has no record, but its row may mean a held one; correct the row")))
        });
        resembling.chain(self.damaged.drain(..)).for_each(|(line, problem)| problems.add_once(line, problem));
    }

    /// Makes a problem of each row that ran and has no record (S15).
    pub(super) fn report_unmatched(&self, source: &Source, problems: &mut Problems) {
        let wording = source.options.wording;
        let scope = if self.pages == PAGES_MAX { " among those that could be searched" } else { "" };
        for (at, _) in self.rows.iter().filter(|(_, claim)| **claim == Claim::Completed) {
            let row = &source.table.rows[*at];
            let text = format!(
                "{} ran and matches no record{scope}, so it may be a held request whose name was changed; correct the \
                 row, or if it is none of them, {}",
                quoted(row.value(Some(source.column))),
                wording.pick("exclude it with --ignore COLUMN=VALUE".to_owned(), wording.ignore("it"))
            );
            problems.add_once(row.line, Error(text));
        }
    }

    /// The lost requests, each once, and what remains.
    pub(super) fn finish(&self, source: &Source, has_match: bool) -> (Vec<Lost>, Unknown) {
        if !self.is_in_quarantine {
            return Default::default();
        }
        let (all, mut seen) = (self.lost.iter().map(|(_, lost)| lost), HashSet::new());
        let lost: Vec<Lost> = all
            .filter(|lost| seen.insert((lost.operation.as_str(), &lost.principal, lost.key.as_str())))
            .cloned()
            .collect();
        let ran = self.rows.iter().filter(|(_, claim)| **claim == Claim::Completed);
        let samples: Vec<&Sample> = ran.map(|(at, _)| self.sample(source, *at)).collect();
        let requests: BTreeSet<&Operation> = samples.iter().flat_map(|sample| sample.requests.values()).collect();
        let is_looked_up = |sample: &Sample| self.has_keys(source, sample) && !sample.has_step;
        let is_unseen = |operation: &&Operation| self.samples[&kind_of(operation.as_str())].records == 0;
        let unknown = Unknown {
            unnamed: samples.len(),
            unsure: self.rows.keys().filter(|at| !source.kinds.is_ignored(&source.table.rows[**at])).count()
                - samples.len(),
            is_upper_bound: !self.has_read_all && !self.samples.values().all(is_looked_up)
                || requests.iter().copied().any(has_id),
            is_unconfirmed: !lost.is_empty() && self.with_record.is_empty() && !has_match,
            unseen: lost.iter().map(|lost| &lost.operation).find(is_unseen).cloned(),
            requests: requests.into_iter().take(REQUEST_OPERATIONS_MAX).cloned().collect(),
        };
        (lost, unknown)
    }
}

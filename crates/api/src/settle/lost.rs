//! Rows that no record knows. In a quarantine they may be requests that the restore has lost and that nobody has retried
//! yet, and the end of the quarantine would let that retry run (S9).

use std::collections::{BTreeMap, HashMap, HashSet};

use semel_core::{
    id::{Key, Operation, Position, RecordId, Tenant},
    json::Json,
};

use super::{
    Error, Held, RECORDS_MAX, Source,
    cell::quoted,
    matching::Problems,
    source::{Claim, Field},
    table::Row,
};
use crate::service::{
    key_status::{KeyState, StatusAnswer},
    users::is_form_of,
};

/// Pages of records that are searched for the rows that can't be looked up by key.
const PAGES_MAX: usize = 200;

/// A request that ran and has no record, named as `Cancel` takes it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Lost {
    /// The tenant, if any of its records was listed.
    pub tenant: Option<Tenant>,
    /// The operation.
    pub operation: Operation,
    /// None if the operation's keys have no principals.
    pub principal: Option<String>,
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
}

impl Unknown {
    pub(super) fn notes(&self) -> impl Iterator<Item = String> {
        let at_most = if self.is_upper_bound { "at most " } else { "" };
        let unnamed = format!(
            "Rows that ran and are unknown to the cluster: {at_most}{}. They may be requests that the restore has lost, \
             and ending the quarantine lets their retries run again. To record them, match by key, with the requests' \
             --operation, and --principal or a column `principal` if their keys have one. Otherwise keep the \
             quarantine until nobody retries them.",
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
        notes.into_iter().filter_map(|(applies, note)| applies.then_some(note))
    }
}

/// What the operation's records show of its keys.
#[derive(Default)]
struct Sample {
    tenant: Option<Tenant>,
    records: usize,
    with_principal: usize,
    has_step: bool,
}

impl Sample {
    fn add(&mut self, record: &Held) {
        self.tenant.get_or_insert_with(|| record.id.tenant.clone());
        if !record.lacks_request {
            self.records += 1;
            self.with_principal += usize::from(!record.id.principal.as_str().is_empty());
            self.has_step |= record.step_count.is_some();
        }
    }
}

/// Looks for the records of the rows that match no held one: first in pages of records, then key by key.
#[derive(Default)]
pub(super) struct Search {
    /// The rows that have no record so far, by their index in the table.
    rows: BTreeMap<usize, Claim>,
    /// The same rows by the readings of their matched cell, and their operation if the file has that column.
    by_name: HashMap<(String, String), Vec<usize>>,
    sample: Sample,
    cursor: Option<String>,
    pages: usize,
    has_read_all: bool,
    has_found_one: bool,
    /// The lost requests with their lines.
    lost: Vec<(usize, Lost)>,
}

impl Source {
    fn principal_of<'a>(&'a self, row: &'a Row) -> Option<&'a str> {
        self.principal.map(|column| row.value(Some(column))).or(self.options.principal.as_deref())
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
    pub(super) fn new(source: &Source, held: &[Held], rows: impl Iterator<Item = (usize, Claim)>) -> Self {
        let mut search = Self::default();
        held.iter().for_each(|record| search.sample.add(record));
        for (at, claim) in rows.filter(|(at, _)| source.selects(&source.table.rows[*at])) {
            let row = &source.table.rows[at];
            search.rows.insert(at, claim);
            for name in HashSet::from(source.readings(row)) {
                search.by_name.entry((name, row.value(source.operation).to_owned())).or_default().push(at);
            }
        }
        search
    }

    /// The cursor of the next page. One page is enough to learn what keys look like, if they can then be looked up.
    pub(super) fn wanted_page(&self, source: &Source) -> Option<Option<String>> {
        let is_enough = self.pages > 0 && self.sample.records > 0 && self.operation(source).is_some();
        let is_done = self.rows.is_empty() || self.has_read_all || is_enough || self.pages == PAGES_MAX;
        (!is_done).then(|| self.cursor.clone())
    }

    pub(super) fn take_page(&mut self, source: &Source, records: &[Held], cursor: Option<String>) {
        for record in records {
            self.sample.add(record);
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
                    self.has_found_one |= !record.lacks_request;
                }
            }
        }
        (self.pages, self.has_read_all, self.cursor) = (self.pages + 1, cursor.is_none(), cursor);
    }

    /// The operation, if the rows give the rest of their requests' names. A step's key can't be derived here.
    fn operation<'a>(&self, source: &'a Source) -> Option<&'a Operation> {
        let Sample { records, with_principal, has_step, .. } = self.sample;
        let is_given = source.principal.is_some() || source.options.principal.is_some();
        let knows_principal = is_given || records > 0 && with_principal == 0;
        let is_named = source.field == Field::Key && knows_principal && !has_step && self.rows.len() <= RECORDS_MAX;
        source.options.operation.as_ref().filter(|_| is_named)
    }

    /// The rows to look up, each with its request.
    pub(super) fn wanted_keys(&self, source: &Source) -> Vec<(usize, Lost)> {
        let Some(operation) = self.operation(source) else { return Vec::new() };
        let has_guests = self.sample.records == 0 || self.sample.with_principal < self.sample.records;
        let named = |at: &usize| {
            let row = &source.table.rows[*at];
            let principal = source.principal_of(row);
            // An empty cell is a missing value, unless some keys have no principal.
            if source.principal.is_some() && principal == Some("") && !has_guests {
                return None;
            }
            let lost = Lost {
                tenant: self.sample.tenant.clone(),
                operation: operation.clone(),
                principal: principal.map(str::to_owned),
                key: Key::parse(row.value(Some(source.column))).ok()?,
                evidence: String::new(),
            };
            Some((*at, lost))
        };
        self.rows.keys().filter_map(named).collect()
    }

    /// Takes the answers for [`Search::wanted_keys`], in its order. An error is the detail of a refusal.
    pub(super) fn take_keys(&mut self, source: &Source, answers: Vec<Result<Status, String>>, problems: &mut Problems) {
        for ((at, lost), answer) in self.wanted_keys(source).into_iter().zip(answers) {
            let (row, has_run) = (&source.table.rows[at], self.rows[&at] == Claim::Completed);
            let has_request = answer.as_ref().is_ok_and(|it| it.record.as_ref().is_some_and(|it| !it.lacks_request));
            let state = answer.as_ref().map(|status| status.state).ok();
            let problem = |text: &str| Err(Error(format!("{}: {text}", quoted(lost.key.as_str()))));
            let found = match answer.map(|status| Recording::Ask.after(status)) {
                Ok(Recording::Cancel) if !has_run => continue,
                _ if !has_run => Ok(None),
                Ok(Recording::Cancel) if source.may_be_cut_off(row) => problem(
                    "the file ends there without a line break, so the key may be cut off; check it, and add one",
                ),
                Ok(Recording::Cancel | Recording::Resolve(..)) => source.evidence(Some(row)).map(Some),
                Ok(Recording::Refused(why)) if state == Some(KeyState::NotStarted) => problem(why),
                Ok(_) => Ok(None),
                Err(detail) => problem(&detail),
            };
            self.rows.remove(&at);
            self.has_found_one |= has_request;
            match found {
                Ok(evidence) => self.lost.extend(evidence.map(|evidence| (row.line, Lost { evidence, ..lost }))),
                Err(problem) => problems.add(row.line, problem),
            }
        }
    }

    /// Makes a problem of a lost request whose row resembles a held record, even one outside the selection. Its key may be
    /// a damaged one.
    pub(super) fn doubt(&mut self, lines: &HashSet<usize>, problems: &mut Problems) {
        for (line, lost) in self.lost.extract_if(.., |(line, _)| lines.contains(line)) {
            if problems.first.iter().all(|(known, _)| *known != line) {
                let key = quoted(lost.key.as_str());
                problems
                    .add(line, Error(format!("{key} has no record, but its row may mean a held one; correct the row")));
            }
        }
    }

    /// The lost requests, each once, and what remains.
    pub(super) fn finish(&self, source: &Source, has_match: bool) -> (Vec<Lost>, Unknown) {
        let (all, mut seen) = (self.lost.iter().map(|(_, lost)| lost), HashSet::new());
        let lost: Vec<Lost> = all.filter(|lost| seen.insert((&lost.principal, lost.key.as_str()))).cloned().collect();
        let unnamed = self.rows.values().filter(|claim| **claim == Claim::Completed).count();
        let unknown = Unknown {
            unnamed,
            unsure: self.rows.len() - unnamed,
            is_upper_bound: !self.has_read_all && self.operation(source).is_none(),
            is_unconfirmed: !lost.is_empty() && !self.has_found_one && !has_match,
        };
        (lost, unknown)
    }
}

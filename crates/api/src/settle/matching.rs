//! Finds each row's record, and every reason to question that a record is really absent from the file (S1).

use std::collections::{BTreeMap, HashMap, HashSet};

use semel_core::id::{RecordId, Uuid};

use super::{
    Error, Held, Source,
    cell::{self, quoted},
    fail,
    kinds::{Counts, Meaning},
    reversal::Reversals,
    source::{Claim, Field},
    table::Row,
};
use crate::service::{
    command::terms::STEP_ID_LABEL,
    identity::users::{hash, is_form_of},
};

/// Problems that are kept with their text.
const PROBLEMS_MAX: usize = 100;
/// The shortest text that is taken for a key or a downstream key when it turns up in an unexpected place.
pub(super) const DISTINCTIVE_BYTES: usize = 8;
/// The shortest limit that a provider is taken to put on a reference.
const REFERENCE_BYTES_MIN: usize = 15;
/// The shortest name that is recognized with a prefix or a suffix, and how many pieces each of those may have.
const DECORATED_BYTES_MIN: usize = 3;
const DECORATION_PIECES_MAX: usize = 4;
/// The lengths of a downstream key and of its UUID.
const DOWNSTREAM_BYTES: [usize; 2] = [44, 36];

/// Rows that can't be used.
#[derive(Default)]
pub(super) struct Problems {
    pub first: Vec<(usize, String)>,
    pub count: usize,
}

impl Problems {
    pub(super) fn add(&mut self, line: usize, problem: Error) {
        self.count += 1;
        if self.first.len() < PROBLEMS_MAX {
            self.first.push((line, problem.0));
        }
    }

    /// Adds a problem unless its line is shown with another.
    pub(super) fn add_once(&mut self, line: usize, problem: Error) {
        if self.first.iter().all(|(known, _)| *known != line) {
            self.add(line, problem);
        }
    }
}

/// What the file says about one record.
#[derive(Clone, Default)]
pub(super) struct Finding {
    /// Its rows, by their index in the table.
    pub rows: Vec<(usize, Claim)>,
    /// Whether a row fits it and others too.
    pub is_ambiguous: bool,
    /// Whether a row fits it and other steps of its request.
    pub is_shared: bool,
    /// The line and text of a cell that may mean this record, but does not match it.
    pub resembles: Option<(usize, String)>,
}

#[derive(Default)]
pub(super) struct Matches {
    /// One for each record.
    pub findings: Vec<Finding>,
    pub problems: Problems,
    pub kinds: Counts,
    pub reversals: Reversals,
    /// Rows that name no held record.
    pub unmatched: usize,
    /// Those of them whose record is to be looked for, by their index in the table.
    pub without_record: Vec<(usize, Claim)>,
}

impl Source {
    /// The texts that name a record in the matched column.
    pub(super) fn names(&self, record: &Held) -> Vec<String> {
        match &self.field {
            Field::Key => {
                [&record.id].into_iter().chain(&record.request).map(|id| id.key.as_str().to_owned()).collect()
            }
            Field::DownstreamKey => downstream_names(record).into(),
            Field::Label(name) => {
                record.labels.get(name).filter(|value| !value.is_empty()).cloned().into_iter().collect()
            }
        }
    }

    /// Whether the file knows this record only by its request (S8).
    pub(super) fn names_by_request(&self, record: &Held) -> bool {
        record.step_count.is_some() && self.field != Field::DownstreamKey
    }

    /// Whether the file names this step by what tells it from the others of a loop.
    pub(super) fn names_by_id(&self, step: &Held) -> bool {
        step.has_id && matches!(&self.field, Field::Label(name) if name == STEP_ID_LABEL)
    }

    /// Whether the file may be about this held record. A downstream key also names a step of the chosen operation,
    /// whereas a key or a label would not say which step is meant (S8).
    pub fn is_about(&self, record: &Held) -> bool {
        let operation = self.options.operation.as_ref();
        record.belongs_to(operation, self.options.principal.as_deref())
            && (self.field == Field::DownstreamKey || operation.is_none_or(|name| *name == record.id.operation))
    }

    /// The ways in which a row's principal may be stored. A route stores the hash of its user's id.
    pub(super) fn principals(&self, row: &Row) -> Vec<String> {
        let given = row.value(self.principal);
        [given.to_owned()]
            .into_iter()
            .chain(Some(hash(given)).filter(|it| !given.is_empty() && is_form_of(it, given)))
            .collect()
    }

    /// Whether the file ends within a row's matched cell.
    pub(super) fn may_be_cut_off(&self, row: &Row) -> bool {
        let is_last = self.table.rows.last().is_some_and(|last| last.line == row.line);
        is_last && self.table.ends_abruptly && self.column + 1 == row.cells.len()
    }

    /// False if the matched column has a long number that was not rounded.
    pub(super) fn may_be_rounded(&self) -> bool {
        let mut values = self.table.rows.iter().map(|row| row.value(Some(self.column)));
        !values.any(|value| cell::long_number(value).is_some() && !value.ends_with('0'))
    }

    /// The ways to read a row's matched cell, the most literal first.
    pub(super) fn readings(&self, row: &Row) -> [String; 2] {
        let (raw, value) = (row.raw(self.column), row.value(Some(self.column)));
        [raw.to_owned(), if self.field == Field::DownstreamKey { value.to_ascii_lowercase() } else { value.to_owned() }]
    }
}

pub(super) fn downstream_names(record: &Held) -> [String; 3] {
    let uuid = record.downstream_uuid();
    [record.downstream_key.clone(), uuid.replace('-', ""), uuid]
}

struct Matcher<'a> {
    source: &'a Source,
    records: &'a [Held],
    /// By name, operation and principal. The last two are empty unless the file has their columns.
    exact: HashMap<(String, &'a str, String), Vec<usize>>,
    /// The following maps lose an entry when it is used, so that the work stays linear.
    by_name: BTreeMap<String, Vec<usize>>,
    by_downstream_name: HashMap<String, Vec<usize>>,
    /// By the skeletons of name and principal.
    by_skeleton: HashMap<(String, String), Vec<usize>>,
    /// Empty if the column has a long number that was not rounded.
    by_long_number: HashMap<(usize, String), Vec<usize>>,
    /// The length of the longest value in the matched column.
    longest: usize,
    matches: Matches,
}

pub(super) fn find(source: &Source, records: &[Held]) -> Result<Matches, Error> {
    let mut matcher = Matcher::new(source, records);
    let (table, is_export) = (&source.table, source.verdicts.is_none());
    if is_export {
        matcher.check_column()?;
        matcher.matches.reversals = Reversals::find(source);
    }
    for (at, row) in table.rows.iter().enumerate() {
        let meaning = match matcher.take(at, row) {
            Err(problem) => {
                matcher.matches.problems.add(row.line, problem);
                Meaning::Unusable
            }
            Ok(()) if matcher.matches.reversals.includes(at) => Meaning::Reversed,
            Ok(()) if source.kinds.is_ignored(row) => Meaning::Ignored,
            Ok(()) if source.kinds.has_run(row) => Meaning::Ran,
            Ok(()) => Meaning::Other,
        };
        if is_export {
            matcher.matches.kinds.add(meaning, source.kinds.name(table, row));
        }
    }
    if is_export {
        table.totals.iter().for_each(|_| matcher.matches.kinds.add(Meaning::Ignored, "(totals and footer)".to_owned()));
        table.title.iter().chain(&table.rows).chain(&table.totals).for_each(|row| matcher.find_mentions(row));
        for row in table.title.iter().chain(&table.totals) {
            let found = matcher.by_name.remove(row.value(Some(source.column)));
            matcher.suspect(found, row, source.column);
        }
    }
    Ok(matcher.matches)
}

impl<'a> Matcher<'a> {
    fn new(source: &'a Source, records: &'a [Held]) -> Self {
        let mut this = Self {
            source,
            records,
            exact: HashMap::new(),
            by_name: BTreeMap::new(),
            by_downstream_name: HashMap::new(),
            by_skeleton: HashMap::new(),
            by_long_number: HashMap::new(),
            longest: source.table.rows.iter().map(|row| row.value(Some(source.column)).len()).max().unwrap_or(0),
            matches: Matches { findings: vec![Finding::default(); records.len()], ..Matches::default() },
        };
        let may_be_rounded = source.may_be_rounded();
        for (at, record) in records.iter().enumerate() {
            let operation = source.operation.map_or("", |_| record.id.operation.as_str());
            for name in downstream_names(record) {
                this.by_downstream_name.entry(name).or_default().push(at);
            }
            for name in source.names(record) {
                let principal = source.principal.map_or("", |_| record.owner_of(&name).principal.as_str());
                if !principal.is_empty() {
                    this.by_skeleton.entry((cell::skeleton(&name), cell::skeleton(principal))).or_default().push(at);
                }
                this.by_skeleton.entry((cell::skeleton(&name), String::new())).or_default().push(at);
                if let Some((length, start)) = cell::long_number(&name).filter(|_| may_be_rounded) {
                    this.by_long_number.entry((length, start.to_owned())).or_default().push(at);
                }
                this.by_name.entry(name.clone()).or_default().push(at);
                this.exact.entry((name, operation, principal.to_owned())).or_default().push(at);
            }
        }
        this
    }

    /// Amounts and row numbers match numeric keys by chance, so the chosen column has to be the best one.
    fn check_column(&self) -> Result<(), Error> {
        let (table, chosen) = (&self.source.table, self.source.column);
        let hits = |column| {
            let values = table.rows.iter().map(|row| row.value(Some(column)));
            let is_name = |value: &&str| {
                self.by_name.contains_key(*value) || self.by_name.contains_key(&value.to_ascii_lowercase())
            };
            values.filter(is_name).collect::<HashSet<_>>().len()
        };
        let own = hits(chosen);
        match (0..table.headings.cells.len()).map(|column| (hits(column), column)).max() {
            Some((most, best)) if most > own => fail(format!(
                "column {} names {own} held records, but column {} names {most}; match that column, or delete it if \
                 this is a coincidence",
                table.heading(chosen),
                table.heading(best)
            )),
            _ => Ok(()),
        }
    }

    fn take(&mut self, at: usize, row: &'a Row) -> Result<(), Error> {
        let (source, value) = (self.source, row.value(Some(self.source.column)));
        let claim = source.claim(row)?;
        let is_export = source.verdicts.is_none();
        let is_idle = !is_export && claim == Claim::Open;
        let (operation, principals) = (row.value(source.operation), source.principals(row));
        let under = |name: String| {
            let all = principals.iter().filter_map(|one| self.exact.get(&(name.clone(), operation, one.clone())));
            // Marked once, however many rows share the name.
            let is_one_of_many = |finding: &Finding| finding.is_ambiguous || finding.is_shared;
            let is_marked =
                |found: &[usize]| found.iter().take(2).all(|at| is_one_of_many(&self.matches.findings[*at]));
            let found = all.flat_map(|found| found.iter().take(if is_marked(found) { 2 } else { found.len() }));
            Some(found.copied().collect::<Vec<_>>()).filter(|found| !found.is_empty())
        };
        let found = source.readings(row).into_iter().find_map(under).unwrap_or_default();
        if is_idle {
            self.matches.unmatched += usize::from(found.is_empty());
            return Ok(());
        }
        if is_export || found.is_empty() {
            self.find_lookalikes(row, found.is_empty());
        }
        match found[..] {
            [] if source.kinds.is_ignored(row) && cell::damage(value).is_none() => {
                self.matches.unmatched += 1;
                let is_wanted = source.options.frees_rest && !cell::is_missing(value);
                self.matches.without_record.extend(is_wanted.then_some((at, claim)));
                Ok(())
            }
            [] if cell::is_missing(value) => fail(format!(
                "column {} is empty, so the row could be about any request; {}",
                source.table.heading(source.column),
                if is_export {
                    source.kinds.advice(&source.table, row, source.options.wording)
                } else {
                    "fill it in or delete the row".to_owned()
                }
            )),
            [] => {
                if let Some(damage) = cell::damage(value) {
                    return fail(format!("{} {damage}", quoted(value)));
                }
                self.matches.unmatched += 1;
                self.matches.without_record.extend((claim != Claim::NoEffect).then_some((at, claim)));
                Ok(())
            }
            [only] => {
                let checked = self.check_identity(row, &self.records[only]);
                let finding = &mut self.matches.findings[only];
                finding.is_ambiguous |= checked.is_err();
                finding.rows.push((at, claim));
                checked
            }
            // They all stay held, but the row is no reason to suspect the others.
            _ if self.are_steps_of_one_request(&found) => {
                for step in found {
                    let Finding { rows, is_shared, .. } = &mut self.matches.findings[step];
                    *is_shared = true;
                    rows.extend(rows.is_empty().then_some((at, claim)));
                }
                Ok(())
            }
            [one, other, ..] => {
                found.iter().for_each(|at| self.matches.findings[*at].is_ambiguous = true);
                let (one, other) = (self.records[one].name(), self.records[other].name());
                fail(format!(
                    "{} fits both {one} and {other}; match by downstream key, or resolve these one by one",
                    quoted(value)
                ))
            }
        }
    }

    fn are_steps_of_one_request(&self, found: &[usize]) -> bool {
        let first = &self.records[found[0]];
        let is_sibling = |step: &Held| step.request == first.request && step.id.operation == first.id.operation;
        first.request.is_some() && found.iter().all(|at| is_sibling(&self.records[*at]))
    }

    /// A single match among the held records may still be another request.
    fn check_identity(&self, row: &Row, record: &Held) -> Result<(), Error> {
        let source = self.source;
        let named = record.owner_of(row.value(Some(source.column)));
        let knows_principal = source.principal.is_some() || source.options.principal.is_some();
        if source.field == Field::Key
            && !knows_principal
            && !named.principal.as_str().is_empty()
            && Uuid::parse_hyphenated(&named.key.as_str().to_ascii_lowercase()).is_none()
        {
            return fail(format!(
                "the row fits {}, but other principals may use the same key; add a column `principal`, or match by \
                 downstream key",
                record.name()
            ));
        }
        // Sorting only some columns of a spreadsheet moves a verdict to another record's row.
        let shown = row.value(source.verdicts.as_ref().and_then(|verdicts| verdicts.key));
        let is_its_key = |id: &RecordId| cell::word(shown) == cell::word(id.key.as_str());
        if !shown.is_empty() && !is_its_key(&record.id) && !record.request.as_ref().is_some_and(is_its_key) {
            return fail(format!(
                "the row has the key {}, but names {}; export it again",
                quoted(shown),
                record.name()
            ));
        }
        Ok(())
    }

    /// Records whose name may have been turned into this row's value.
    fn find_lookalikes(&mut self, row: &Row, is_unmatched: bool) {
        let source = self.source;
        let [_, value] = source.readings(row);
        if value.is_empty() {
            return;
        }
        for principal in source.principals(row) {
            let alike = self.by_skeleton.remove(&(cell::skeleton(&value), cell::skeleton(&principal)));
            self.suspect(alike, row, source.column);
        }
        if let Some((length, start)) = cell::long_number(&value) {
            let rounded = self.by_long_number.remove(&(length, start.to_owned()));
            self.suspect(rounded, row, source.column);
        }
        let ends_file = source.may_be_cut_off(row);
        // Providers shorten long references.
        let is_long = value.len() >= DISTINCTIVE_BYTES
            && (source.field == Field::DownstreamKey
                || value.len() == self.longest && self.longest >= REFERENCE_BYTES_MIN);
        if ends_file || is_unmatched && is_long {
            let note = if ends_file { " (the file ends there without a line break, so it may be cut off)" } else { "" };
            let longer = self.by_name.range(value.clone()..).map(|(name, _)| name);
            for name in longer.take_while(|name| name.starts_with(&value)).cloned().collect::<Vec<_>>() {
                for at in self.by_name.remove(&name).into_iter().flatten() {
                    self.matches.findings[at].resembles.get_or_insert_with(|| (row.line, quoted(&value) + note));
                }
            }
        }
        if is_unmatched {
            // The bare name under another principal is another request.
            let whole = words(&value).filter(|word| source.principal.is_none() || *word != value);
            for word in whole.chain(words(&value).flat_map(parts)) {
                let decorated = self.by_name.remove(word);
                self.suspect(decorated, row, source.column);
            }
        }
    }

    /// Records that are named anywhere in a row, such as within a description.
    fn find_mentions(&mut self, row: &Row) {
        for (column, text) in row.cells.iter().enumerate() {
            for word in words(text).filter(|word| word.len() >= DISTINCTIVE_BYTES) {
                let lower = word.to_ascii_lowercase();
                let ends = DOWNSTREAM_BYTES.into_iter().filter(|length| *length < lower.len());
                let ends = ends.flat_map(|length| [&lower[..length], &lower[lower.len() - length..]]);
                for part in ends.chain([lower.as_str()]) {
                    let mentioned = self.by_downstream_name.remove(part);
                    self.suspect(mentioned, row, column);
                }
                if column != self.source.column && word.contains(|c: char| c.is_ascii_alphabetic()) {
                    let mentioned = self.by_name.remove(word);
                    self.suspect(mentioned, row, column);
                }
            }
        }
    }

    fn suspect(&mut self, records: Option<Vec<usize>>, row: &Row, column: usize) {
        for at in records.into_iter().flatten() {
            self.matches.findings[at].resembles.get_or_insert_with(|| (row.line, quoted(row.raw(column))));
        }
    }
}

/// The runs of characters that ids are usually made of. They are ASCII.
fn words(text: &str) -> impl Iterator<Item = &str> {
    text.split(|c: char| !c.is_ascii_alphanumeric() && c != '-' && c != '_').filter(|word| !word.is_empty())
}

/// What a word may have been before it got a prefix or a suffix, as `74012` in `ORD-74012`, `WC74012` and `74012-1`.
fn parts(word: &str) -> Vec<&str> {
    let class = |at: usize| word.as_bytes().get(at).map(|byte| (byte.is_ascii_digit(), byte.is_ascii_alphabetic()));
    let edges = || (0..=word.len()).filter(|at| *at == 0 || class(at - 1) != class(*at));
    let ends = || edges().rev().take(1 + DECORATION_PIECES_MAX);
    let all =
        edges().take(1 + DECORATION_PIECES_MAX).flat_map(|start| ends().filter_map(move |end| word.get(start..end)));
    all.filter(|part| (DECORATED_BYTES_MIN..word.len()).contains(&part.len())).collect()
}

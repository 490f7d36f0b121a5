//! What each kind of row in a provider's export means (S11 and S12).
//!
//! The words in this file never complete a record, and never free one that the export names.

use std::collections::{BTreeMap, BTreeSet};

use super::{
    Error, Options,
    cell::{self, is_among},
    fail,
    table::{Row, Table, listed},
};

/// The most kinds that a dry run lists. The others are counted together.
const KINDS_MAX: usize = 50;
/// Values that show a column to be a status, whatever its heading.
const NOT_SUCCESS: &str = "failed failure pending processing declined denied rejected refused canceled cancelled error \
                           expired incomplete voided";
/// How the heading of a column with kinds of rows ends.
const KIND_HEADINGS: [&str; 8] = ["status", "type", "typ", "kind", "category", "event", "eventcode", "action"];
const FEES: &str = "fee fees commission";
const BOOKKEEPING: &str = "payout payouts withdrawal balance balancetransfer reserve deduction";

/// What a row says about the request that it names.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Meaning {
    /// It took effect.
    Ran,
    /// It may have been reversed.
    Reversed,
    /// It has another status than success.
    Other,
    /// Nothing.
    Ignored,
    /// The row names no request, and may be about any.
    Unusable,
}

impl Meaning {
    /// The word in JSON.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Ran => "ran",
            Self::Reversed => "reversed",
            Self::Other => "other",
            Self::Ignored => "ignored",
            Self::Unusable => "unusable",
        }
    }

    /// The text in a table.
    pub fn text(self) -> &'static str {
        match self {
            Self::Ran => "took effect",
            Self::Reversed => "reversed; its key stays held",
            Self::Other => "no success; its key is not freed",
            Self::Ignored => "ignored",
            Self::Unusable => "unusable; no key is freed",
        }
    }
}

/// The number of rows of each meaning and kind, such as `type=fee`.
#[derive(Clone, Debug, Default)]
pub struct Counts(BTreeMap<(Meaning, String), usize>);

impl Counts {
    pub(super) fn add(&mut self, meaning: Meaning, kind: String) {
        let mut key = (meaning, kind);
        if self.0.len() >= KINDS_MAX && !self.0.contains_key(&key) {
            key.1 = "(further kinds)".to_owned();
        }
        *self.0.entry(key).or_default() += 1;
    }

    /// Each count with its kind and meaning. A file of verdicts has none.
    pub fn iter(&self) -> impl Iterator<Item = (usize, &str, Meaning)> {
        self.0.iter().map(|((meaning, kind), rows)| (*rows, kind.as_str(), *meaning))
    }
}

/// Values by column, as [`cell::word`] writes them.
type Values = BTreeMap<usize, BTreeSet<String>>;

fn values(table: &Table, given: &[(String, String)]) -> Result<Values, Error> {
    let mut all = Values::new();
    for (name, values) in given {
        all.entry(table.required_column(name)?).or_default().extend(values.split(',').map(cell::word));
    }
    Ok(all)
}

fn has(values: &Values, row: &Row, column: usize) -> bool {
    values.get(&column).is_some_and(|values| values.contains(&cell::word(row.raw(column))))
}

/// The columns that tell kinds of rows apart, and what their values mean.
#[derive(Default)]
pub(super) struct Kinds {
    pub columns: BTreeSet<usize>,
    ran: Values,
    ignored: Values,
    /// The values of the rows that ran and name a request.
    of_requests: Values,
}

impl Kinds {
    pub(super) fn read(table: &Table, matched: usize, options: &Options) -> Result<Self, Error> {
        let (ran, ignored) = (values(table, &options.ran)?, values(table, &options.ignore)?);
        if ran.is_empty() {
            refuse_unnamed_status(table, matched)?;
        }
        for (column, successes) in &ran {
            if let Some(value) = ignored.get(column).and_then(|ignored| ignored.intersection(successes).next()) {
                return fail(format!("{} is in both --ran and --ignore; remove it from one", cell::quoted(value)));
            }
        }
        let has_kinds = |column: &usize| {
            let heading = cell::word(table.headings.raw(*column));
            *column != matched && KIND_HEADINGS.iter().any(|end| heading.ends_with(end))
        };
        let columns = (0..table.headings.cells.len()).filter(has_kinds).chain(ran.keys().copied()).collect();
        let mut kinds = Self { columns, ran, ignored, of_requests: Values::new() };
        let named = || table.rows.iter().filter(|row| !cell::is_missing(row.value(Some(matched))));
        for column in kinds.columns.clone() {
            kinds.ignore_bookkeeping(table, column, &named().map(|row| row.value(Some(column))).collect());
        }
        for column in kinds.columns.clone() {
            let ran = named().filter(|row| kinds.has_run(row)).map(|row| cell::word(row.raw(column))).collect();
            kinds.of_requests.insert(column, ran);
        }
        Ok(kinds)
    }

    /// Ignores fees and payouts, unless they may be the requests themselves. `named` are the column's values in the rows
    /// that name a request.
    fn ignore_bookkeeping(&mut self, table: &Table, column: usize, named: &BTreeSet<&str>) {
        let is = |value: &str, words| cell::words(value).iter().any(|word| is_among(word, words));
        let are_requests_fees = named.iter().all(|value| is(value, FEES));
        let are_requests_payouts = named.iter().any(|value| is(value, BOOKKEEPING));
        for value in table.rows.iter().map(|row| row.value(Some(column))).collect::<BTreeSet<_>>() {
            let is_success = self.ran.get(&column).is_some_and(|values| values.contains(&cell::word(value)));
            if !is_success && (is(value, FEES) && !are_requests_fees || is(value, BOOKKEEPING) && !are_requests_payouts)
            {
                self.ignored.entry(column).or_default().insert(cell::word(value));
            }
        }
    }

    pub(super) fn is_ignored(&self, row: &Row) -> bool {
        self.ignored.keys().any(|column| has(&self.ignored, row, *column))
    }

    pub(super) fn has_run(&self, row: &Row) -> bool {
        self.other_statuses(row).next().is_none() && !self.is_ignored(row)
    }

    /// Whether the user has said that this cell means success.
    pub(super) fn is_success(&self, row: &Row, column: usize) -> bool {
        has(&self.ran, row, column)
    }

    /// The row's values in the status columns.
    pub(super) fn status(&self, row: &Row) -> Vec<String> {
        self.ran.keys().map(|column| cell::word(row.raw(*column))).collect()
    }

    /// The row's values in the status columns that don't mean success.
    pub(super) fn other_statuses(&self, row: &Row) -> impl Iterator<Item = String> {
        self.ran.keys().filter(|column| !self.is_success(row, **column)).map(|column| cell::word(row.raw(*column)))
    }

    /// The row's kind, such as `type=charge, status=paid`.
    pub(super) fn name(&self, table: &Table, row: &Row) -> String {
        let ignored = self.ignored.keys().filter(|at| !self.columns.contains(at) && has(&self.ignored, row, **at));
        let pairs: Vec<_> = self.columns.iter().chain(ignored).map(|column| table.pair(row, *column)).collect();
        if pairs.is_empty() { "(any)".to_owned() } else { pairs.join(", ") }
    }

    /// What to do about a row that names no request.
    pub(super) fn advice(&self, table: &Table, row: &Row) -> String {
        let column = self.columns.iter().find(|column| !has(&self.of_requests, row, **column));
        let pair = column.map_or("COLUMN=VALUE".to_owned(), |column| table.pair(row, *column).replace(',', " "));
        format!("if such rows are never your requests, add --ignore '{}'", pair.replace('\'', ""))
    }
}

/// A row of a failed payment must not complete its record.
fn refuse_unnamed_status(table: &Table, matched: usize) -> Result<(), Error> {
    for column in (0..table.headings.cells.len()).filter(|column| *column != matched) {
        let values = || table.rows.iter().map(|row| row.value(Some(column)));
        let heading = cell::word(table.headings.raw(column));
        let is_status = heading.ends_with("status") || matches!(heading.as_str(), "result" | "outcome" | "success");
        if is_status || values().any(|value| is_among(value, NOT_SUCCESS)) {
            return fail(format!(
                "column {} looks like a status, with the values {}; say which mean that the request took effect \
                 (--ran COLUMN=VALUE,VALUE)",
                table.heading(column),
                listed(values().collect::<BTreeSet<_>>().into_iter())
            ));
        }
    }
    Ok(())
}

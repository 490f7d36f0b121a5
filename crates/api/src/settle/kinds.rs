//! What each kind of row in a provider's export means (S11 and S12).
//!
//! Only the user says what a value means. No heading or value has a meaning of its own here.

use std::{
    collections::{BTreeMap, BTreeSet},
    str::FromStr,
};

use super::{
    Error, Options, Question, Wording, cell, fail,
    table::{Row, Table},
};

/// The most kinds that a dry run lists. The others are counted together.
const KINDS_MAX: usize = 50;
/// The most columns that are described, and the most values of each.
const COLUMNS_SHOWN_MAX: usize = 100;
const VALUES_SHOWN_MAX: usize = 8;

/// The user's statement of which rows took effect: `all`, or `COLUMN=VALUE,VALUE`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Ran(Option<(String, String)>);

impl Ran {
    /// Every row took effect.
    pub const ALL: Self = Self(None);

    /// The rows with one of these values in this column took effect.
    pub fn of<'a>(column: &str, values: impl IntoIterator<Item = &'a str>) -> Self {
        Self(Some(rows_with(column, values)))
    }
}

/// A column with some of its values, as [`Options::ignore`] takes them. A value may contain commas.
pub fn rows_with<'a>(column: &str, values: impl IntoIterator<Item = &'a str>) -> (String, String) {
    (column.to_owned(), Vec::from_iter(values.into_iter().map(|value| value.replace(',', " "))).join(","))
}

impl FromStr for Ran {
    type Err = Error;

    fn from_str(text: &str) -> Result<Self, Error> {
        match text.split_once('=') {
            None if text.trim() == "all" => Ok(Self(None)),
            Some((column, values)) if values.split(',').all(|value| !value.trim().is_empty()) => {
                Ok(Self(Some((column.trim().to_owned(), values.to_owned()))))
            }
            _ => fail(
                r#"expected `all`, or the values that mean success, as in status=paid,settled; "" is an empty cell"#,
            ),
        }
    }
}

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

/// Values by column, as [`cell::status`] writes them.
type Values = BTreeMap<usize, BTreeSet<String>>;

fn values<'a>(table: &Table, given: impl Iterator<Item = &'a (String, String)>) -> Result<Values, Error> {
    let mut all = Values::new();
    for (name, values) in given {
        all.entry(table.required_column(name)?).or_default().extend(values.split(',').map(cell::status));
    }
    Ok(all)
}

fn has(values: &Values, row: &Row, column: usize) -> bool {
    values.get(&column).is_some_and(|values| values.contains(&cell::status(row.raw(column))))
}

/// What the user has said about the values of some columns.
#[derive(Default)]
pub(super) struct Kinds {
    ran: Values,
    ignored: Values,
}

impl Kinds {
    pub(super) fn read(table: &Table, matched: usize, options: &Options) -> Result<Self, Error> {
        if options.ran.is_empty() && options.wording == Wording::Form {
            return fail("say which values mean that a row took effect, or that every row did");
        }
        if options.ran.is_empty() {
            let columns = describe(table, &Vec::from_iter(&table.rows), |column| column != matched);
            return fail(format!(
                "say which rows took effect: add --ran COLUMN=VALUE,VALUE, or --ran all if the file lists nothing else{}",
                columns.iter().flat_map(|column| [". ", column]).collect::<String>()
            ));
        }
        let ran = values(table, options.ran.iter().filter_map(|ran| ran.0.as_ref()))?;
        let ignored = values(table, options.ignore.iter())?;
        for (column, successes) in &ran {
            if let Some(value) = ignored.get(column).and_then(|ignored| ignored.intersection(successes).next()) {
                let both =
                    options.wording.pick("is in both --ran and --ignore; remove it from one", "has two meanings");
                return fail(format!("{} {both}", cell::quoted(value)));
            }
        }
        Ok(Self { ran, ignored })
    }

    pub(super) fn is_ignored(&self, row: &Row) -> bool {
        self.ignored.keys().any(|column| has(&self.ignored, row, *column))
    }

    pub(super) fn has_run(&self, row: &Row) -> bool {
        self.ran.keys().all(|column| has(&self.ran, row, *column)) && !self.is_ignored(row)
    }

    /// The row's values in the status columns.
    pub(super) fn status(&self, row: &Row) -> Vec<String> {
        self.ran.keys().map(|column| cell::status(row.raw(*column))).collect()
    }

    /// The row's kind, such as `type=charge, status=paid`.
    pub(super) fn name(&self, table: &Table, row: &Row) -> String {
        let ignored = self.ignored.keys().filter(|at| !self.ran.contains_key(at) && has(&self.ignored, row, **at));
        let pairs: Vec<_> = self.ran.keys().chain(ignored).map(|column| table.pair(row, *column)).collect();
        if pairs.is_empty() { "(any)".to_owned() } else { pairs.join(", ") }
    }

    /// What to do about a row that names no request.
    pub(super) fn advice(&self, table: &Table, row: &Row, wording: Wording) -> String {
        let column = self.ran.keys().find(|column| !has(&self.ran, row, **column));
        if wording == Wording::Form {
            let rows = column.map_or("them".to_owned(), |column| table.pair(row, *column));
            return format!("if such rows are never your requests, {}", wording.ignore(&rows));
        }
        let pair = column.map_or("COLUMN=VALUE".to_owned(), |column| table.pair(row, *column).replace(',', " "));
        format!("if such rows are never your requests, add --ignore '{}'", pair.replace('\'', r"'\''"))
    }

    /// Shows what the rows that count as a success have in the columns that the user has said nothing about.
    pub(super) fn other_columns(&self, table: &Table, matched: usize, rows: &[&Row], wording: Wording) -> Vec<String> {
        let mut notes = describe(table, rows, |column| column != matched && !self.ran.contains_key(&column));
        if !notes.is_empty() {
            let cure = wording.pick(
                "add --ran with that column's good values.".to_owned(),
                format!("say so under {}", wording.name(Question::Ran)),
            );
            let advice = "Check the other columns of the rows that complete a request.";
            notes.insert(0, format!("{advice} If a value marks a failure or a reversal, {cure}"));
        }
        notes
    }
}

/// For each wanted column, its values in these rows with their counts. The rarest come first, because they are the
/// likeliest to mean something else.
fn describe(table: &Table, rows: &[&Row], is_wanted: impl Fn(usize) -> bool) -> Vec<String> {
    let columns = (0..table.headings.cells.len()).filter(|column| is_wanted(*column) && !rows.is_empty());
    let describe = |column| {
        let mut counts = BTreeMap::<_, usize>::new();
        for row in rows {
            *counts.entry(row.value(Some(column))).or_default() += 1;
        }
        let mut counts = Vec::from_iter(counts);
        counts.sort_by_key(|(_, count)| *count);
        let shown =
            counts.iter().take(VALUES_SHOWN_MAX).map(|(value, count)| format!("{} ({count})", cell::quoted(value)));
        let more = (counts.len() > VALUES_SHOWN_MAX).then(|| format!("and {} more", counts.len() - VALUES_SHOWN_MAX));
        format!("Column {} has {}", table.heading(column), Vec::from_iter(shown.chain(more)).join(", "))
    };
    columns.take(COLUMNS_SHOWN_MAX).map(describe).collect()
}

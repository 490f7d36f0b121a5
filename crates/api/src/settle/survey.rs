//! A first look at a file, before the user has said anything about it: its columns and values, and the columns that
//! name held records. It only offers choices. [`Source`](super::Source) reads the file again with the user's answers.

use std::collections::{BTreeMap, HashMap, HashSet};

use semel_core::id::Operation;

use super::{
    Held, Mistakes, Wording, cell,
    held::passive,
    matching::downstream_names,
    source::digest,
    table::{Headings, Table},
};
use crate::service::{command::terms::AUTOMATIC_LABELS, reconcile::outcome::Reader};

/// The most columns that are offered.
const COLUMNS_MAX: usize = 200;
/// The most values of a column whose meanings are asked for one by one.
const VALUES_MAX: usize = 20;
/// The longest of those values, bytes.
const VALUE_BYTES_MAX: usize = 200;
/// Values that are shown as examples of a column.
const EXAMPLES_MAX: usize = 3;
/// The most ways to match that are offered.
const FITS_MAX: usize = 8;

/// A column of the file.
#[derive(Clone, Debug)]
pub struct Column {
    /// Its heading.
    pub heading: String,
    /// Its first different values, shortened.
    pub examples: Vec<String>,
    /// Each of its values with its number of rows, the commonest first. Empty if there are too many to ask about.
    pub values: Vec<(String, usize)>,
}

/// What a completed record needs as its outcome.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Needs {
    /// Nothing reads the result of an item.
    Nothing,
    /// The result of a step or of a durable function, as JSON.
    Result,
    /// A status and a body in the application's own protocol.
    Outcome,
    /// An HTTP response.
    Response,
}

/// A column whose values name held records.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Fit {
    /// Its heading.
    pub column: String,
    /// What it has of a record, as in [`Matching`](super::Matching): `key`, `downstream_key` or `label.NAME`.
    pub field: String,
    /// The operation of the records, or the name of their step.
    pub operation: Operation,
    /// For steps and items, the operation of their requests.
    pub step_of: Option<String>,
    /// What they need to be completed.
    pub needs: Needs,
    /// How many of them the column names.
    pub named: usize,
    /// How many of them there are.
    pub held: usize,
}

/// A file whose columns have been read.
pub struct Survey {
    table: Table,
    /// The start of the file's SHA-256, as the evidence of a verdict gives it.
    pub digest: String,
}

impl Survey {
    /// `headings` is the line of the headings, if the user has given it.
    ///
    /// # Errors
    /// If the file is not CSV in this encoding.
    pub fn read(bytes: &[u8], encoding: Option<&str>, headings: Option<usize>) -> Result<Self, Mistakes> {
        let table = Table::read(bytes, encoding, headings.map_or(Headings::Likeliest, Headings::Line), Wording::Form)?;
        Ok(Self { table, digest: digest(bytes) })
    }

    /// The line of the headings.
    pub fn headings_line(&self) -> usize {
        self.table.headings.line
    }

    /// The number of rows below the headings.
    pub fn rows(&self) -> usize {
        self.table.rows.len()
    }

    /// Whether a column has this heading, whatever its case and punctuation.
    pub fn has(&self, heading: &str) -> bool {
        self.table.column(heading) != Ok(None)
    }

    /// The columns that have a heading, each with its place.
    fn headings(&self) -> impl Iterator<Item = (usize, &str)> {
        let all = self.table.headings.cells.iter().map(str::trim).enumerate();
        all.filter(|(_, heading)| !cell::word(heading).is_empty()).take(COLUMNS_MAX)
    }

    /// The columns, with their values.
    pub fn columns(&self) -> Vec<Column> {
        self.headings().map(|(at, heading)| self.column(at, heading)).collect()
    }

    fn column(&self, at: usize, heading: &str) -> Column {
        // Spellings that count as one status are one value.
        let (mut places, mut values) = (HashMap::new(), Vec::<(&str, usize)>::new());
        for row in &self.table.rows {
            let place = *places.entry(cell::status(row.raw(at))).or_insert(values.len());
            match values.get_mut(place) {
                Some((_, rows)) => *rows += 1,
                None => values.push((row.value(Some(at)), 1)),
            }
            if values.len() > VALUES_MAX {
                break;
            }
        }
        let filled = values.iter().filter(|(value, _)| !value.is_empty());
        let examples = filled.take(EXAMPLES_MAX).map(|(value, _)| cell::shortened(value)).collect();
        if values.len() > VALUES_MAX || values.iter().any(|(value, _)| value.len() > VALUE_BYTES_MAX) {
            values.clear();
        }
        values.sort_by_key(|(_, rows)| std::cmp::Reverse(*rows));
        let values = values.into_iter().map(|(value, rows)| (value.to_owned(), rows)).collect();
        Column { heading: heading.to_owned(), examples, values }
    }

    /// The ways to match the file with these records. The one that names the most comes first.
    pub fn fits(&self, records: &[Held]) -> Vec<Fit> {
        let mut kinds = BTreeMap::<_, Vec<&Held>>::new();
        let is_passive = passive(records.iter());
        for record in records.iter().filter(|record| !record.has_steps && !is_passive(record)) {
            let step_of = record.request.as_ref().map(|_| record.request_kind());
            kinds.entry((&record.id.operation, step_of)).or_default().push(record);
        }
        let kinds = Vec::from_iter(kinds);
        let mut by_name = HashMap::<String, Vec<(usize, Field<'_>)>>::new();
        for (kind, (_, records)) in kinds.iter().enumerate() {
            // A name that records share, such as the key of a mailing's items, counts once.
            for (field, name) in records.iter().flat_map(|record| names(record)).collect::<HashSet<_>>() {
                by_name.entry(name).or_default().push((kind, field));
            }
        }
        let mut fits = Vec::new();
        for (at, heading) in self.headings() {
            let (mut seen, mut counts) = (HashSet::new(), BTreeMap::<_, usize>::new());
            for value in self.table.rows.iter().map(|row| row.value(Some(at))) {
                let lower = || by_name.get_key_value(&value.to_ascii_lowercase());
                let Some((name, found)) = by_name.get_key_value(value).or_else(lower) else { continue };
                if seen.insert(name) {
                    let exact = found.iter().filter(|(_, field)| name == value || *field == Field::DownstreamKey);
                    exact.for_each(|way| *counts.entry(*way).or_default() += 1);
                }
            }
            // Of several ways that name as many records, the one that is the least ambiguous.
            let mut best = BTreeMap::new();
            for ((kind, field), named) in counts {
                let known = best.entry(kind).or_insert((field, named));
                *known = if named > known.1 { (field, named) } else { *known };
            }
            for (kind, (field, named)) in best {
                let ((operation, step_of), records) = &kinds[kind];
                fits.push(Fit {
                    column: heading.to_owned(),
                    field: field.text(),
                    operation: (*operation).clone(),
                    step_of: step_of.clone(),
                    needs: records.iter().map(|record| needs(record)).max().expect("a kind has a record"),
                    named,
                    held: records.len(),
                });
            }
        }
        fits.sort_by_key(|fit| (std::cmp::Reverse(fit.named), fit.field != "downstream_key"));
        // A dry run refuses a column if another one names more of the same records.
        let mut most = HashMap::new();
        fits.retain(|fit| *most.entry((fit.operation.clone(), fit.step_of.clone())).or_insert(fit.named) == fit.named);
        fits.truncate(FITS_MAX);
        fits
    }
}

/// What of a record a column may have, the least ambiguous first.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
enum Field<'a> {
    DownstreamKey,
    Label(&'a str),
    Key,
}

impl Field<'_> {
    fn text(self) -> String {
        match self {
            Self::DownstreamKey => "downstream_key".to_owned(),
            Self::Label(name) => format!("label.{name}"),
            Self::Key => "key".to_owned(),
        }
    }
}

fn names(record: &Held) -> impl Iterator<Item = (Field<'_>, String)> {
    let keys = [&record.id].into_iter().chain(&record.request).map(|id| (Field::Key, id.key.as_str().to_owned()));
    let is_own = |name: &str, value: &str| !AUTOMATIC_LABELS.contains(&name) && !value.is_empty();
    let labels = record.labels.iter().filter(move |(name, value)| is_own(name, value));
    let labels = labels.map(|(name, value)| (Field::Label(name), value.clone()));
    downstream_names(record).into_iter().map(|name| (Field::DownstreamKey, name)).chain(keys).chain(labels)
}

fn needs(record: &Held) -> Needs {
    match record.reader() {
        Reader::Sdk if record.is_item() => Needs::Nothing,
        Reader::Sdk => Needs::Result,
        Reader::Other => Needs::Outcome,
        Reader::Route => Needs::Response,
    }
}

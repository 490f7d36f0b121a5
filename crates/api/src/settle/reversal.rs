//! Finds the signs that a payment which an export lists no longer stands (S11). They only ever keep a record held.

use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};

use super::{Source, cell, source::Claim, table::Row};

/// The fewest digits of a number that is taken for an id, and not for an amount.
const ID_DIGITS_MIN: usize = 10;
/// The most cells that are named where two rows differ.
const DIFFERENCES_SHOWN_MAX: usize = 5;

/// For a payment's row, a row without its reference that may reverse it. Rows go by their index in the table.
#[derive(Default)]
pub(super) struct Reversals(BTreeMap<usize, usize>);

fn ids(row: &Row) -> BTreeSet<&str> {
    let is_id = |value: &&str| {
        let is_mixed = value.contains(|c: char| c.is_ascii_digit() || c == '_') && value.contains(char::is_alphabetic);
        is_mixed && !value.contains([' ', ':', '.']) || cell::is_digits(value) && value.len() >= ID_DIGITS_MIN
    };
    row.cells.iter().map(cell::value).filter(is_id).collect()
}

/// The digits of an amount, and whether it is negative.
fn amount(value: &str) -> Option<(String, bool)> {
    let digits: String = value.chars().filter(char::is_ascii_digit).skip_while(|digit| *digit == '0').collect();
    let sign = &value[..value.find(|c: char| c.is_ascii_digit())?];
    (!digits.is_empty()).then(|| (digits, sign.contains(['-', '\u{2212}', '(']) || value.ends_with('-')))
}

/// Whether two rows have the same amount in one column, with opposite signs.
fn offsets(one: &Row, other: &Row) -> bool {
    let amounts = |(one, other)| amount(cell::value(one)).zip(amount(cell::value(other)));
    one.cells.iter().zip(&other.cells).filter_map(amounts).any(|(one, other)| one.0 == other.0 && one.1 != other.1)
}

impl Reversals {
    /// A refund's row may lack the reference, and name its payment by an id that no other payment has. So may a fee's, so
    /// an ignored row counts only if it takes back the amount.
    pub(super) fn find(source: &Source) -> Self {
        let (rows, kinds) = (&source.table.rows, &source.kinds);
        let name = |at: &usize| rows[*at].value(Some(source.column));
        let (payments, others): (Vec<_>, Vec<_>) = (0..rows.len()).partition(|at| kinds.has_run(&rows[*at]));
        let names: HashSet<_> = payments.iter().map(name).collect();
        let mut by_id = HashMap::<_, Vec<usize>>::new();
        for at in payments {
            ids(&rows[at]).into_iter().for_each(|id| by_id.entry(id).or_default().push(at));
        }
        by_id.retain(|_, found| found.iter().all(|at| name(at) == name(&found[0])));
        let mut reversals = BTreeMap::new();
        for at in others.into_iter().filter(|at| !names.contains(name(at))) {
            let paid = ids(&rows[at]).into_iter().filter_map(|id| by_id.get(id)?.first());
            let undone = paid.filter(|paid| !kinds.is_ignored(&rows[at]) || offsets(&rows[at], &rows[**paid]));
            reversals.extend(undone.map(|paid| (*paid, at)));
        }
        Self(reversals)
    }

    pub(super) fn includes(&self, row: usize) -> bool {
        self.0.contains_key(&row)
    }

    /// Why a record's rows don't prove that its effect stands, although one of them is a success.
    pub(super) fn suspect(&self, source: &Source, found: &[(usize, Claim)]) -> Option<String> {
        let (table, kinds) = (&source.table, &source.kinds);
        found.iter().find(|(_, claim)| *claim == Claim::Completed)?;
        let says = |row: &Row| format!("line {} has {}", row.line, kinds.name(table, row));
        if let Some(at) = found.iter().find_map(|(at, _)| self.0.get(at)) {
            return Some(says(&table.rows[*at]) + ", and the id of its payment");
        }
        let mut by_status = HashMap::new();
        for row in found.iter().map(|(at, _)| &table.rows[*at]).filter(|row| !kinds.is_ignored(row)) {
            if !kinds.has_run(row) {
                return Some(says(row));
            }
            // One payment reaches each stage once. A second row is something else, such as a credit beside a sale.
            let first: &Row = by_status.entry(kinds.status(row)).or_insert(row);
            let differs = |column: &usize| row.value(Some(*column)) != first.value(Some(*column));
            let pairs = (0..row.cells.len()).filter(differs).map(|column| table.pair(row, column));
            let pairs = Vec::from_iter(pairs.take(DIFFERENCES_SHOWN_MAX));
            if !pairs.is_empty() {
                return Some(format!("line {} has {}, unlike line {}", row.line, pairs.join(", "), first.line));
            }
        }
        None
    }
}

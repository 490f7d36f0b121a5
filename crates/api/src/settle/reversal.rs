//! Finds the signs that a payment which an export lists no longer stands (S11). They only ever keep a record held.

use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};

use super::{
    Held, Source,
    cell::{self, is_among},
    source::Claim,
    table::Row,
};

/// The words for each kind of reversal.
const REVERSALS: [&str; 6] = [
    "refund refunds refunded",
    "cancel cancelled canceled cancellation cancellations",
    "void voided",
    "reverse reversed reversal reversals",
    "return returns returned",
    "chargeback chargebacks dispute disputes disputed",
];
/// What else the heading of a column such as `Amount Refunded` may say.
const HEADING_WORDS: &str = "amount total is at on date utc id status transaction payment";
/// Statuses that a payment which stands may pass through.
const STAGES: &str = "created initiated received submitted pending processing authorised authorized authorisation \
                      authorization capture captured sentforsettle settling settled confirmed paid paidout succeeded \
                      completed queued accepted sent delivered opened clicked";
/// Statuses that a separate, unsuccessful attempt may have.
const FAILURES: &str = "failed failure declined denied rejected refused error";
/// The fewest digits of a number that is taken for an id, and not for an amount.
const ID_DIGITS_MIN: usize = 10;

#[derive(Default)]
pub(super) struct Reversals {
    /// For a row that is a reversal or has one: the row and the column that say so. Rows go by their index in the table.
    signs: BTreeMap<usize, (usize, usize)>,
    /// The columns from which the outcome takes the provider's id.
    id_columns: Vec<usize>,
}

fn is_set(value: &str) -> bool {
    let is_zero = value.contains('0') && !value.contains(|c| matches!(c, '1'..='9'));
    !(is_zero || cell::is_missing(value) || is_among(value, "false no n f"))
}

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

impl Reversals {
    pub(super) fn find(source: &Source, records: &[Held]) -> Self {
        let (table, kinds) = (&source.table, &source.kinds);
        // If the requests are refunds themselves, a refund is their effect.
        let operations: BTreeSet<_> = records.iter().map(|record| record.id.operation.as_str()).collect();
        let is_effect = |words: &str| {
            !operations.is_empty()
                && operations.iter().all(|name| cell::words(name).iter().any(|word| is_among(word, words)))
        };
        let words: HashSet<_> =
            REVERSALS.iter().filter(|words| !is_effect(words)).flat_map(|words| words.split(' ')).collect();
        let mentions = |text: &str| cell::words(text).iter().any(|word| words.contains(word.as_str()));
        let is_flag = |heading: &str| {
            mentions(heading)
                && cell::words(heading)
                    .iter()
                    .all(|word| words.contains(word.as_str()) || is_among(word, HEADING_WORDS))
        };
        let flags: Vec<bool> = table.headings.cells.iter().map(is_flag).collect();
        let is_sign = |row: &Row, column: usize| match row.value(Some(column)) {
            _ if column == source.column || kinds.is_success(row, column) => false,
            value if flags[column] => is_set(value),
            value if kinds.columns.contains(&column) => mentions(value),
            value => words.iter().any(|word| word.eq_ignore_ascii_case(value)),
        };
        let sign = |(at, row)| Some((at, (at, (0..flags.len()).find(|column| is_sign(row, *column))?)));

        let mut id_columns = source.options.outcome.as_ref().map(|outcome| outcome.columns(table)).unwrap_or_default();
        id_columns.retain(|column| {
            let heading = cell::words(table.headings.raw(*column));
            *column != source.column && heading.last().is_some_and(|word| is_among(word, "id reference"))
        });
        let mut reversals = Self { signs: table.rows.iter().enumerate().filter_map(sign).collect(), id_columns };
        reversals.link(source);
        reversals
    }

    /// A refund's row may lack the reference, and name its payment by an id that no other payment has.
    fn link(&mut self, source: &Source) {
        let rows = &source.table.rows;
        let payments = || rows.iter().enumerate().filter(|(at, row)| !self.includes(*at) && source.kinds.has_run(row));
        let names: HashSet<_> = payments().map(|(_, row)| row.value(Some(source.column))).collect();
        let mut by_id = HashMap::new();
        for (at, sign) in self.signs.iter().filter(|(at, _)| !names.contains(rows[**at].value(Some(source.column)))) {
            by_id.extend(ids(&rows[*at]).into_iter().map(|id| (id, (*sign, Vec::new()))));
        }
        for (at, row) in payments() {
            for id in ids(row) {
                by_id.entry(id).and_modify(|(_, found)| found.push(at));
            }
        }
        let name = |at: &usize| rows[*at].value(Some(source.column));
        for (sign, found) in by_id.into_values().filter(|(_, found)| found.iter().all(|at| name(at) == name(&found[0])))
        {
            self.signs.extend(found.into_iter().map(|at| (at, sign)));
        }
    }

    pub(super) fn includes(&self, row: usize) -> bool {
        self.signs.contains_key(&row)
    }

    /// Why a record's rows don't prove that its effect stands, although one of them is a success.
    pub(super) fn doubt(&self, source: &Source, found: &[(usize, Claim)]) -> Option<String> {
        let (table, kinds) = (&source.table, &source.kinds);
        let success = &table.rows[found.iter().find(|(_, claim)| *claim == Claim::Completed)?.0];
        let says = |row: &Row, what: String| format!("line {} has {what}", row.line);
        if let Some((at, column)) = found.iter().find_map(|(at, _)| self.signs.get(at)) {
            return Some(says(&table.rows[*at], table.pair(&table.rows[*at], *column)));
        }
        let mut amounts = HashMap::new();
        for row in found.iter().map(|(at, _)| &table.rows[*at]).filter(|row| !kinds.is_ignored(row)) {
            let differs = |column: &usize| row.value(Some(*column)) != success.value(Some(*column));
            let is_separate = !self.id_columns.is_empty() && self.id_columns.iter().all(differs);
            if !kinds
                .other_statuses(row)
                .all(|status| is_among(&status, STAGES) || is_separate && is_among(&status, FAILURES))
            {
                return Some(says(row, kinds.name(table, row)));
            }
            // Such as a `credit` beside a `sale`, both with the status `settled`.
            let is_stage =
                |row: &Row, column| kinds.is_success(row, column) || is_among(&cell::word(row.raw(column)), STAGES);
            let is_unlike =
                |column: &&usize| differs(column) && !(is_stage(row, **column) && is_stage(success, **column));
            if let Some(column) = kinds.columns.iter().find(is_unlike).filter(|_| kinds.has_run(row)) {
                return Some(says(row, format!("{}, unlike line {}", table.pair(row, *column), success.line)));
            }
            // The stages of one payment may move its amount between accounts, so only rows of one status are compared.
            let status = kinds.status(row);
            for (column, value) in row.cells.iter().enumerate() {
                let Some((digits, is_negative)) = amount(cell::value(value)) else { continue };
                if amounts.insert((status.clone(), column, digits), is_negative) == Some(!is_negative) {
                    return Some(says(row, table.pair(row, column) + ", which offsets another row"));
                }
            }
        }
        None
    }
}

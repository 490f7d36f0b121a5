//! Progress estimation for a scan of the whole store.

use semel_records::{
    codec::keys::{DEADLINES, HEADS},
    data::Globals,
};

use super::engine::{EngineError, Row};
use crate::progress::{self, Step};

/// The work for a head, in units of the work for any other row.
const HEAD_WEIGHT: u64 = 2;
const ROWS_PER_REPORT: usize = 256;

/// Reports progress as `rows` are read. It expects a head and a deadline per record; other rows add to the total.
pub fn reported(
    rows: impl Iterator<Item = Result<Row, EngineError>>,
    globals: &Globals,
) -> impl Iterator<Item = Result<Row, EngineError>> {
    let (mut done, mut total) = (0, globals.total.records.saturating_mul(HEAD_WEIGHT + 1));
    rows.enumerate().map(move |(number, row)| {
        match row.as_ref().ok().and_then(|(key, _)| key.first()) {
            Some(&HEADS) => done += HEAD_WEIGHT,
            Some(&DEADLINES) => done += 1,
            _ => (done, total) = (done + 1, total.saturating_add(1)),
        }
        if number.is_multiple_of(ROWS_PER_REPORT) {
            progress::report(Step::Writing, done, total.max(done));
        }
        row
    })
}

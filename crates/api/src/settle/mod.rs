//! Settling held keys from a file: the rules that the CLI and the console share. Nothing here does I/O or reads a clock.
//!
//! A caller lists the [`Held`] records, reads the file into a [`Source`], and makes a [`Draft`], which may ask for
//! more records and keys. The resulting [`Plan`] is shown, and later applied as ordinary `Resolve` calls, and a
//! [`Recording`] for each lost request. The console first takes a [`Survey`] of the file, to offer its columns and values.
//!
//! A wrong "did not happen" runs a request twice, so whatever is uncertain stays held:
//!
//! - S1 a row that is unreadable or ambiguous, or that resembles a record without matching it, stops every `no_effect`
//! - S2 `no_effect` needs evidence that is younger than the last moment at which the request could have taken effect
//! - S3 absence from a file counts only if the file has as many rows as the provider says, and lists another request of
//!   the same operation, service and provider, and for a step, of the same route or function
//! - S4 absence never settles a request with steps, one that may have run under another name, or one that lacks the label
//! - S5 a completed record replays only an outcome that the user gave. An item needs none
//! - S6 a verdict names the version that was planned, so it fails if the record has changed since
//! - S7 absence counts only if the file starts no later than the first moment at which the request could have been sent
//! - S8 a step or an item goes by its request's key and labels only where they can't mean another one
//! - S9 in a quarantine, a row that ran and has no record is recorded if the file gives its whole name, and else counted
//! - S10 such a row is not recorded if its key looks unlike the operation's other keys
//! - S11 a success completes a record only if nothing in the file reverses or contradicts it
//! - S12 an ignored row completes nothing and needs no reference, but a record that it names is not freed
//! - S13 absence counts only if the letters and digits of the record's name are in no row, and neither end of them is in a
//!   row that matches no record. An item's id counts only in such a row
//! - S14 a plan has only verdicts that their records offer, and none that another of its verdicts could get refused
//! - S15 absence counts only if every row that ran matches a record, is recorded as lost, or is ignored

mod cell;
mod export;
mod held;
mod kinds;
mod left;
mod lost;
mod matching;
mod mentions;
mod outcome;
mod plan;
mod question;
mod reversal;
mod shape;
mod source;
mod survey;
mod table;
#[cfg(test)]
mod tests;

pub use export::export;
pub use held::{Group, Held, Selection, parse_time, to_settle};
pub use kinds::{Counts, Meaning, Ran, rows_with};
pub use left::Left;
pub use lost::{Lost, Quarantine, Recording, Status, Unknown};
pub use outcome::Outcome;
pub use plan::{Draft, Entry, Page, Plan, Subject};
pub use question::{Mistakes, Question, Wording};
use semel_core::refusal::Refusal;
pub use source::{Matching, Options, Source};
pub use survey::{Column, Fit, Needs, Survey};

/// Largest file, bytes.
pub const FILE_BYTES_MAX: usize = 64 << 20;
/// Most records that are exported or planned at once.
pub const RECORDS_MAX: usize = 100_000;

/// Why nothing can be planned. The text says what to do.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct Error(String);

impl Error {
    /// The error for a selection of more than [`RECORDS_MAX`] records.
    pub fn too_many_records() -> Self {
        Self(format!("more than {RECORDS_MAX} records are selected; choose one operation or service at a time"))
    }
}

impl From<Error> for Refusal {
    fn from(error: Error) -> Self {
        Refusal::invalid(error.to_string())
    }
}

fn fail<T>(text: impl Into<String>) -> Result<T, Error> {
    Err(Error(text.into()))
}

//! A file and what its user says about it: which column names a request, and what each row claims.

use std::str::FromStr;

use semel_core::id::{Operation, Position, Time, hex};
use sha2::{Digest, Sha256};

use super::{
    Error, Held, Mistakes, Outcome, Question, Selection, Wording, cell, fail,
    kinds::{Kinds, Ran},
    parse_time,
    table::{Headings, Row, Table},
};

/// Longest justification, and longest `evidence` cell, bytes. Together with the file's name they fit one verdict's.
const EVIDENCE_BYTES_MAX: usize = 256;
/// How far the time of the evidence may be ahead of the file's, ms. Clocks and file systems round.
const AHEAD_MS_MAX: u64 = 2000;

/// What of a record a column holds.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Field {
    Key,
    /// Or its UUID.
    DownstreamKey,
    Label(String),
}

/// Which column names the requests: `key`, `downstream_key` or `label.NAME`, then `=COLUMN` if the heading differs.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Matching {
    field: Field,
    column: String,
}

impl FromStr for Matching {
    type Err = Error;

    fn from_str(text: &str) -> Result<Self, Error> {
        let (name, column) = text.split_once('=').unwrap_or((text, text));
        let field = match (name, name.strip_prefix("label.")) {
            ("key", _) => Field::Key,
            ("downstream_key" | "downstream_uuid", _) => Field::DownstreamKey,
            (_, Some(label)) if !label.is_empty() => Field::Label(label.to_owned()),
            _ => return fail("expected key=COLUMN, downstream_key=COLUMN or label.NAME=COLUMN"),
        };
        if cell::word(column).is_empty() {
            return fail("name the column by its heading");
        }
        Ok(Self { field, column: column.trim().to_owned() })
    }
}

/// What the user says about a file.
#[derive(Clone, Debug, Default)]
pub struct Options {
    /// The file's name, for the audit log.
    pub file_name: String,
    /// The latest time at which the file can have been made.
    pub written_at: Time,
    /// The justification of every verdict.
    pub evidence: String,
    /// Required unless the file has a `verdict` column.
    pub matching: Option<Matching>,
    /// The file's encoding, as a label of the WHATWG Encoding Standard. None is UTF-8.
    pub encoding: Option<String>,
    /// Which rows took effect. A provider's export needs at least one statement, and a row must meet them for each column.
    pub ran: Vec<Ran>,
    /// Columns, each with the values of rows that say nothing about a request's effect, separated by commas.
    pub ignore: Vec<(String, String)>,
    /// Whether selected records that the file lacks did not happen.
    pub frees_rest: bool,
    /// How many rows the provider says that the file has.
    pub rows: Option<usize>,
    /// The time up to which the file is complete.
    pub as_of: Option<Time>,
    /// What completed records replay, unless their row says.
    pub outcome: Option<Outcome>,
    /// Which of the listed records may be settled.
    pub selection: Selection,
    /// The only operation that the file is about.
    pub operation: Option<Operation>,
    /// The only principal that the file is about.
    pub principal: Option<String>,
    /// The line of the headings, if the user has seen it. Otherwise the matched column shows which it is.
    pub headings_line: Option<usize>,
    /// Whether messages speak of flags or of the form's fields.
    pub wording: Wording,
}

/// What a row says about its request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Claim {
    Completed,
    NoEffect,
    /// No verdict, or a status other than success.
    Open,
}

/// The columns of a file of verdicts.
pub(super) struct Verdicts {
    verdict: usize,
    pub key: Option<usize>,
    version: Option<usize>,
    exported_at: Option<usize>,
    evidence: Option<usize>,
    outcome: [Option<usize>; 3],
}

/// A file that has been read.
pub struct Source {
    pub(super) options: Options,
    pub(super) table: Table,
    pub(super) field: Field,
    /// The column that is matched.
    pub(super) column: usize,
    pub(super) operation: Option<usize>,
    pub(super) principal: Option<usize>,
    /// None for a provider's export.
    pub(super) verdicts: Option<Verdicts>,
    pub(super) kinds: Kinds,
    digest: String,
}

impl Source {
    /// Reads a file of verdicts or a provider's export.
    ///
    /// # Errors
    /// If the file as a whole is unusable, or the options leave something unsaid that a verdict depends on.
    pub fn read(bytes: &[u8], options: Options) -> Result<Self, Mistakes> {
        let (mut mistakes, wording) = (options.mistakes(), options.wording);
        let wanted = options.matching.as_ref().map_or("verdict", |matching| &matching.column);
        let headings = options.headings_line.map_or(Headings::With(wanted), Headings::Line);
        let mut table = match Table::read(bytes, options.encoding.as_deref(), headings, wording) {
            Ok(table) => table,
            Err(more) => {
                mistakes.append(more);
                return Err(mistakes);
            }
        };
        if let Some(outcome) = &options.outcome {
            mistakes.take(Question::Outcome, outcome.check_columns(&table));
        }
        let Some((field, column, verdicts)) = mistakes.take(Question::Match, options.columns(&table)) else {
            return Err(mistakes);
        };
        let mut kinds = Kinds::default();
        if verdicts.is_none() {
            table.separate_totals(column, options.rows);
            kinds = mistakes.take(Question::Ran, Kinds::read(&table, column, &options)).unwrap_or_default();
        } else if options.frees_rest || !options.ran.is_empty() || !options.ignore.is_empty() {
            mistakes.add(
                Question::Ran,
                "the file has a `verdict` column, so it settles only the rows that have one; \
                 --rest-no-effect, --ran and --ignore are for a provider's export",
            );
        }
        let (found, ignored) = (table.rows.len(), table.rows.iter().filter(|row| kinds.is_ignored(row)).count());
        // A provider may count only the payments.
        if let Some(rows) = options.rows.filter(|rows| ![found, found - ignored].contains(rows)) {
            let text = format!(
                "the file has {found} rows besides headings and totals, not {rows}. It may be cut off, or be one page of \
                 several; export it again. If it has a row of totals, {}",
                wording.ignore("that")
            );
            mistakes.add(Question::Rows, text);
        }
        // A downstream key names one record by itself.
        let mut narrowing = |name| match field {
            Field::DownstreamKey => None,
            _ => mistakes.take(Question::File, table.column(name)).flatten(),
        };
        let (operation, principal) = (narrowing("operation"), narrowing("principal"));
        if field != Field::DownstreamKey && operation.is_none() && options.operation.is_none() {
            let text = format!(
                "other operations may use the same keys and labels; name the operation or step that the file is about{}, \
                 or add a column `operation`",
                wording.pick(" (--operation, --step)", "")
            );
            mistakes.add(Question::Operation, text);
        }
        mistakes.check()?;
        Ok(Self { options, table, field, column, operation, principal, verdicts, kinds, digest: digest(bytes) })
    }

    pub(super) fn claim(&self, row: &Row) -> Result<Claim, Error> {
        if let Some(defect) = self.table.defect(row, self.verdicts.is_some() || self.kinds.is_ignored(row)) {
            return Err(Error(defect));
        }
        let Some(verdicts) = &self.verdicts else {
            return Ok(if self.kinds.has_run(row) { Claim::Completed } else { Claim::Open });
        };
        let verdict = row.value(Some(verdicts.verdict));
        match verdict.to_lowercase().replace(|c: char| c == '-' || c.is_whitespace(), "_").as_str() {
            "completed" => Ok(Claim::Completed),
            "no_effect" => Ok(Claim::NoEffect),
            "" | "unknown" => Ok(Claim::Open),
            // `no_effect` would be the wrong advice, because the step then runs again.
            "declined" | "refused" => fail(
                "a file can't record a refusal; leave this verdict empty, and use the request's page or `semel resolve --declined`",
            ),
            _ => fail(format!("{} is not a verdict; write completed or no_effect, or nothing", cell::quoted(verdict))),
        }
    }

    /// The version of the record when the row was exported.
    pub(super) fn version(&self, row: &Row) -> Result<Option<Position>, Error> {
        let Some(column) = self.verdicts.as_ref().and_then(|verdicts| verdicts.version) else { return Ok(None) };
        let text = row.value(Some(column));
        let damaged = |_| Error(format!("{} is not a version; copy the cell from the export", cell::quoted(text)));
        text.parse().map(|version| Some(Position(version))).map_err(damaged)
    }

    /// The time of a row's evidence. Whoever filled in an export looked after it was made.
    pub(super) fn as_of(&self, row: &Row) -> Result<Time, Error> {
        let exported = || parse_time(row.value(self.verdicts.as_ref()?.exported_at)).ok();
        let missing = || {
            let name = self.options.wording.name(Question::AsOf);
            Error(format!("no_effect needs the time at which you started to check ({name})"))
        };
        self.options
            .as_of
            .or_else(|| exported().map(|at| at.min(self.options.written_at.plus_ms(AHEAD_MS_MAX))))
            .ok_or_else(missing)
    }

    /// The row's outcome, and whether it comes from the template.
    pub(super) fn outcome(&self, row: &Row, record: &Held) -> Result<(Outcome, bool), Error> {
        let columns = self.verdicts.as_ref().map_or([None; 3], |verdicts| verdicts.outcome);
        let [status, content_type, _] = columns.map(|column| row.value(column));
        let body = columns[2].map_or("", |column| row.raw(column).trim_start_matches(' '));
        if status.is_empty() && content_type.is_empty() && body.trim().is_empty() {
            if record.is_item() && self.options.outcome.as_ref().is_none_or(|outcome| outcome.body.is_empty()) {
                return Ok((Outcome { status: 200, body: b"null".to_vec(), ..Outcome::default() }, false));
            }
            let missing = || {
                let name = self.options.wording.name(Question::Outcome);
                Error(format!("fill in outcome_body, or give an outcome for all rows ({name})"))
            };
            return Ok((self.options.outcome.as_ref().ok_or_else(missing)?.filled(&self.table, row)?, true));
        }
        // Nothing reads the status of a step.
        let status = if status.is_empty() && record.step_count.is_some() { "200" } else { status };
        // Data frames write the numbers of a column with gaps as 201.0.
        let Ok(status) = status.trim_end_matches(".0").parse() else {
            return fail(format!("outcome_status must be a whole number such as 201, not {}", cell::quoted(status)));
        };
        if body.contains('\u{fffd}') {
            return fail("outcome_body is not valid UTF-8; save the file as CSV UTF-8");
        }
        let content_type = Some(content_type.to_owned()).filter(|kind| !kind.is_empty());
        Ok((Outcome { status, content_type, body: body.into(), ..Outcome::default() }.checked()?, false))
    }

    /// The justification of a verdict, which leads an auditor to the row, or to the file that lacks one.
    pub(super) fn evidence(&self, row: Option<&Row>) -> Result<String, Error> {
        let Options { evidence, file_name, as_of, .. } = &self.options;
        let note = row.zip(self.verdicts.as_ref()).map_or("", |(row, verdicts)| row.value(verdicts.evidence));
        if note.len() > EVIDENCE_BYTES_MAX {
            return fail(format!("the evidence is longer than {EVIDENCE_BYTES_MAX} bytes; shorten it"));
        }
        let note = if note.is_empty() { String::new() } else { format!(": {note}") };
        let place = row.map_or("not in".to_owned(), |row| format!("line {} of", row.line));
        let name = &file_name[..file_name.floor_char_boundary(64)];
        let as_of = as_of.map(|at| format!(", as of {}", at.text())).unwrap_or_default();
        Ok(format!("{}{note} [{place} {name}, SHA-256 {}{as_of}]", evidence.trim(), self.digest))
    }
}

/// The start of a file's SHA-256.
pub(super) fn digest(bytes: &[u8]) -> String {
    hex(&Sha256::digest(bytes)[..8])
}

impl Options {
    /// What is wrong whatever the file contains.
    fn mistakes(&self) -> Mistakes {
        let mut mistakes = Mistakes::default();
        // The form shows a message beside its field.
        let flag = |question| self.wording.pick(format!(" ({})", self.wording.name(question)), String::new());
        if !(1..=EVIDENCE_BYTES_MAX).contains(&self.evidence.trim().len()) {
            let flag = flag(Question::Evidence);
            let text = format!("say where the file comes from{flag}, in at most {EVIDENCE_BYTES_MAX} bytes");
            mistakes.add(Question::Evidence, text);
        }
        if self.as_of.is_some_and(|as_of| as_of > self.written_at.plus_ms(AHEAD_MS_MAX)) {
            let text = format!(
                "the file existed at {}, so it can't be complete up to a later time; {}",
                self.written_at.text(),
                self.wording.pick("correct --as-of, and check its zone", "check that you gave the time in UTC")
            );
            mistakes.add(Question::AsOf, text);
        }
        let needed = [
            (self.selection.since.is_none(), Question::Since, "when it starts"),
            (self.as_of.is_none(), Question::AsOf, "up to when it is complete"),
            (self.rows.is_none(), Question::Rows, "how many rows the provider says that it has"),
        ];
        for (_, question, what) in needed.into_iter().filter(|(is_missing, ..)| *is_missing && self.frees_rest) {
            let flag = flag(question);
            mistakes.add(question, format!("only a complete file shows what did not happen; say {what}{flag}"));
        }
        mistakes
    }

    /// What is matched, its column, and the columns of a file of verdicts.
    fn columns(&self, table: &Table) -> Result<(Field, usize, Option<Verdicts>), Error> {
        let (field, column) = match (&self.matching, table.column("downstream_key")?) {
            (Some(matching), _) => (matching.field.clone(), table.required_column(&matching.column)?),
            (None, Some(column)) => (Field::DownstreamKey, column),
            (None, None) => (Field::Key, table.required_column("key")?),
        };
        let verdict = match self.matching {
            Some(_) => table.column("verdict")?,
            None => Some(table.required_column("verdict")?),
        };
        Ok((field, column, verdict.map(|verdict| Verdicts::find(table, verdict)).transpose()?))
    }
}

impl Verdicts {
    fn find(table: &Table, verdict: usize) -> Result<Self, Error> {
        let column = |name| table.column(name);
        Ok(Self {
            verdict,
            key: column("key")?,
            version: column("version")?,
            exported_at: column("exported_at")?,
            evidence: column("evidence")?,
            outcome: [column("outcome_status")?, column("outcome_content_type")?, column("outcome_body")?],
        })
    }
}

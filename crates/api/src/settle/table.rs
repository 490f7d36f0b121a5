//! Reads CSV as spreadsheets and providers save it: with any usual separator, below a title.

use csv::StringRecord;
use encoding_rs::{Encoding, UTF_8};

use super::{Error, FILE_BYTES_MAX, Mistakes, Question, Wording, cell, fail};

const ROWS_MAX: usize = 1_000_000;
const CELLS_MAX: usize = 20_000_000;
/// The headings must be among the first rows.
const TITLE_ROWS_MAX: usize = 50;
/// Names in a list within a message.
const LISTED_MAX: usize = 30;
/// The most rows in a footer.
const FOOTER_ROWS_MAX: usize = 50;

/// How to find the row of headings.
#[derive(Clone, Copy)]
pub(super) enum Headings<'a> {
    /// It has this column.
    With(&'a str),
    /// It starts in this line.
    Line(usize),
    /// It has the most words, and the most rows fit below it.
    Likeliest,
}

pub(super) struct Row {
    /// Where it starts, from 1.
    pub line: usize,
    pub cells: StringRecord,
    /// Whether a quote is never closed, so that the row has swallowed the lines after it.
    has_open_quote: bool,
}

impl Row {
    pub(super) fn raw(&self, column: usize) -> &str {
        self.cells.get(column).unwrap_or_default()
    }

    /// The value in a column, or nothing if the file lacks the column.
    pub(super) fn value(&self, column: Option<usize>) -> &str {
        column.map_or("", |column| cell::value(self.raw(column)))
    }

    /// The number of cells, without empty ones at the end.
    fn width(&self) -> usize {
        self.cells.len() - self.cells.iter().rev().take_while(|cell| cell.trim().is_empty()).count()
    }
}

pub(super) struct Table {
    /// The rows above the headings.
    pub title: Vec<Row>,
    pub headings: Row,
    /// Without empty rows and repeated headings.
    pub rows: Vec<Row>,
    /// The footer, such as a row of totals, once it is separated.
    pub totals: Vec<Row>,
    /// Whether the last row has no line break, as in a file that was cut off.
    pub ends_abruptly: bool,
    wording: Wording,
}

impl Table {
    pub(super) fn read(
        bytes: &[u8],
        encoding: Option<&str>,
        headings: Headings<'_>,
        wording: Wording,
    ) -> Result<Self, Mistakes> {
        check_format(bytes).map_err(|error| error.about(Question::File))?;
        let text = decode(bytes, encoding, wording).map_err(|error| error.about(Question::Encoding))?;
        let (separator, line) = find_headings(&text, headings, wording)?;
        let (mut title, mut data, mut cells) = (Vec::new(), Vec::new(), 0);
        for row in rows(&text, separator) {
            cells += row.cells.len();
            if cells > CELLS_MAX || data.len() > ROWS_MAX {
                let text = format!("the file has more than {ROWS_MAX} rows or {CELLS_MAX} cells; export fewer");
                return Err(Error(text).about(Question::File));
            }
            if row.line <= line { title.push(row) } else { data.push(row) }
        }
        let headings = title.pop().expect("the headings were found in the same text");
        data.retain(|row| !row.cells.iter().map(cell::value).eq(headings.cells.iter().map(cell::value)));
        Ok(Self { title, headings, rows: data, totals: Vec::new(), ends_abruptly: !text.ends_with('\n'), wording })
    }

    /// Takes out the totals and notes that follow the provider's `count` of rows.
    pub(super) fn separate_totals(&mut self, matched: usize, count: Option<usize>) {
        let (width, last_line) = (self.headings.width(), self.rows.last().map(|row| row.line));
        let counted = self.rows.iter().take(count.unwrap_or_default());
        let shortest = counted.map(|row| row.cells.len()).fold(width, usize::min);
        let is_note = |row: &Row| {
            let (name, filled) = (row.value(Some(matched)), row.cells.iter().filter(|cell| !cell.trim().is_empty()));
            let is_sparse = 2 * filled.count() <= width && (name.is_empty() || name.contains(' '));
            (row.cells.len() < shortest || is_sparse) && !row.has_open_quote
        };
        let is_footer = |rest: &[Row]| rest.len() <= FOOTER_ROWS_MAX && rest.iter().all(is_note);
        if let Some(count) = count.filter(|count| self.rows.get(*count..).is_some_and(is_footer)) {
            self.totals.extend(self.rows.drain(count..));
        }
        self.ends_abruptly &= self.rows.last().map(|row| row.line) == last_line;
    }

    /// A cell with its heading, as in `status=paid`.
    pub(super) fn pair(&self, row: &Row, column: usize) -> String {
        [&self.headings, row].map(|row| cell::shortened(row.value(Some(column)))).join("=")
    }

    /// The column with this heading, whatever its case and punctuation.
    pub(super) fn column(&self, name: &str) -> Result<Option<usize>, Error> {
        let word = cell::word(name);
        let alike = self.headings.cells.iter().enumerate().filter(|(_, heading)| cell::word(heading) == word);
        let alike: Vec<_> = alike.collect();
        let exact: Vec<_> = alike.iter().filter(|(_, heading)| heading.trim() == name).collect();
        match (&alike[..], &exact[..]) {
            ([], _) => Ok(None),
            ([(column, _)], _) | (_, [(column, _)]) => Ok(Some(*column)),
            _ => fail(format!(
                "line {}: several columns are named {}; rename one",
                self.headings.line,
                cell::quoted(name)
            )),
        }
    }

    pub(super) fn required_column(&self, name: &str) -> Result<usize, Error> {
        self.column(name)?.ok_or_else(|| no_column(name, &self.headings, self.wording))
    }

    pub(super) fn heading(&self, column: usize) -> String {
        cell::quoted(self.headings.value(Some(column)))
    }

    /// Whether the file ends within a row that has fewer cells than the headings and than every other row.
    fn is_cut_short(&self, row: &Row) -> bool {
        let Some((last, others)) = self.rows.split_last() else { return false };
        let is_shortest = || others.iter().all(|other| row.cells.len() < other.cells.len());
        self.ends_abruptly && last.line == row.line && row.cells.len() < self.headings.width() && is_shortest()
    }

    /// Why a row's cells can't be trusted to be under their headings. A row may omit empty cells at its end.
    /// `may_be_cut` says that losing its last cells could not change a verdict.
    pub(super) fn defect(&self, row: &Row, may_be_cut: bool) -> Option<String> {
        let (found, wanted) = (row.cells.len(), self.headings.width());
        if row.has_open_quote {
            Some("a quote is never closed; correct the row".to_owned())
        } else if row.width() > wanted {
            Some(format!("the row has {found} cells under {wanted} headings; correct it"))
        } else if !may_be_cut && self.is_cut_short(row) {
            Some(format!(
                "the file ends after {found} of {wanted} cells, so it may be cut off; check the row, and add a line \
                 break. If it is a footer, give the number of rows above it ({})",
                self.wording.name(Question::Rows)
            ))
        } else {
            None
        }
    }
}

fn check_format(bytes: &[u8]) -> Result<(), Error> {
    if bytes.len() > FILE_BYTES_MAX {
        return fail(format!("the file is larger than {} MiB; export fewer columns", FILE_BYTES_MAX >> 20));
    }
    if let [b'P', b'K', 3, 4, ..] | [0xd0, 0xcf, 0x11, 0xe0, ..] | [0x1f, 0x8b, ..] | [b'%', b'P', b'D', b'F', ..] =
        bytes
    {
        return fail("the file is a workbook, an archive or a PDF; save or export it as CSV");
    }
    Ok(())
}

/// A byte-order mark overrides `label`.
fn decode(bytes: &[u8], label: Option<&str>, wording: Wording) -> Result<String, Error> {
    let flag = wording.pick("--encoding ", "");
    let advice = format!("name the file's encoding, as in {flag}windows-1252, gbk or shift_jis");
    let Some(encoding) = label.map_or(Some(UTF_8), |label| Encoding::for_label(label.as_bytes())) else {
        return fail(format!("{} is not an encoding; {advice}", cell::quoted(label.unwrap_or_default())));
    };
    let (text, encoding, is_malformed) = encoding.decode(bytes);
    let line_of = |wanted: char| text.chars().take_while(|c| *c != wanted).filter(|c| *c == '\n').count() + 1;
    if is_malformed {
        return fail(format!("line {} is not valid {}; {advice}", line_of('\u{fffd}'), encoding.name()));
    }
    if text.contains('\0') {
        return fail(format!(
            "line {}: the file has NUL bytes; if it is UTF-16, {} utf-16le, and otherwise export it again",
            line_of('\0'),
            wording.pick("add --encoding", "choose")
        ));
    }
    Ok(text.trim_end_matches('\u{1a}').replace('\u{feff}', "").replace("\r\n", "\n").replace('\r', "\n"))
}

/// The rows that are not empty.
fn rows(text: &str, separator: u8) -> impl Iterator<Item = Row> {
    let bytes = text.as_bytes();
    let mut reader =
        csv::ReaderBuilder::new().delimiter(separator).has_headers(false).flexible(true).from_reader(bytes);
    let (mut start, mut next_line, mut cells) = (0, 1, StringRecord::new());
    let all = std::iter::from_fn(move || {
        if !reader.read_record(&mut cells).expect("UTF-8 in memory is readable, and rows may differ in length") {
            return None;
        }
        let end = usize::try_from(reader.position().byte()).expect("an offset in memory");
        let span = &text[std::mem::replace(&mut start, end)..end];
        let line = next_line + span.bytes().take_while(|byte| *byte == b'\n').count();
        next_line += span.matches('\n').count();
        let is_quoted_to_the_end = span.trim_matches('\n').contains('\n') || !span.ends_with('\n');
        let has_open_quote = is_quoted_to_the_end && span.matches('"').count() % 2 == 1;
        Some(Row { line, cells: cells.clone(), has_open_quote })
    });
    all.filter(|row| row.width() > 0)
}

/// The separator, and the line of the headings.
fn find_headings(text: &str, headings: Headings<'_>, wording: Wording) -> Result<(u8, usize), Mistakes> {
    // `max_by_key` takes the last of equals.
    let starts = b"|\t;,".map(|separator| (separator, Vec::from_iter(rows(text, separator).take(2 * TITLE_ROWS_MAX))));
    let first_rows = || {
        starts.iter().flat_map(|(separator, rows)| {
            rows.iter().take(TITLE_ROWS_MAX).enumerate().map(move |(at, row)| (*separator, row, &rows[at + 1..]))
        })
    };
    let widest = |(_, row, _): &(u8, &Row, &[Row])| (row.width(), std::cmp::Reverse(row.line));
    let having = |name: &str| {
        let word = cell::word(name);
        first_rows().filter(|(_, row, _)| row.cells.iter().any(|it| cell::word(it) == word)).max_by_key(widest)
    };
    let Some((_, any, _)) = first_rows().max_by_key(widest) else {
        return Err(Error("the file is empty; export it again".to_owned()).about(Question::File));
    };
    let (separator, row, _) = match headings {
        Headings::With(name) => having(name).ok_or_else(|| no_column(name, any, wording).about(Question::Match))?,
        Headings::Line(line) => first_rows().filter(|it| it.1.line == line).max_by_key(widest).ok_or_else(|| {
            let text =
                format!("line {line} is not among the file's first {TITLE_ROWS_MAX} rows, so it has no headings");
            Error(text).about(Question::File)
        })?,
        Headings::Likeliest => first_rows()
            .max_by_key(|(_, row, below)| (likeness(row, below), std::cmp::Reverse(row.line), row.width()))
            .expect("the file has a row"),
    };
    Ok((separator, row.line))
}

/// How much a row looks like the headings of the rows below it. A title has fewer words, or rows that don't fit.
fn likeness(row: &Row, below: &[Row]) -> usize {
    let is_word = |text: &&str| text.starts_with(|c: char| !c.is_ascii_digit()) && text.contains(char::is_alphabetic);
    let words = row.cells.iter().map(cell::value).filter(is_word).count();
    let fits = |other: &&Row| other.width() <= row.width() && 2 * other.cells.len() > row.width();
    // A row may omit its last cells, but one with all of them says more.
    let weight = |other: &Row| if other.cells.len() >= row.width() { 4 } else { 3 };
    words * (4 + below.iter().filter(fits).map(weight).sum::<usize>())
}

fn no_column(name: &str, headings: &Row, wording: Wording) -> Error {
    let advice = match name {
        "verdict" => wording.pick(
            "Add that column, or for a provider's export say which column to match (--match)",
            "Add that column, or for a provider's export choose the column that names the requests",
        ),
        _ => "Name one of those, or add a row of headings",
    };
    let (name, found) = (cell::quoted(name), listed(headings.cells.iter()));
    Error(format!("the file has no column {name}; line {} has {found}. {advice}", headings.line))
}

/// Cells in a message.
fn listed<'a>(cells: impl Iterator<Item = &'a str>) -> String {
    cells.take(LISTED_MAX).map(cell::quoted).collect::<Vec<_>>().join(", ")
}

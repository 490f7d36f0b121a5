//! Finds the records whose name is somewhere in a row, however a provider has wrapped, respelled or cut it (S13).

use std::collections::{BTreeMap, HashSet};

use aho_corasick::AhoCorasick;

use super::{Error, Held, Source, cell, matching::DISTINCTIVE_BYTES, source::Field, table::Row};

/// How many letters and digits from the start or the end of a name show that a row may have a shortened form of it.
const END_CHARS: usize = 12;
/// How much of the end of a downstream key or its UUID stands for all of it. Both are random, and this bounds the memory.
const DOWNSTREAM_TAIL_CHARS: usize = 16;

fn head(word: &str, chars: usize) -> String {
    word.chars().take(chars).collect()
}

fn tail(word: &str, chars: usize) -> String {
    word.chars().skip(word.chars().count().saturating_sub(chars)).collect()
}

/// The letters and digits of a record's downstream key, in both forms.
fn downstream_words(record: &Held) -> [String; 2] {
    [cell::word(&record.downstream_key), cell::word(&record.downstream_uuid())]
}

/// The letters and digits of each other name by which a row may mean this record.
fn words(source: &Source, record: &Held) -> Vec<String> {
    let mut words = Vec::new();
    if source.field != Field::DownstreamKey {
        words.extend(source.names(record).iter().map(|name| cell::word(name)).filter(|word| !word.is_empty()));
    }
    // Where the provider goes by another name, a short key is in the file only by chance.
    let request = record.request.as_ref().filter(|_| !is_item_by_id(source, record));
    let keys = [&record.id].into_iter().chain(request).map(|id| cell::word(id.key.as_str()));
    words.extend(keys.filter(|word| word.len() >= DISTINCTIVE_BYTES));
    words
}

/// The row of another item says nothing about such a one. It may have their call's key, and among thousands of ids most
/// are a part of some other id, time or number.
fn is_item_by_id(source: &Source, record: &Held) -> bool {
    record.is_item() && source.names_by_id(record)
}

/// For each record, a line that may name it. `with_record` are the lines that match a record which is not held.
pub(super) fn find(
    source: &Source,
    records: &[Held],
    with_record: &HashSet<usize>,
) -> Result<Vec<Option<usize>>, Error> {
    let names: HashSet<_> = records.iter().flat_map(|record| source.names(record)).collect();
    let rows = || source.table.title.iter().chain(&source.table.rows).chain(&source.table.totals);
    // A reference that is exactly a held name means that name, and the matcher has judged it.
    let is_judged = |row: &Row| source.readings(row).iter().any(|reading| names.contains(reading));
    let text = |row: &Row| {
        let skipped = is_judged(row).then_some(source.column);
        let cells = row.cells.iter().enumerate().filter(|(column, _)| Some(*column) != skipped);
        // Banks split a long reference over several cells.
        (row.line, cells.map(|(_, text)| cell::word(text)).collect())
    };
    let whole = |record: &Held| {
        let tails = downstream_words(record).map(|word| tail(&word, DOWNSTREAM_TAIL_CHARS));
        let names = if is_item_by_id(source, record) { Vec::new() } else { words(source, record) };
        names.into_iter().chain(tails).collect()
    };
    let ends = |record: &Held| {
        let all = words(source, record).into_iter().chain(downstream_words(record));
        all.flat_map(|word| [head(&word, END_CHARS), tail(&word, END_CHARS)]).collect()
    };
    // The keys of one operation often start or end alike, so a row that has its own record says nothing by that.
    let unmatched = rows().filter(|row| !is_judged(row) && !with_record.contains(&row.line));
    let (whole, ends) = (search(records, whole, rows().map(text))?, search(records, ends, unmatched.map(text))?);
    Ok(whole.into_iter().zip(ends).map(|(whole, end)| whole.or(end)).collect())
}

/// For each record, the first of these lines whose text has one of its patterns.
fn search(
    records: &[Held],
    patterns: impl Fn(&Held) -> Vec<String>,
    texts: impl Iterator<Item = (usize, String)>,
) -> Result<Vec<Option<usize>>, Error> {
    let mut owners = BTreeMap::<_, Vec<usize>>::new();
    for (at, record) in records.iter().enumerate() {
        patterns(record).into_iter().for_each(|pattern| owners.entry(pattern).or_default().push(at));
    }
    let searcher = AhoCorasick::new(owners.keys()).map_err(|_| Error::too_many_records())?;
    let (mut owners, mut lines) = (Vec::from_iter(owners.into_values()), vec![None; records.len()]);
    for (line, text) in texts {
        for found in searcher.find_overlapping_iter(&text) {
            for at in std::mem::take(&mut owners[found.pattern().as_usize()]) {
                lines[at].get_or_insert(line);
            }
        }
    }
    Ok(lines)
}

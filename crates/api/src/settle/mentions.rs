//! Finds the records whose name is somewhere in a row, however a provider has wrapped or respelled it (S13).

use std::collections::{BTreeMap, HashSet};

use aho_corasick::AhoCorasick;

use super::{Error, Held, Source, cell, matching::DISTINCTIVE_BYTES, source::Field};

/// How much of the end of a downstream key or its UUID is searched for. Both are random, and this bounds the memory.
const DOWNSTREAM_TAIL_BYTES: usize = 16;

/// The letters and digits of each name by which a row may mean this record.
fn patterns(source: &Source, record: &Held) -> Vec<String> {
    let tail = |name: &str| {
        let word = cell::word(name);
        word[word.floor_char_boundary(word.len().saturating_sub(DOWNSTREAM_TAIL_BYTES))..].to_owned()
    };
    let mut patterns = vec![tail(&record.downstream_key), tail(&record.downstream_uuid())];
    if source.field != Field::DownstreamKey {
        patterns.extend(source.names(record).iter().map(|name| cell::word(name)).filter(|word| !word.is_empty()));
    }
    // Where the provider goes by another name, a short key is in the file only by chance.
    let keys = [&record.id].into_iter().chain(&record.request).map(|id| cell::word(id.key.as_str()));
    patterns.extend(keys.filter(|word| word.len() >= DISTINCTIVE_BYTES));
    patterns
}

/// For each record, the first line that has the letters and digits of one of its names.
pub(super) fn find(source: &Source, records: &[Held]) -> Result<Vec<Option<usize>>, Error> {
    let mut owners = BTreeMap::<_, Vec<usize>>::new();
    for (at, record) in records.iter().enumerate() {
        patterns(source, record).into_iter().for_each(|pattern| owners.entry(pattern).or_default().push(at));
    }
    let searcher = AhoCorasick::new(owners.keys()).map_err(|_| Error::too_many_records())?;
    let mut owners = Vec::from_iter(owners.into_values());
    let names: HashSet<_> = records.iter().flat_map(|record| source.names(record)).collect();
    let (table, mut lines) = (&source.table, vec![None; records.len()]);
    for row in table.title.iter().chain(&table.rows).chain(&table.totals) {
        // A reference that is exactly a held name means that name, and the matcher has judged it.
        let is_judged = source.readings(row).iter().any(|reading| names.contains(reading));
        let cells = row.cells.iter().enumerate().filter(|(column, _)| !is_judged || *column != source.column);
        // Banks split a long reference over several cells.
        let text: String = cells.map(|(_, text)| cell::word(text)).collect();
        for found in searcher.find_overlapping_iter(&text) {
            for at in std::mem::take(&mut owners[found.pattern().as_usize()]) {
                lines[at].get_or_insert(row.line);
            }
        }
    }
    Ok(lines)
}

//! Reads the items of a step: the finished ones for its next attempt, and their counts for a progress bar.
//!
//! An attempt runs each item before it reads the next, so it can't ask about many at once. Without a list, resuming a
//! mailing would take one round trip for each mail that has gone. So every item has a search term of its step.

use std::collections::BTreeMap;

use semel_core::{
    id::{KeyedHash, Position},
    limits,
    refusal::Refusal,
};
use semel_records::{
    data::{Head, RecordRef, Stored},
    rules::State,
};

use super::search::Entries;
use crate::{
    auth::Caller,
    service::{
        answer::Finished,
        command::terms::items_term,
        replica::{Replica, Target, log::Log},
        view::steps::step_id,
    },
};

/// The index entries that one answer covers.
const PAGE_ENTRIES: usize = 4096;

/// The finished items of a step whose entries follow this place in the index.
pub(crate) async fn finished(
    replica: &Replica<impl Log>,
    step: &Target,
    head: &Head,
    after: KeyedHash,
) -> Result<Finished, Refusal> {
    let Target { names, id, .. } = step;
    let origin = head.terms.items().map(|items| items.origin);
    // A step of an earlier call with the same key had the same term.
    let is_finished = |(_, item): &(RecordRef, std::sync::Arc<Head>)| {
        matches!(item.stored, Stored::Completed(..)) && item.terms.item().is_some_and(|it| Some(it.origin) == origin)
    };
    let pages = PAGE_ENTRIES / limits::PAGE_STEP_RECORDS;
    let mut entries = Entries::after(&id.tenant, items_term(names, &id.operation, &id.key), after, pages);
    let (prefix, mut keys) = (names.downstream_key(id), Vec::new());
    while let Some(items) = entries.next_page(replica).await {
        for (record, item) in items.into_iter().filter(is_finished) {
            keys.extend(names.opened_id(&record, &item.id)?.key.as_str().strip_prefix(&*prefix).map(str::to_owned));
        }
    }
    Ok(Finished { keys, cursor: entries.place() })
}

/// The items of a step that have had a verdict, among the first page of its entries, and whether it has more entries.
pub(crate) async fn settled(replica: &Replica<impl Log>, step: &Target, origin: Position) -> (Vec<RecordRef>, bool) {
    let Target { names, id, .. } = step;
    let (term, pages) = (items_term(names, &id.operation, &id.key), PAGE_ENTRIES / limits::PAGE_STEP_RECORDS);
    let (mut entries, mut found) = (Entries::after(&id.tenant, term, KeyedHash([0; 16]), pages), Vec::new());
    while let Some(items) = entries.next_page(replica).await {
        let state = replica.records.read();
        let has_verdict = |(record, item): &(RecordRef, std::sync::Arc<Head>)| {
            item.terms.item().is_some_and(|it| it.origin == origin)
                && (0..item.rows).filter_map(|slot| state.row(record, slot)).any(|row| row.verdict.is_some())
        };
        found.extend(items.into_iter().filter(has_verdict).map(|(record, _)| record));
    }
    (found, entries.place().is_some())
}

/// How many items are done and declined, by the name of each step of a call that the caller may see.
pub(crate) fn counts(replica: &Replica<impl Log>, caller: &Caller, call: &Target) -> BTreeMap<String, (u32, u32)> {
    let steps: Vec<_> = {
        let state = replica.records.read();
        let head = state.load(&call.record);
        let steps = head.iter().flat_map(|head| head.terms.all_steps());
        steps.filter_map(|step| Some((step, *state.load(&step.within(&call.record.tenant))?.terms.items()?))).collect()
    };
    let mut counts = BTreeMap::new();
    for (step, items) in steps {
        if let Some(id) = step_id(replica, caller, call, step) {
            let (done, declined): &mut (u32, u32) = counts.entry(id.operation.as_str().to_owned()).or_default();
            (*done, *declined) = (done.saturating_add(items.done), declined.saturating_add(items.declined));
        }
    }
    counts
}

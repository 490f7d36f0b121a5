//! Serves `describe`, the one view of a request that the console, the command line and notifications show.
//!
//! This file reads the records, and applies the caller's permissions. The others are pure: `entry` has each record's
//! state and `names` its name, `view` sums them up, `advice` says what a person can do, and `timeline` words the histories.

pub mod advice;
pub mod entry;
mod names;
pub mod timeline;
pub mod view;

use std::{cmp::Reverse, collections::BTreeSet};

use semel_core::{
    id::{RecordId, Time},
    limits,
    refusal::{Code, Refusal},
};
use semel_records::{
    data::{Name, RecordRef},
    rules::State,
};
use tokio::task::yield_now;

use self::{
    entry::{Entry, Kind},
    timeline::FreedStep,
    view::{Outer, View},
};
use super::{
    answer::{HistoryEvent, Record},
    held::{items::Fate, known::Known},
    identity::links,
    read::{self, items, search},
    replica::{Passed, Replica, Target, log::Log},
    request::{GetRequest, RecordName},
    view::steps::{add_steps, freed_steps, judged_head, related, released_steps},
};
use crate::auth::{Caller, Method, People, people};

/// The most records that one call describes.
pub const DESCRIBED_MAX: usize = 100;
/// With this many entries, no further inner call shows its steps. Finished ones stop at half of it.
const ENTRIES_MAX: usize = 512;
/// The most held items that a step shows, and the most failing ones.
const ITEMS_MAX: usize = 3;
/// The most steps whose settled items are looked for.
const ITEM_STEPS_MAX: usize = 8;
/// The most settled items of one step that are read to find the latest.
const SETTLED_READ_MAX: usize = 256;
/// The most steps whose results and histories are read.
pub const DETAILED_MAX: usize = 32;

/// How much a view contains, as far as the caller's permissions go.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Detail {
    /// What a row of a list needs.
    Brief,
    /// Also the steps of finished inner calls, and the timeline.
    Timeline,
    /// Also the arguments and the results.
    Contents,
}

/// Asks for the views of records.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DescribeRequest {
    /// Which records.
    pub records: Vec<RecordName>,
    /// How much of each.
    pub detail: Detail,
}

/// The views of the records that exist, in the order of the request.
#[derive(Clone, Debug, PartialEq)]
pub struct DescribeAnswer {
    /// The views.
    pub views: Vec<View>,
    /// How much they contain.
    pub detail: Detail,
}

pub(crate) async fn describe(
    replica: &Replica<impl Log>,
    caller: &Caller,
    DescribeRequest { records, detail }: DescribeRequest,
) -> Result<DescribeAnswer, Refusal> {
    caller.permit(Method::Describe)?;
    let (mut views, mut passed) = (Vec::new(), Passed::default());
    // The arguments also give the steps of a loop their names.
    let with_outcome = detail > Detail::Brief && caller.permit(Method::GetOutcome).is_ok();
    for record in records {
        let Some(record) = found(read::get(replica, caller, GetRequest { record, with_outcome }, &mut passed).await)?
        else {
            continue;
        };
        let Some(subject) = replica.target(record.id.clone())? else { continue };
        views.push(Reader { replica, caller, subject, detail, now: replica.log.now() }.view(record).await?);
        yield_now().await;
    }
    Ok(DescribeAnswer { views, detail })
}

/// A record may be freed between two reads.
fn found(answer: Result<Record, Refusal>) -> Result<Option<Record>, Refusal> {
    match answer {
        Err(refusal) if refusal.code == Code::NotFound => Ok(None),
        answer => answer.map(Some),
    }
}

/// Reads one view. It takes the state's lock for one record at a time.
struct Reader<'a, L> {
    replica: &'a Replica<L>,
    caller: &'a Caller,
    subject: Target,
    detail: Detail,
    now: Time,
}

impl<L: Log> Reader<'_, L> {
    async fn view(&self, record: Record) -> Result<View, Refusal> {
        let outer = self.outer(&record)?;
        let mut entries = self.entries(record).await?;
        let (listed, may_lack_items) = (entries.len(), self.add_settled_items(&mut entries).await?);
        names::name_all(&mut entries);
        self.add_details(&mut entries[..listed]).await?;
        let mut view = View { may_lack_items, ..View::with_settled_items(entries, listed, outer, self.caller) };
        for advice in &mut view.advice {
            advice.text = self.people_in(&advice.text).named_in(&advice.text);
        }
        view.freed_steps = self.freed_steps(&view.entries)?;
        let events = view.entries.iter().chain(&view.settled_items).flat_map(|entry| &entry.history);
        let events = events.chain(view.freed_steps.iter().flat_map(|step| &step.history));
        let actors: BTreeSet<_> = events.filter_map(|event| event.actor.as_ref()).collect();
        view.actor_names = actors.into_iter().map(|one| (one.clone(), self.people_in(one).name(one))).collect();
        Ok(view)
    }

    /// The steps of open calls that have no entry, because a verdict has freed them.
    fn freed_steps(&self, entries: &[Entry]) -> Result<Vec<FreedStep>, Refusal> {
        if self.detail == Detail::Brief || self.caller.permit(Method::History).is_err() {
            return Ok(Vec::new());
        }
        let calls = entries.iter().filter(|call| call.record.recovery.is_durable && call.ending.is_none());
        let steps = calls.flat_map(|call| {
            freed_steps(self.replica, self.caller, &self.target(&call.record.id)).into_iter().map(move |id| (call, id))
        });
        let freed = |(call, id): (&Entry, RecordId)| {
            let step = id.operation.as_str();
            let name = if call.depth == 0 { step.to_owned() } else { format!("step {step} of {}", call.title) };
            Ok(FreedStep { name, history: self.history(&self.target(&id))? })
        };
        steps
            .filter(|(_, id)| entries.iter().all(|entry| entry.record.id != *id))
            .take(DETAILED_MAX)
            .map(freed)
            .collect()
    }

    /// The people whose tokens a text mentions, as far as the caller may know their notes.
    fn people_in(&self, text: &str) -> People {
        let note = |id| {
            let token = self.replica.records.read().token(&id)?;
            let note = people::note(self.caller, &token, &*self.replica.tenants.cipher(token.tenant.as_ref()).ok()?)?;
            Some((id, note))
        };
        People::of(people::mentions(text).filter_map(|(_, id)| note(id)).collect())
    }

    fn target(&self, id: &RecordId) -> Target {
        Target::under(self.subject.names.clone(), id.clone())
    }

    /// A record without its steps, if it exists and the caller may see it.
    fn record(&self, record: &RecordRef) -> Result<Option<Record>, Refusal> {
        related(self.replica, self.caller, &self.subject, &Known::default(), record)
    }

    /// The record and everything inside it, depth first.
    async fn entries(&self, record: Record) -> Result<Vec<Entry>, Refusal> {
        let (mut entries, mut seen) = (Vec::new(), BTreeSet::from([record.id.clone()]));
        let mut left = vec![Entry::subject(self.with_lost_labels(record), self.now)];
        while let Some(mut entry) = left.pop() {
            let (target, count) = (self.target(&entry.record.id), entries.len() + left.len());
            let has_room = match entry.ending {
                None => count < ENTRIES_MAX,
                Some(_) => count < ENTRIES_MAX / 2 && self.detail > Detail::Brief,
            };
            if entry.kind == Kind::InnerCall && has_room && seen.insert(target.id.clone()) {
                yield_now().await;
                add_steps(self.replica, self.caller, &target, &mut entry.record)?;
            }
            let mut parts = self.held_items(&mut entry, &target, count < ENTRIES_MAX).await?;
            parts.extend(self.failing_items(&mut entry, &target, count < ENTRIES_MAX)?);
            let released = match entry.record.recovery.is_durable && entry.ending.is_none() && has_room {
                true => released_steps(self.replica, self.caller, &target, &entry.record)?,
                false => Vec::new(),
            };
            for step in entry.record.recovery.steps.iter().chain(&released) {
                let inner = step.call.as_ref().map(|id| self.record(&self.target(id).record)).transpose()?;
                parts.push(entry.step(step, inner.flatten(), self.now));
            }
            left.extend(parts.into_iter().rev());
            entries.push(entry);
        }
        Ok(entries)
    }

    /// Counts the held items of a step, and returns the first few if there is room for them.
    async fn held_items(&self, step: &mut Entry, target: &Target, has_room: bool) -> Result<Vec<Entry>, Refusal> {
        if step.record.recovery.items.is_none_or(|items| items.open == 0) {
            return Ok(Vec::new());
        }
        let Replica { attention, records, .. } = self.replica;
        // During a long recount some held items are missing, and are shown as open ones.
        let _ = attention.catch_up(records, self.replica.applied_time()).await;
        let (count, first) = attention.held_items(&target.record, if has_room { ITEMS_MAX } else { 0 });
        step.set_held_items(count);
        let items = first.iter().filter_map(|item| self.record(item).transpose());
        items.map(|item| Ok(step.item(item?, self.now))).collect()
    }

    /// The same for the items that have failed without an effect.
    fn failing_items(&self, step: &mut Entry, target: &Target, has_room: bool) -> Result<Vec<Entry>, Refusal> {
        if step.record.recovery.items.is_none() || step.ending.is_some() {
            return Ok(Vec::new());
        }
        let (count, first) = self.replica.attention.notable_items(&target.record, Fate::Released, ITEMS_MAX);
        let mut items = Vec::new();
        for item in &first {
            items.extend(self.record(item)?.map(|item| step.item(self.with_lost_labels(item), self.now)));
        }
        items.retain(Entry::is_released);
        step.failing_items = count - (first.len() - items.len());
        Ok(if has_room { items } else { Vec::new() })
    }

    /// Gives an item that was released its labels back, if this node has noted them. Otherwise it goes by its id's hash.
    fn with_lost_labels(&self, mut item: Record) -> Record {
        let lost = || {
            let target = self.target(&item.id);
            let step = judged_head(self.replica, &target)?.terms.item()?.step.within(&target.record.tenant);
            let sealed = self.replica.attention.item_labels(&step, &target.record)?;
            target.names.opened_labels(&target.record, Some(&sealed)).ok()
        };
        if let Some(labels) = item.labels.is_empty().then(lost).flatten() {
            item.labels = labels;
        }
        item
    }

    /// Appends the latest items that have had a verdict, with their histories. Returns whether there may be more.
    async fn add_settled_items(&self, entries: &mut Vec<Entry>) -> Result<bool, Refusal> {
        if self.detail == Detail::Brief || self.caller.permit(Method::History).is_err() {
            return Ok(false);
        }
        let (mut settled, mut has_more) = (Vec::new(), false);
        let steps = entries.iter().filter_map(|step| Some((step, step.record.recovery.items?.origin)));
        for (place, (step, origin)) in steps.enumerate() {
            if place >= ITEM_STEPS_MAX {
                has_more = true;
                break;
            }
            let target = self.target(&step.record.id);
            let (mut places, is_cut) = items::settled(self.replica, &target, origin).await;
            if is_cut {
                let (_, seen) = self.replica.attention.notable_items(&target.record, Fate::Settled, SETTLED_READ_MAX);
                places.splice(..0, seen);
            }
            has_more |= is_cut;
            for item in BTreeSet::from_iter(places.into_iter().take(SETTLED_READ_MAX)) {
                let is_new = |item: &Record| entries.iter().all(|entry| entry.record.id != item.id);
                settled.extend(
                    self.record(&item)?.filter(is_new).map(|item| step.item(self.with_lost_labels(item), self.now)),
                );
            }
        }
        settled.sort_by_key(|item| Reverse(item.record.version));
        has_more |= settled.len() > DETAILED_MAX;
        for mut item in settled.into_iter().take(DETAILED_MAX) {
            item.history = self.history(&self.target(&item.record.id))?;
            entries.push(item);
        }
        Ok(has_more)
    }

    /// The request that a step or an item belongs to, or the call that has made a call.
    fn outer(&self, record: &Record) -> Result<Option<Outer>, Refusal> {
        let linked = || {
            let term = links::term(&self.subject.names, &self.subject.record);
            let outer = search::first_request(self.replica, &self.subject.record.tenant, term)?;
            Some(outer.within(&self.subject.record.tenant))
        };
        let place = |id: &Option<RecordId>| id.as_ref().map(|id| self.target(id).record);
        let is_linked = record.recovery.has_steps && self.detail > Detail::Brief;
        let outer = place(&record.recovery.step_of).or_else(|| is_linked.then(linked)?);
        let outer = outer.or_else(|| place(&record.recovery.outer_call));
        let outer = outer.filter(|outer| Name::of(outer) != Name::of(&self.subject.record));
        let outer = outer.map(|outer| self.record(&outer)).transpose()?.flatten();
        Ok(outer.map(|outer| Outer { title: names::title(&outer), id: outer.id }))
    }

    /// Reads the histories and the results that the detail asks for, and that the caller may see.
    async fn add_details(&self, entries: &mut [Entry]) -> Result<(), Refusal> {
        let may = |method| self.caller.permit(method).is_ok();
        let mut chosen: Vec<_> = entries.iter_mut().collect();
        chosen.sort_by_key(|entry| (entry.depth > 0, entry.ending.is_some()));
        for entry in chosen.into_iter().take(1 + DETAILED_MAX) {
            let target = self.target(&entry.record.id);
            if may(Method::History) && (self.detail > Detail::Brief || entry.may_have_answer() || entry.lacks_error()) {
                entry.set_history(self.history(&target)?);
            }
            if may(Method::GetOutcome) && self.detail == Detail::Contents && entry.depth > 0 && entry.ending.is_some() {
                let whole = found(read::record(self.replica, self.caller, &target, true).await)?;
                entry.record.outcome = whole.and_then(|whole| whole.outcome);
            }
        }
        if self.detail < Detail::Contents {
            let subject = &mut entries[0].record;
            (subject.outcome, subject.recovery.kept_request) = (None, None);
            subject.recovery.waiting.iter_mut().for_each(|waiting| waiting.data = None);
        }
        Ok(())
    }

    /// A whole history, which is shorter than a page. Its texts have people under their names.
    fn history(&self, target: &Target) -> Result<Vec<HistoryEvent>, Refusal> {
        let (events, _) = read::events(self.replica, target);
        let named = |event: HistoryEvent| HistoryEvent {
            detail: event.detail.map(|text| self.people_in(&text).named_in(&text)),
            ..event
        };
        events.iter().take(limits::PAGE_SIZE_MAX as usize).map(|event| read::shown(target, event).map(named)).collect()
    }
}

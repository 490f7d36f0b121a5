//! Lists requests for people: each once, and the newest first. A request stands for its steps and their items.
//!
//! The store has no index by time, so every page walks the records, and keeps the newest ones that come after the page
//! before. Only those are decrypted. A walk covers at most [`SORTED_MAX`] records, so a larger tenant is listed in
//! parts, each of which is sorted by itself. A request only ever moves towards the front, so no change shows it twice.

use std::{collections::BTreeMap, sync::Arc};

use semel_core::{
    id::{KeyedHash, Position, RecordId, Tenant, Time},
    limits,
    refusal::Refusal,
};
use semel_records::{
    data::{Head, Name, RecordRef, SinceList, Standing, StateWord},
    rules::{State, key::read},
};

use super::list::{self, Question};
use crate::{
    admission::work,
    auth::Caller,
    service::{
        identity::users,
        replica::{
            Replica,
            cursor::{Cursor, Place, invalid},
            log::Log,
            names::Names,
        },
        request::ListRequest,
    },
};

/// The most records that are sorted together. Steps and items count.
pub const SORTED_MAX: usize = 250_000;
/// The records that are walked at once. Commands are applied in between.
const STEP_RECORDS: usize = 4 * limits::PAGE_STEP_RECORDS;
/// What binds the places of a cursor to this list.
const FILTER: &[u8] = b"newest";

/// A page of requests.
#[derive(Clone, Debug, Default)]
pub struct NewestAnswer {
    /// The requests, newest first. A step stands alone if its request is gone or hidden from the caller.
    pub requests: Vec<RecordId>,
    /// Where the next page begins, if there may be one.
    pub cursor: Option<String>,
    /// Whether there are more than [`SORTED_MAX`] records, so that other pages may have newer requests.
    pub is_in_parts: bool,
}

/// When a record reached its state or had its result, its fence, and the record.
type Rank = (Time, Position, RecordRef);

#[derive(Clone)]
struct Row {
    rank: Rank,
    head: Arc<Head>,
    state: StateWord,
}

impl Row {
    fn of(state: &impl State, record: RecordRef, head: Arc<Head>) -> Option<Self> {
        let now = state.globals().time;
        let head = read::as_of(state, &record.tenant, head, now);
        let standing = Standing::of(Some(&head), now, state.globals());
        // The end of a replay window doesn't make a request new.
        let at = if let Standing::Completed { done, .. } = standing { done.completed.at } else { standing.since()? };
        let (rank, word) = ((at, standing.present()?.1.granted.position, record), standing.word());
        Some(Self { rank, head, state: word })
    }
}

/// Where a page begins.
#[derive(Default)]
struct Bookmark {
    /// Its part has the records after `start`, up to `end`. The first page of a part finds that end.
    start: Option<Place>,
    end: Option<Place>,
    /// The last request that was shown of the part.
    last: Option<Rank>,
}

impl Bookmark {
    fn parse(text: &str, tenant: &Tenant, names: &Names) -> Result<Self, Refusal> {
        let [start, end, last, fence] = text.split('.').collect::<Vec<_>>()[..] else { return Err(invalid()) };
        let place = |text: &str| (!text.is_empty()).then(|| Ok(Cursor::parse(text, names, FILTER)?.place)).transpose();
        let last: Result<_, Refusal> = place(last);
        let last = match last? {
            Some(Place::Since { at, operation, record, .. }) => {
                let fence = Position(fence.parse().map_err(|_| invalid())?);
                Some((at, fence, RecordRef { tenant: tenant.clone(), operation, record }))
            }
            Some(_) => return Err(invalid()),
            None => None,
        };
        Ok(Self { start: place(start)?, end: place(end)?, last })
    }

    fn encode(self, names: &Names) -> String {
        let fence = self.last.as_ref().map_or(0, |(_, fence, _)| fence.0);
        let last =
            self.last.map(|(at, _, it)| Place::Since { list: 0, at, operation: it.operation, record: it.record });
        let text = |place: Option<Place>| place.map(|place| Cursor { place, filter: FILTER }.encode(names));
        format!("{}.{fence}", [self.start, self.end, last].map(|place| text(place).unwrap_or_default()).join("."))
    }
}

/// Orders places as a walk through these lists meets them.
fn walk_order(place: &Place, lists: &[SinceList]) -> Option<(Option<usize>, Time, KeyedHash, KeyedHash)> {
    match *place {
        Place::Since { list, at, operation, record } => {
            Some((lists.iter().position(|one| one.tag() == list), at, operation, record))
        }
        Place::Head { operation, record } => Some((None, Time::default(), operation, record)),
        Place::Event(_) => None,
    }
}

/// Keeps the newest requests that pass the filters.
struct Picker<'a> {
    caller: &'a Caller,
    filters: &'a ListRequest,
    names: &'a Names,
    operation: Option<KeyedHash>,
    before: Option<Time>,
    after: Option<Rank>,
    /// Whether the caller may see an operation.
    allowed: BTreeMap<KeyedHash, bool>,
    /// One more than a page, which tells that there is another.
    picked: BTreeMap<Rank, RecordId>,
}

impl Picker<'_> {
    fn may_see(&mut self, Row { rank: (.., record), head, .. }: &Row) -> Result<bool, Refusal> {
        if let Some(is_allowed) = self.allowed.get(&record.operation) {
            return Ok(*is_allowed);
        }
        let is_allowed = self.caller.allows(&self.names.opened_id(record, &head.id)?.operation);
        Ok(*self.allowed.entry(record.operation).or_insert(is_allowed))
    }

    /// `request` is the one that the record is a step or an item of.
    fn offer(&mut self, own: &Row, request: Option<&Row>) -> Result<(), Refusal> {
        if self.operation.is_some_and(|wanted| wanted != own.rank.2.operation) || !self.may_see(own)? {
            return Ok(());
        }
        // An open step makes its request an open one, but a finished step doesn't make it a finished one.
        let wants_open = matches!(self.filters.state, Some(StateWord::Indeterminate | StateWord::InProgress));
        let row = match request {
            Some(request) if self.may_see(request)? => {
                // The walk meets that request too, perhaps in another part.
                if self.operation.is_none() && self.filters.state.is_none_or(|it| !wants_open || it == request.state) {
                    return Ok(());
                }
                request
            }
            _ => own,
        };
        let (judged, is_full) =
            (if wants_open { own } else { row }, self.picked.len() > self.filters.page_size as usize);
        let is_wanted = self.filters.state.is_none_or(|state| state == judged.state)
            && self.before.is_none_or(|before| judged.rank.0 < before)
            && self.after.as_ref().is_none_or(|after| row.rank < *after)
            && !(is_full && self.picked.first_key_value().is_some_and(|(oldest, _)| row.rank < *oldest))
            && !self.picked.contains_key(&row.rank);
        if !is_wanted {
            return Ok(());
        }
        let id = self.names.opened_id(&row.rank.2, &row.head.id)?;
        if self.filters.principal.as_ref().is_none_or(|user| users::is_form_of(id.principal.as_str(), user.as_str())) {
            self.picked.insert(row.rank.clone(), id);
            if is_full {
                self.picked.pop_first();
            }
        }
        Ok(())
    }
}

pub(crate) async fn newest(
    replica: &Replica<impl Log>,
    caller: &Caller,
    filters: ListRequest,
) -> Result<NewestAnswer, Refusal> {
    let tenant = list::admit(replica, caller, &filters).await?;
    let Some(names) = replica.names_of(&tenant)? else { return Ok(NewestAnswer::default()) };
    list::sweep_what_is_due(replica).await?;
    let bookmark = filters.cursor.as_deref().map(|text| Bookmark::parse(text, &tenant, &names)).transpose()?;
    let Bookmark { start, mut end, last } = bookmark.unwrap_or_default();
    let question = Question::new(replica, caller, &filters, &names);
    let (operation, before) = (question.operation, question.before);
    let (allowed, picked) = Default::default();
    let mut picker =
        Picker { caller, filters: &filters, names: &names, operation, before, after: last, allowed, picked };
    let lists = list::lists(filters.state, replica.records.read().globals());
    let limit = end.as_ref().map(|end| walk_order(end, &lists));
    let is_in_part = |place: &Place| limit.is_none_or(|limit| walk_order(place, &lists) <= limit);
    let (mut requests, mut reached, mut walked) = (BTreeMap::<Name, Option<Row>>::new(), start.clone(), 0);
    loop {
        let _turn = work::exclusive().await;
        let mut rows = Vec::new();
        let state = replica.records.read();
        let (examined, next) = list::examine(&state, &tenant, &question, reached, STEP_RECORDS)?;
        for (record, head, _) in examined.into_iter().filter(|(.., place)| is_in_part(place)) {
            let Some(own) = head.or_else(|| state.load(&record)).and_then(|head| Row::of(&*state, record, head)) else {
                continue;
            };
            let request = read::request_of(&*state, &tenant, &own.head.terms, state.globals().time).and_then(|name| {
                let load = || Row::of(&*state, name.within(&tenant), state.load(&name.within(&tenant))?);
                requests.entry(name).or_insert_with(load).clone()
            });
            rows.push((own, request));
        }
        drop(state);
        rows.iter().try_for_each(|(own, request)| picker.offer(own, request.as_ref()))?;
        // The cache only has to spare the items of one mailing their reads.
        if requests.len() > STEP_RECORDS {
            requests.clear();
        }
        (reached, walked) = (next.filter(|place| is_in_part(place)), walked + STEP_RECORDS);
        if end.is_none() && walked >= SORTED_MAX {
            end = reached.take();
        }
        if reached.is_none() {
            break;
        }
    }
    let (mut picked, is_in_parts) = (picker.picked, start.is_some() || end.is_some());
    let next = if picked.len() > filters.page_size as usize {
        picked.pop_first();
        Some(Bookmark { start, end, last: picked.first_key_value().map(|(rank, _)| rank.clone()) })
    } else {
        end.map(|end| Bookmark { start: Some(end), ..Bookmark::default() })
    };
    let cursor = next.map(|next| next.encode(&names));
    Ok(NewestAnswer { requests: picked.into_values().rev().collect(), cursor, is_in_parts })
}

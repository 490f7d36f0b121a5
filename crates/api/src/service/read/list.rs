//! Lists records with cursor pagination. A page examines a bounded number of records and may be short, so only a
//! missing cursor marks the end.

use std::sync::Arc;

use semel_core::{
    id::{KeyedHash, Principal, RecordId, Tenant, Time, join, join_absent},
    limits,
    refusal::Refusal,
    services::selects,
};
use semel_records::{
    data::{Globals, Head, RecordRef, SinceList, StateWord},
    rules::{State, index::queue::QUEUE},
};
use semel_storage::store::overlay::{Overlay, ScanChunk};

use crate::{
    admission::work,
    auth::{Caller, Method},
    service::{
        answer::{ListAnswer, Record},
        held::{attention::Attention, known::Known, triage},
        identity::users,
        replica::{
            Replica,
            cursor::{Cursor, Place, invalid},
            log::Log,
            names::Names,
        },
        request::ListRequest,
        view::{
            self, Loaded,
            steps::{add_outer_call, add_request},
        },
    },
};

/// Stands for the records that need a person in a cursor. No list of the since index has this tag.
const HELD_LIST: u8 = 0;

/// What a list asks for, ready to be judged record by record.
pub(super) struct Question<'a> {
    caller: &'a Caller,
    request: &'a ListRequest,
    pub operation: Option<KeyedHash>,
    pub before: Option<Time>,
    attention: &'a Attention,
    skips_held: bool,
}

/// How a page is read.
#[derive(Clone, Copy)]
pub(super) struct Reach {
    pub examined_max: usize,
    /// Whether it leaves out the held requests, with all their records.
    pub skips_held: bool,
}

/// The records that one step examines, in order, each with the place behind it.
type Examined<T> = Vec<(RecordRef, Option<T>, Place)>;

/// The same with the heads that the walk has read anyway, and where it goes on, if it does.
type Walked = (Examined<Arc<Head>>, Option<Place>);

pub(crate) async fn list(
    replica: &Replica<impl Log>,
    caller: &Caller,
    request: ListRequest,
) -> Result<ListAnswer, Refusal> {
    let tenant = admit(replica, caller, &request).await?;
    let attention = &replica.attention;
    let held_requests =
        || (request.needs_person && caller.allows_every_operation()).then(|| attention.count(&tenant) as u64);
    let Some(names) = replica.names_of(&tenant)? else {
        if request.cursor.is_some() {
            return Err(invalid());
        }
        let (is_in_quarantine, gap_start) = quarantine(&*replica.records.read());
        return Ok(ListAnswer {
            records: Vec::new(),
            cursor: None,
            index: replica.position(),
            is_in_quarantine,
            gap_start,
            held_requests: held_requests(),
        });
    };
    sweep_what_is_due(replica).await?;
    if request.needs_person {
        attention.catch_up(&replica.records, replica.applied_time()).await?;
    }
    let held_requests = held_requests();
    let reach = Reach { examined_max: limits::PAGE_EXAMINED_MAX, skips_held: false };
    Ok(ListAnswer { held_requests, ..page(replica, caller, &request, &tenant, &names, reach).await? })
}

/// Checks the caller's permissions and passes a read barrier. Returns the tenant to list.
pub(super) async fn admit(
    replica: &Replica<impl Log>,
    caller: &Caller,
    request: &ListRequest,
) -> Result<Tenant, Refusal> {
    caller.permit(Method::List)?;
    let tenant = caller.tenant(request.tenant.as_ref())?;
    if let Some(operation) = request.operation.as_ref().filter(|operation| !caller.allows(operation)) {
        caller.authorize(Method::List, request.tenant.as_ref(), operation)?;
    }
    replica.log.barrier().await?;
    replica.judge(caller, Some(&tenant))?;
    Ok(tenant)
}

/// Whether the cluster is in quarantine, and the start of its gap.
fn quarantine(state: &impl State) -> (bool, Option<Time>) {
    let is_on = state.globals().quarantine.is_some();
    (is_on, state.gap_start().filter(|_| is_on))
}

/// Has everything written down that was due when this was asked: the since index then holds states as read.
pub(super) async fn sweep_what_is_due(replica: &Replica<impl Log>) -> Result<(), Refusal> {
    let asked = replica.log.now();
    while replica.records.due_by(asked).is_some() {
        // Each tick writes down a bounded number, oldest first; a time just above the applied one makes a new entry.
        let next = asked.max(replica.applied_time().plus_ms(1));
        replica.log.tick_to(next).await?;
    }
    // States that change by themselves without a deadline entry (replay windows before feature level 4) are read at applied time.
    if replica.applied_time() < asked { replica.log.tick_to(asked).await } else { Ok(()) }
}

pub(super) async fn page(
    replica: &Replica<impl Log>,
    caller: &Caller,
    request: &ListRequest,
    tenant: &Tenant,
    names: &Names,
    Reach { examined_max, skips_held }: Reach,
) -> Result<ListAnswer, Refusal> {
    let filter = question_bytes(request);
    let cursor = request.cursor.as_ref().map(|text| Cursor::parse(text, names, &filter)).transpose()?;
    let (index, (is_in_quarantine, gap_start)) = {
        let state = replica.records.read();
        (state.globals().position, quarantine(&*state))
    };
    let question = Question { skips_held, ..Question::new(replica, caller, request, names) };
    let known = Known::default();
    let mut last = cursor.map(|cursor| cursor.place);
    let (mut records, mut left) = (Vec::new(), examined_max);
    while left > 0 {
        let _turn = work::exclusive().await;
        let max = left.min(limits::PAGE_STEP_RECORDS);
        let (globals, examined, reached) = step(replica, tenant, &question, &known, last.clone(), max)?;
        // Also where it has met only what was removed.
        left -= max;
        for (record, head, place) in examined {
            if records.len() >= request.page_size as usize {
                let cursor = last.map(|place| Cursor { place, filter: &filter }.encode(names));
                return Ok(ListAnswer { records, cursor, index, is_in_quarantine, gap_start, held_requests: None });
            }
            last = Some(place);
            let (Some(head), of) = (head, (names, &record)) else { continue };
            let shown = view::record(&globals, of, &head, globals.time, globals.position, false, None)?;
            let Some(mut shown) = shown.filter(|shown| question.fits(shown)) else { continue };
            if let Some(request) = head.request {
                add_request(replica, caller, of, request, &mut shown)?;
            }
            add_outer_call(replica, caller, of, head.terms(), &mut shown)?;
            records.push(shown);
        }
        last = reached;
        if last.is_none() {
            break;
        }
    }
    let cursor = last.map(|place| Cursor { place, filter: &filter }.encode(names));
    Ok(ListAnswer { records, cursor, index, is_in_quarantine, gap_start, held_requests: None })
}

/// The next records behind a place as they are now, and where it goes on, if it does. What is sealed is opened without the
/// state: whoever applies commands waits for it.
fn step(
    replica: &Replica<impl Log>,
    tenant: &Tenant,
    question: &Question<'_>,
    known: &Known,
    after: Option<Place>,
    max: usize,
) -> Result<(Globals, Examined<Loaded>, Option<Place>), Refusal> {
    let state = replica.records.read();
    let (examined, reached) = examine(&state, tenant, question, after, max)?;
    let load = |(record, head, place): (RecordRef, Option<Arc<Head>>, Place)| {
        let head = if question.passes_over(&state, &record) { None } else { head.or_else(|| state.load(&record)) };
        let loaded = head.map(|head| Loaded::beside(&*state, known, &record, head, state.globals().time));
        (record, loaded, place)
    };
    Ok((state.globals().clone(), examined.into_iter().map(load).collect(), reached))
}

impl<'a> Question<'a> {
    pub(super) fn new(
        replica: &'a Replica<impl Log>,
        caller: &'a Caller,
        request: &'a ListRequest,
        names: &Names,
    ) -> Self {
        Self {
            caller,
            request,
            operation: request.operation.as_ref().map(|operation| names.operation(operation)),
            before: request.older_than_ms.map(|ms| Time(replica.applied_time().0.saturating_sub(u64::from(ms)))),
            attention: &replica.attention,
            skips_held: false,
        }
    }

    /// Whether a record belongs to a held request that is left out. If the caller may not see what holds a request, the
    /// rest of it must still be listed.
    fn passes_over(&self, state: &Overlay, record: &RecordRef) -> bool {
        let is_in_held = || {
            let request = triage::request_of(state, record, state.globals().time);
            self.attention.is_held(&triage::outermost(state, &request).unwrap_or(request))
        };
        self.skips_held && self.caller.allows_every_operation() && (self.attention.is_held(record) || is_in_held())
    }

    fn fits(&self, record: &Record) -> bool {
        let RecordId { principal, operation, .. } = &record.id;
        let is_user = |id: &Principal| users::is_form_of(principal.as_str(), id.as_str());
        self.request.state.is_none_or(|state| state == record.state)
            && self.request.principal.as_ref().is_none_or(is_user)
            && self.request.operation.as_ref().is_none_or(|wanted| wanted == operation)
            && self.before.is_none_or(|before| record.since < before)
            && selects(&self.request.services, record.recovery.service.as_deref())
            && (!self.request.needs_person || record.recovery.triage.needs_person())
            && !(self.skips_held && record.recovery.triage.needs_person())
            && self.caller.allows(operation)
    }
}

/// The next records to examine behind a place, and where it goes on, if it does.
pub(super) fn examine(
    state: &Overlay,
    tenant: &Tenant,
    question: &Question<'_>,
    after: Option<Place>,
    max: usize,
) -> Result<Walked, Refusal> {
    if question.request.needs_person {
        return examine_held(question.attention, tenant, after, max);
    }
    let lists = lists(question.request.state, state.globals());
    if lists.is_empty() {
        let after = match after {
            Some(Place::Head { operation, record }) => Some(RecordRef { tenant: tenant.clone(), operation, record }),
            Some(_) => return Err(invalid()),
            None => None,
        };
        let heads = state.scan_heads(tenant, question.operation, after.as_ref(), max);
        let place = |record: &RecordRef| Place::Head { operation: record.operation, record: record.record };
        // The queue of durable functions and the search index come after all records.
        let is_record = |record: &RecordRef| record.operation < QUEUE;
        let examined = heads.found.into_iter().filter(|(record, _)| is_record(record)).map(|(record, head)| {
            let place = place(&record);
            (record, Some(head), place)
        });
        return Ok((examined.collect(), heads.reached.filter(is_record).as_ref().map(place)));
    }
    let (first, mut from) = match after {
        Some(Place::Since { list, at, operation, record }) => {
            let first = lists.iter().position(|known| known.tag() == list).ok_or_else(invalid)?;
            (first, Some((at, RecordRef { tenant: tenant.clone(), operation, record })))
        }
        Some(_) => return Err(invalid()),
        None => (0, None),
    };
    // R61: what waits for an outcome is listed under the end of its wait. It is neither old nor a resolver's to settle.
    let skips_waits = question.before.is_some() || !question.request.services.is_empty();
    let is_wanted = |(at, _): &(Time, RecordRef)| !skips_waits || *at <= state.globals().time;
    let mut examined = Vec::new();
    for list in &lists[first..] {
        let ScanChunk { mut found, reached } = state.since(tenant, *list, from.take().as_ref(), max - examined.len());
        found.retain(|(entry, _)| is_wanted(entry));
        let reached = reached.filter(is_wanted);
        let place = |(at, record): &(Time, RecordRef)| Place::Since {
            list: list.tag(),
            at: *at,
            operation: record.operation,
            record: record.record,
        };
        examined.extend(found.iter().map(|(entry, _)| (entry.1.clone(), None, place(entry))));
        if let Some(reached) = reached {
            return Ok((examined, Some(place(&reached))));
        }
    }
    Ok((examined, None))
}

/// The same among the records that need a person.
fn examine_held(attention: &Attention, tenant: &Tenant, after: Option<Place>, max: usize) -> Result<Walked, Refusal> {
    let after = match after {
        Some(Place::Since { list: HELD_LIST, at, operation, record }) => {
            Some((at, RecordRef { tenant: tenant.clone(), operation, record }))
        }
        Some(_) => return Err(invalid()),
        None => None,
    };
    let place = |(at, record): (Time, RecordRef)| {
        let place = Place::Since { list: HELD_LIST, at, operation: record.operation, record: record.record };
        (record, None, place)
    };
    let examined: Examined<_> = attention.page(tenant, after.as_ref(), max).into_iter().map(place).collect();
    let reached = examined.get(max - 1).map(|(.., place)| place.clone());
    Ok((examined, reached))
}

/// The lists of the since index that hold every record of a state; none where only the heads do.
pub(crate) fn lists(state: Option<StateWord>, globals: &Globals) -> Vec<SinceList> {
    match state {
        // In a quarantine, records in progress may read as indeterminate.
        Some(StateWord::Indeterminate) if globals.quarantine.is_some() => {
            vec![SinceList::Indeterminate, SinceList::InProgress]
        }
        Some(StateWord::Indeterminate) => vec![SinceList::Indeterminate],
        Some(StateWord::InProgress) => vec![SinceList::InProgress],
        _ => Vec::new(),
    }
}

/// What a cursor is bound to: everything that is asked for but the page's size.
fn question_bytes(request: &ListRequest) -> Vec<u8> {
    let mut bytes = Vec::new();
    let texts = [
        request.state.map(|state| state.as_str()),
        request.operation.as_ref().map(|operation| operation.as_str()),
        request.principal.as_ref().map(|principal| principal.as_str()),
    ];
    for text in texts {
        match text {
            Some(text) => join(&mut bytes, text.as_bytes()),
            None => join_absent(&mut bytes),
        }
    }
    request.services.iter().for_each(|service| join(&mut bytes, service.as_bytes()));
    bytes
}

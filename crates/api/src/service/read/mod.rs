//! Serves the read-only calls `get` and `history`.
//!
//! The other files serve the reads of many records.

pub(super) mod items;
pub(super) mod list;
pub(super) mod lookup;
pub mod newest;
pub(super) mod open_keys;
pub mod queue;
pub mod search;
pub(super) mod watch;

use semel_core::{id::Position, planted, refusal::Refusal};
use semel_records::rules::{
    State,
    key::{
        read,
        timeline::{self, HistoryEvent as StoredEvent},
    },
};
use semel_storage::encryption::Field;

use super::{
    answer::{HistoryAnswer, HistoryEvent, Record},
    held::{known::Known, triage},
    identity::{links::authorize_record, resolution::reserved_for},
    replica::{
        Passed, Replica, Target,
        cursor::{Cursor, Place},
        log::Log,
        not_found,
    },
    request::{GetRequest, HistoryRequest},
    view::{self, steps::add_steps},
};
use crate::auth::{Caller, Method};

/// Waits until a record can be read linearizably: the named one, or the one that its name is reserved for.
async fn settled(
    replica: &Replica<impl Log>,
    caller: &Caller,
    named: Target,
    passed: &mut Passed,
) -> Result<Target, Refusal> {
    replica.settle(&named.record, passed).await?;
    let Some(holder) = reserved_for(replica, caller, &named)? else { return Ok(named) };
    replica.settle(&holder.record, passed).await?;
    Ok(holder)
}

/// Reads a record from the linearizable state.
pub(crate) async fn get(
    replica: &Replica<impl Log>,
    caller: &Caller,
    request: GetRequest,
    passed: &mut Passed,
) -> Result<Record, Refusal> {
    let GetRequest { record, with_outcome } = request;
    let id = authorize_record(replica, caller, Method::Get, record).await?;
    if with_outcome {
        caller.permit(Method::GetOutcome)?;
    }
    let Some(target) = replica.known_target(id).await? else { return Err(not_found(replica.position())) };
    let target = settled(replica, caller, target, passed).await?;
    // Time alone can make a request need a person or allow a verdict, and the record is read at the applied time.
    let changes_at = triage::next_change(&*replica.records.read(), &target.record);
    if let Some(at) = changes_at
        && at <= replica.settle(&target.record, passed).await?
        && !planted!(FollowerJudgesLease)
    {
        Box::pin(replica.log.tick_to(at)).await?;
    }
    replica.judge(caller, Some(&target.record.tenant))?;
    self::record(replica, caller, &target, with_outcome).await
}

/// A record at applied time, with its steps.
pub(crate) async fn record(
    replica: &Replica<impl Log>,
    caller: &Caller,
    target: &Target,
    with_outcome: bool,
) -> Result<Record, Refusal> {
    let _turn = if with_outcome { replica.turn_to_read(&target.record).await } else { None };
    let (globals, head, body) = {
        let state = replica.records.read();
        let Some(head) = state.load(&target.record) else { return Err(not_found(state.globals().position)) };
        let body = if with_outcome && head.has_body() { state.body(&target.record) } else { None };
        (state.globals().clone(), view::Loaded::asked(&*state, &Known::default(), &target.record, head), body)
    };
    // What is sealed is opened without the state: whoever applies commands would wait for it.
    let (index, now) = (globals.position, globals.time);
    let now = if planted!(FollowerJudgesLease) { now.max(replica.log.now()) } else { now };
    let (names, of, body) = (&target.names, &target.record, body.as_ref());
    let record = view::record(&globals, (names, of), &head, now, index, with_outcome, body)?;
    let mut record = record.ok_or_else(|| not_found(index))?;
    add_steps(replica, caller, target, &mut record)?;
    Ok(record)
}

pub(crate) async fn history(
    replica: &Replica<impl Log>,
    caller: &Caller,
    request: HistoryRequest,
) -> Result<HistoryAnswer, Refusal> {
    let id = authorize_record(replica, caller, Method::History, request.record).await?;
    let Some(target) = replica.known_target(id).await? else {
        return Ok(HistoryAnswer { events: Vec::new(), cursor: None, index: replica.position() });
    };
    let target = settled(replica, caller, target, &mut Passed::default()).await?;
    replica.judge(caller, Some(&target.record.tenant))?;
    let filter = target.record.record.0.to_vec();
    let skip = match &request.cursor {
        Some(text) => match Cursor::parse(text, &target.names, &filter)?.place {
            Place::Event(skip) => usize::try_from(skip).unwrap_or(usize::MAX),
            _ => return Err(super::replica::cursor::invalid()),
        },
        None => 0,
    };
    let (events, index) = events(replica, &target);
    let page = request.page_size as usize;
    let more = events.len() > skip.saturating_add(page);
    let shown = events.iter().skip(skip).take(page).map(|event| shown(&target, event)).collect::<Result<_, _>>()?;
    let next = Cursor { place: Place::Event((skip + page) as u64), filter: &filter };
    Ok(HistoryAnswer { events: shown, cursor: more.then(|| next.encode(&target.names)), index })
}

/// A record's history at the applied position.
pub(crate) fn events(replica: &Replica<impl Log>, target: &Target) -> (Vec<StoredEvent>, Position) {
    let state = replica.records.read();
    let (index, now) = (state.globals().position, state.globals().time);
    let head = read::head(&*state, &target.record, now);
    let rows =
        Vec::from_iter(head.iter().flat_map(|head| 0..head.rows).filter_map(|slot| state.row(&target.record, slot)));
    (timeline::history(head.as_deref(), &rows, now, state.globals()), index)
}

pub(crate) fn shown(of: &Target, event: &StoredEvent) -> Result<HistoryEvent, Refusal> {
    let timeline::HistoryEvent { at, index, kind, actor, fence, detail, count, verdict } = event;
    let actor = actor.as_ref().map(|actor| of.names.opened_text(Field::Actor, &of.record, actor)).transpose()?;
    let mut words = Vec::new();
    if let Some(verdict) = verdict {
        words.push(verdict.as_str().to_owned());
    }
    if let Some(detail) = detail {
        let field = if *kind == "suspended" || *kind == "forgotten" { Field::Reason } else { Field::Evidence };
        words.push(of.names.opened_text(field, &of.record, detail)?);
    }
    if *count > 1 {
        words.push(format!("{count} times"));
    }
    let detail = (!words.is_empty()).then(|| words.join(": "));
    Ok(HistoryEvent { at: *at, index: Position(index.0), kind, actor, fence: *fence, detail })
}

//! Runs the items of a step, such as the mails of a newsletter (R75 to R78, R95 and R96).
//!
//! An item is a key that names its step. The step counts its items and doesn't list them, so no command costs
//! more as they grow in number. `change` keeps the counts, and `read` ends an item with its step.
//!
//! # Rules
//!
//! - R75 An item can be claimed or begun only while the attempts at its step and at its call are both running, and not
//!   after an operator has stopped the call. So a worker that has been replaced sends no further mail. If a restore may
//!   have lost steps of the call, each item that the store doesn't know may have run, like an unknown step (R35). R79
//!   says what becomes of those.
//! - R76 A finished item is kept exactly as long as its step's record, whatever its own windows are. So a mailing that
//!   takes weeks doesn't send its first mails again.
//! - R77 A step with items counts as an effect, and gets no result while an item is open, which that result would hide.
//!   An item's outcome counts as a new result of its call, so a long mailing with some failures doesn't become overdue
//!   (R58). Settling an item wakes the call.
//! - R78 If the provider is down, every item that begins may end up held for a person. So once `limit + 2` items in a
//!   row have begun without an outcome, each further one waits twice as long as the last, up to an hour. `limit` is how
//!   many items the step runs at once. Example: the mail server times out on every mail. With `limit=1`, three are tried
//!   without a delay, the fourth after 2 s, and the fifth 4 s later. For a staged item, which is claimed ahead and begun
//!   later, the limit is 1.
//! - R95 An item can end in the same ways as a step. One that asks for a person is held, even under `resend`. One that
//!   waits for its outcome is no failure for R78, because its provider has answered. One that is released, because it
//!   had no effect, counts toward R78 only the first time, and delays the next item by 30 s at most. So a few addresses
//!   that always fail don't stall the list. A person can give a released item an outcome while its step is open.
//! - R96 A step with items can ask for a person (R80). If an operator then continues its call, the step's later grants
//!   tell the SDK that this was accepted, until a new item begins. Example: an SDK finds two different items with one
//!   id, and asks for a person. Without this, the next attempt would find the same pair and ask again.

use std::sync::Arc;

use semel_core::{
    id::{Fence, Tenant, Time},
    planted,
    refusal::{Code, Refusal},
};

use super::steps;
use crate::{
    data::{
        Each, Feature, Grant, Head, Item, ItemClaim, Items, Kind, Moment, Name, OnFailure, ReasonTag, RecordRef,
        Request, Standing, StepOf, Stored, Tally, UnknownItems,
    },
    rules::{
        answers::stale,
        index::change::{amend, amend_items},
        key::read,
        restore::{
            lost_items,
            marks::Mark,
            quarantine::{self, Gap},
        },
        state::State,
    },
};

/// A step whose attempt may start items.
struct Running {
    fence: Fence,
    items: Items,
    call: StepOf,
    call_head: Arc<Head>,
}

fn running(state: &impl State, tenant: &Tenant, step: Name, now: Time) -> Result<Running, Refusal> {
    let head = read::head(state, &step.within(tenant), now).ok_or_else(stale)?;
    let Standing::InProgress { grant, lapsed: false, .. } = Standing::of(Some(&head), now, state.globals()) else {
        return Err(stale());
    };
    let (items, request) = head.terms.items().zip(head.terms.step_of).ok_or_else(stale)?;
    // The step belongs to the call's last attempt only if it was granted after that.
    let last = state.load(&request.within(tenant)).and_then(|call| call.grant().map(|grant| grant.fence()));
    let fence = last.filter(|fence| *fence < grant.fence()).ok_or_else(stale)?;
    let call = StepOf { request, fence, is_optional: false };
    let call_head = steps::running_request(state, &call, tenant, now)?;
    if call_head.terms.function.as_ref().is_some_and(|it| it.is_stopped) && !planted!(StoppedItemGranted) {
        let detail = "stopped: an operator has stopped this item's call; `semel continue` lets it go on";
        return Err(Refusal::new(Code::WrongState, detail));
    }
    Ok(Running { fence: grant.fence(), items: *items, call, call_head })
}

/// The step of an item's claim. None for any other claim.
fn of_claim(state: &impl State, request: &Request<'_>, now: Time) -> Result<Option<Running>, Refusal> {
    let Kind::Item(ItemClaim { step, fence, .. }) = request.kind else { return Ok(None) };
    let step = running(state, &request.claim.record.tenant, step, now)?;
    if step.fence == fence { Ok(Some(step)) } else { Err(stale()) }
}

/// R75: refuses the claim of an item that may not start, even if it would only get a result.
pub(crate) fn check_claim(
    state: &impl State,
    request: &Request<'_>,
    item: Standing<'_>,
    now: Time,
) -> Result<(), Refusal> {
    // A claim whose answer was lost gets its grant again. Otherwise nobody could release the item, and it would be held.
    let is_repeat = limit_of(request).is_some()
        && matches!(item, Standing::InProgress { grant, lapsed: false, .. } if grant.attempt_id == request.claim.attempt_id);
    if is_repeat { Ok(()) } else { of_claim(state, request, now).map(drop) }
}

fn limit_of(request: &Request<'_>) -> Option<u32> {
    request.kind.item()?.limit
}

/// R78: refuses to grant a further item during a pause. One that may have acted is not a further one.
pub(crate) fn check_start(
    state: &impl State,
    request: &Request<'_>,
    item: Standing<'_>,
    now: Time,
) -> Result<(), Refusal> {
    let is_further = || item.present().is_none_or(|(head, _)| head.tally() == Tally::None);
    let Some(limit) = limit_of(request).filter(|_| is_further()) else { return Ok(()) };
    of_claim(state, request, now)?.map_or(Ok(()), |step| check_pause(&step.items, limit, now))
}

fn check_pause(items: &Items, limit: u32, now: Time) -> Result<(), Refusal> {
    let detail = "the last items have ended without an outcome, so the next one waits; end the attempt";
    match items.pause_ms(limit, now) {
        0 => Ok(()),
        _ if planted!(ItemPauseIgnored) => Ok(()),
        pause_ms => Err(Refusal::new(Code::WrongState, detail).retry_after_ms(pause_ms)),
    }
}

/// R75 and R78: refuses to begin a staged item that may not start.
pub(crate) fn check_begin(
    state: &impl State,
    record: &RecordRef,
    head: &Head,
    grant: &Grant,
    now: Time,
) -> Result<(), Refusal> {
    let Some(item) = head.terms.item() else { return Ok(()) };
    let step = running(state, &record.tenant, item.step, now)?;
    if grant.fence() < step.fence {
        return Err(stale());
    }
    if grant.ever_begun() { Ok(()) } else { check_pause(&step.items, 1, now) }
}

/// R75: the period in which an attempt at this item may have been lost. `head` is the item's.
pub(crate) fn gap(state: &impl State, request: &Request<'_>, head: Option<&Head>, now: Time) -> Option<Gap> {
    let step = of_claim(state, request, now).ok()??;
    let runs = lost_items::decision(state, &step.call_head) == Some(UnknownItems::Run) || planted!(UnknownItemsRun);
    steps::gap(state, &step.call, &request.claim.record.tenant, head, now).filter(|_| !runs)
}

/// R79: refuses an item that may have been lost in this gap, unless an operator has said what becomes of such items.
pub(crate) fn check_decided(state: &mut impl State, request: &Request<'_>, gap: Gap, now: Time) -> Result<(), Refusal> {
    of_claim(state, request, now)?.map_or(Ok(()), |step| lost_items::ask(state, &step.call, request, gap, now))
}

/// R79: whether the claim is for an item that only a restore has left without an outcome, and that is to run.
pub(crate) fn runs_again(state: &impl State, request: &Request<'_>, item: &Head, now: Time) -> bool {
    let runs = |step: Running| lost_items::decision(state, &step.call_head) == Some(UnknownItems::Run);
    of_claim(state, request, now).is_ok_and(|step| step.is_some_and(runs))
        && quarantine::shown_reason(state, item, now) == Some(ReasonTag::Restored)
}

/// What the first attempt of this claim stores.
pub(crate) fn first_terms(state: &impl State, request: &Request<'_>, moment: Moment) -> Option<Each> {
    Some(match request.kind {
        Kind::Each(_) => Each::Step(Items { origin: moment.position, ..Items::default() }),
        Kind::Item(ItemClaim { step, limit, .. }) => {
            let record = &request.claim.record;
            let origin = state.load(&step.within(&record.tenant))?.terms.items()?.origin;
            let was_released = |old: Arc<Head>| {
                let is_own = old.released_step().and_then(|it| it.terms.item()).is_some_and(|it| it.origin == origin);
                is_own
                    && !Standing::of(Some(&old), moment.at, state.globals()).is_gone()
                    && !planted!(ReleasedItemStarves)
            };
            let is_first_try = limit.is_some() && !state.load(record).is_some_and(was_released);
            Each::Item(Item { step, origin, checked_at: moment.at, is_first_try })
        }
        _ => return None,
    })
}

/// Takes note of an item that is being granted or held. It counted as `old` until now.
pub(crate) fn note_claim(state: &mut impl State, request: &Request<'_>, old: Tally, head: &Head, moment: Moment) {
    if let Some((limit, item)) = limit_of(request).zip(head.terms.item()) {
        let is_new = item.is_first_try && head.tally() == Tally::Begun && !matches!(old, Tally::Begun | Tally::Lost);
        amend_items(state, &request.claim.record.tenant, item, moment.at, |items| {
            (items.limit, items.is_accepted) = (items.limit.max(limit), items.is_accepted && !is_new);
            // R78: after a restore, each item that is sent again is lost first, so `change` sees none begin.
            if (old, head.tally()) == (Tally::Lost, Tally::Begun) {
                items.note_start(moment.at);
            }
        });
    }
    // R65: an item that can't be sent again would hold a restored call.
    if request.options.on_failure == Some(OnFailure::Hold)
        && let Ok(Some(step)) = of_claim(state, request, moment.at)
    {
        Mark::HeldHalfway.set(state, &step.call.request.within(&request.claim.record.tenant), moment);
    }
}

/// A record that its owner has just suspended, if it is an item that R95 applies to.
fn suspended(state: &impl State, record: &RecordRef) -> Option<Item> {
    let head = state.load(record).filter(|head| matches!(head.stored, Stored::Indeterminate(..)))?;
    // Below level 10, an item's question or wait counts as any other failure.
    head.terms.item().copied().filter(|_| Feature::ItemsAsSteps.is_on(state.globals()))
}

/// R95: takes note that the owner of a record has just asked for a person.
pub(crate) fn note_question(state: &mut impl State, record: &RecordRef, now: Time) {
    if suspended(state, record).is_some() {
        amend(state, record, now, |head| head.terms.edit(|terms| terms.needs_person = true));
    }
}

/// R95: takes note that the owner of a record has just said that its outcome comes later.
pub(crate) fn note_wait(state: &mut impl State, record: &RecordRef, now: Time) {
    if let Some(item) = suspended(state, record) {
        amend_items(state, &record.tenant, &item, now, Items::end_row);
    }
}

/// R77: counts an item as declined, if a command has just given it a refusal.
pub(crate) fn note_refusal(state: &mut impl State, record: &RecordRef, now: Time) {
    let head = state.load(record).filter(|head| matches!(head.stored, Stored::Completed(..)));
    if let Some(item) = head.and_then(|head| head.terms.item().copied()).filter(|_| !planted!(DeclinedItemDone)) {
        amend_items(state, &record.tenant, &item, now, |items| {
            (items.done, items.declined) = (items.done.saturating_sub(1), items.declined.saturating_add(1));
        });
    }
}

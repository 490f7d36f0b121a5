//! Runs the items of a step (R75 to R78).
//!
//! An item is a staged key that names its step. The step counts its items and doesn't list them, so no command costs
//! more as they grow in number. `change` keeps the counts, and `read` ends an item with its step.
//!
//! # Rules
//!
//! From feature level 9:
//!
//! - R75 only the running attempt of a step and of its call claims or begins an item, and none does after a stop.
//!   If the call may lack steps, each unknown item counts as lost, as by R35
//! - R76 a finished item is kept exactly as long as its step's record
//! - R77 a step with items counts as an effect, and gets no result while an item is open. An item's outcome is a new
//!   result of its call, and settling one wakes that call
//! - R78 once three items in a row have begun without an outcome, each further one waits twice as long as the last

use semel_core::{
    id::{Fence, Tenant, Time},
    refusal::{Code, Refusal},
};

use super::steps;
use crate::{
    data::{
        Each, EachClaim, Grant, Head, Item, Items, Moment, Name, OnFailure, RecordRef, Request, Standing, StepOf,
        Stored,
    },
    rules::{
        answers::stale,
        index::change::amend_items,
        key::read,
        restore::{marks::Mark, quarantine::Gap},
        state::State,
    },
};

/// A step whose attempt may start items.
struct Running {
    fence: Fence,
    items: Items,
    call: StepOf,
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
    if steps::running_request(state, &call, tenant, now)?.terms.function.as_ref().is_some_and(|it| it.is_stopped) {
        let detail = "stopped: an operator has stopped this item's call; `semel continue` lets it go on";
        return Err(Refusal::new(Code::WrongState, detail));
    }
    Ok(Running { fence: grant.fence(), items: *items, call })
}

/// The step of an item's claim. None for any other claim.
fn of_claim(state: &impl State, request: &Request<'_>, now: Time) -> Result<Option<Running>, Refusal> {
    let Some(EachClaim::Item(step, fence)) = request.options.each else { return Ok(None) };
    let step = running(state, &request.claim.record.tenant, step, now)?;
    if step.fence == fence { Ok(Some(step)) } else { Err(stale()) }
}

/// R75: refuses the claim of an item that may not start, even if it would only get a result.
pub(crate) fn check_claim(state: &impl State, request: &Request<'_>, now: Time) -> Result<(), Refusal> {
    of_claim(state, request, now).map(drop)
}

/// R75 and R78: refuses to begin an item that may not start.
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
    let pause_ms = step.items.pause_ms(now);
    if pause_ms > 0 && !grant.ever_begun() {
        let detail = "the last items have ended without an outcome, so the next one waits; end the attempt";
        return Err(Refusal::new(Code::WrongState, detail).retry_after_ms(pause_ms));
    }
    Ok(())
}

/// R75: the period in which an attempt at this item may have been lost. `head` is the item's.
pub(crate) fn gap(state: &impl State, request: &Request<'_>, head: Option<&Head>, now: Time) -> Option<Gap> {
    steps::gap(state, &of_claim(state, request, now).ok()??.call, &request.claim.record.tenant, head, now)
}

/// What the first attempt of this claim stores.
pub(crate) fn first_terms(state: &impl State, request: &Request<'_>, moment: Moment) -> Option<Each> {
    Some(match request.options.each? {
        EachClaim::Step => Each::Step(Items { origin: moment.position, ..Items::default() }),
        EachClaim::Item(step, _) => {
            let origin = state.load(&step.within(&request.claim.record.tenant))?.terms.items()?.origin;
            Each::Item(Item { step, origin, checked_at: moment.at })
        }
    })
}

/// R65: takes note of an item that is being granted or held. One that can't be sent again would hold a restored call.
pub(crate) fn note_claim(state: &mut impl State, request: &Request<'_>, moment: Moment) {
    if request.options.on_failure == Some(OnFailure::Hold)
        && let Ok(Some(step)) = of_claim(state, request, moment.at)
    {
        Mark::HeldHalfway.set(state, &step.call.request.within(&request.claim.record.tenant), moment);
    }
}

/// R77: counts an item as declined, if a command has just given it a refusal.
pub(crate) fn note_refusal(state: &mut impl State, record: &RecordRef, now: Time) {
    let head = state.load(record).filter(|head| matches!(head.stored, Stored::Completed(..)));
    if let Some(item) = head.and_then(|head| head.terms.item().copied()) {
        amend_items(state, &record.tenant, &item, now, |items| {
            (items.done, items.declined) = (items.done.saturating_sub(1), items.declined.saturating_add(1));
        });
    }
}

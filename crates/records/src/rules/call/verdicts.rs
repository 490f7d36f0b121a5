//! What the verdict `no_effect` means for a call, a step and an item.

use semel_core::{
    id::Time,
    planted,
    refusal::{Code, Refusal},
};

use super::{links, optional, steps};
use crate::{
    data::{Head, Name, RecordRef, ResolverOptions, Standing, Terms},
    rules::{restore::other_names, state::State},
};

/// Refuses to free a record if that would repeat or lose the effect of a step.
pub(crate) fn check_no_effect(
    state: &impl State,
    record: &RecordRef,
    head: &Head,
    options: &ResolverOptions,
    now: Time,
) -> Result<(), Refusal> {
    // R31. With an empty list, a person may still vouch for the steps that a restore may have lost.
    if head.terms.steps.as_ref().is_some_and(|steps| !steps.started.is_empty() || options.is_automatic())
        && !planted!(StepsResolvedAway)
    {
        let detail = if head.terms.is_call() || head.terms.is_inferred {
            "a step of this request may have taken effect, so the key can't be freed; resolve its open steps, and then \
             let it finish or resolve it as completed"
        } else {
            "a step of this request may have taken effect, so the key can't be freed; resolve its open steps, do the \
             rest by hand and resolve it as completed, because no worker runs it"
        };
        return Err(Refusal::new(Code::WrongState, detail));
    }
    // R77. Freeing the step would end its items, which would then run again.
    if head.terms.items().is_some_and(|items| items.open > 0 || items.finished() > 0) {
        let detail = "an item of this step may have taken effect, so the step can't be freed; resolve its open items, and \
                      then let it finish or resolve it as completed";
        return Err(Refusal::new(Code::WrongState, detail));
    }
    if head.terms.needs_person && (head.terms.is_step() || head.terms.item().is_some()) && options.is_automatic() {
        // R80: it would run again and ask again.
        return Err(Refusal::new(Code::WrongState, "this step has asked for a person, so a resolver can't free it"));
    }
    // R61. Its caller may have acted on the wait's data.
    if head.terms.has_waited() {
        let detail = "this call has waited for an outcome, so the key can't be freed; give it a result or decline it";
        return Err(Refusal::new(Code::WrongState, detail));
    }
    // R55. A resolver asks a provider, which has never heard of a link.
    if links::has_inner_call(state, record, &head.terms, now)
        || (options.is_automatic() && links::of_step(state, record, &head.terms).is_some())
    {
        let detail =
            "this step stands for a call inside its request, which may take effect; settle or cancel that call";
        return Err(Refusal::new(Code::WrongState, detail));
    }
    if optional::is_superseded(state, record, &head.terms) {
        let detail = "a later step may have undone this optional step, so no worker would run it again; if it is still \
                      wanted, `semel continue` its call once that has its result, and repeat this verdict";
        return Err(Refusal::new(Code::WrongState, detail));
    }
    if steps::is_passed_over(state, record, &head.terms, now) {
        let detail = "this step's request has gone on without it, so nothing would run it again; perform it yourself \
                      if it is still wanted, and resolve it as completed";
        return Err(Refusal::new(Code::WrongState, detail));
    }
    Ok(())
}

/// R48: whether the verdict leaves a call's step to a worker, instead of freeing it.
pub(crate) fn stays_queued(state: &impl State, step: &RecordRef, terms: &Terms, now: Time) -> bool {
    steps::is_optional(state, step, terms, now) && !blocks_its_calls_verdict(state, step, terms, now)
}

/// Whether a step's call waits for the verdict that it never acted (R29 and R37). No worker would run a queued step of
/// it. Only the last step counts: if a later one turns out to have acted, the call must replay both in order (R45).
fn blocks_its_calls_verdict(state: &impl State, step: &RecordRef, terms: &Terms, now: Time) -> bool {
    let Some(call) = terms.step_of.map(|name| name.within(&step.tenant)) else { return false };
    state.load(&call).is_some_and(|head| {
        Standing::of(Some(&head), now, state.globals()).is_open()
            && head.terms.started().last().is_some_and(|last| last.name == Name::of(step))
            && (head.terms.is_barred || other_names::may_have_run_elsewhere(state, &call, &head, false, now))
            && !steps::has_finished_one(state, &step.tenant, &head.terms, now)
    })
}

//! The operator. It helps a call only if the store holds it for a true reason, so any other that is stuck stays unsettled.

use std::rc::Rc;

use semel_core::id::Time;
use semel_storage::backup::manifest::time_text;
use serde_json::{Value, json};

use super::{
    Case, Functions, SHORT_LIVED, encode,
    exposure::{Exposure, Span},
};
use crate::{
    fault::FaultKind,
    handlers::{Kind, Outcome, Step},
    history::Name,
    world::{
        host::ADMIN_PORT,
        interpose, operator,
        recovery::{Shop, id, number, pause, record_in},
    },
};

/// No run goes on for this long, ms.
const BEYOND_THE_RUN_MS: u64 = 600_000;

/// Stops a call soon after its start.
pub async fn stop(functions: Rc<Functions>, case: Rc<Case>) {
    pause(functions.shop.draw(50..600)).await;
    case.was_stopped.set(true);
    functions.shop.post("stop", decision(&functions.shop, &case)).await;
}

fn decision(shop: &Shop, case: &Case) -> Value {
    json!({"record": id(&case.call.borrow().name), "reason": "decided on call", "request_id": shop.attempt_id()})
}

/// Continues a call. If the store warns that this skips effects, the operator insists.
async fn let_go_on(shop: &Shop, case: &Case) {
    let mut decision = decision(shop, case);
    case.was_continued.set(true);
    let answer = shop.ask_validly("continue", decision.clone()).await.unwrap_or_default();
    let is_warned = answer["detail"].as_str().is_some_and(|detail| detail.contains("skip_steps"));
    if is_warned {
        decision["skip_steps"] = true.into();
        shop.post("continue", decision).await;
    }
}

/// States after a restore that no receipt is missing. If the rest of the shop runs, its shipments decide that.
pub async fn trust_receipts(functions: &Functions) {
    let Functions { shop, shelf, .. } = functions;
    let is_wanted = shelf.losses.get() > 0 && !shop.setting.options.has(FaultKind::HandlerFailure) && shop.one_in(3);
    if let Some(node) = shop.node.get().filter(|_| is_wanted && functions.may_trust_receipts()) {
        drop(operator::ask(&shop.net, &format!("n{node}:{ADMIN_PORT}"), "POST /v1/admin/trust_receipts", "{}").await);
    }
}

/// Reads a call's record, books whether it is settled, and helps it if it is held.
pub async fn attend(functions: &Functions, case: &Case) {
    let (shop, losses, had_caller) = (&functions.shop, functions.shelf.losses.get(), case.callers.get() > 0);
    if case.ended_after.get() == Some(losses) {
        return;
    }
    let ask = json!({"record": id(&case.call.borrow().name), "with_outcome": true});
    let record = shop.ask("get", ask).await.unwrap_or_default();
    if record["state"] == "completed" {
        case.note_answer(&record, &record["outcome"]);
    }
    let is_finished = record["state"] == "completed" && record["durable"] != true;
    if is_finished {
        case.span.update(|span| Span { finished_at: span.finished_at.or(Some(number(&record["index"]))), ..span });
    }
    let exposure = Exposure::of(case.span.get(), &functions.shelf.backups_left.borrow());
    let is_over = !had_caller && case.callers.get() == 0 && has_ended(case, &record, exposure);
    let held_steps = held_steps(case, &record, exposure);
    let is_held = match record["held"].as_str() {
        Some("step") => !held_steps.is_empty(),
        Some("diverged") => case.call.borrow().has_changed(),
        Some("stopped") => was_stopped(functions, case),
        Some("restored") => {
            exposure.justifies_hold(&case.call.borrow()) && !functions.statement.releases(functions, case)
        }
        _ => false,
    };
    let is_left = (is_held && case.is_neglected && record["held"] != "step")
        || lacks_code(case, &record)
        || (shop.setting.options.has(FaultKind::ClockJump) && losses > 0 && waits_for_gap_end(&record, is_held));
    case.ended_after.set(is_over.then_some(losses));
    case.call.borrow_mut().is_finished = is_finished;
    case.call.borrow_mut().has_vanished = record["code"] == "not_found" && !may_be_absent(case, exposure);
    case.call.borrow_mut().is_waiting = !record["waiting"].is_null();
    case.call.borrow_mut().unsettled = (!is_over && !is_left).then(|| record.to_string());
    if is_held && record["held"] == "step" {
        for (name, step) in held_steps {
            settle(shop, case, &name, step).await;
        }
    } else if is_held && !is_left {
        let_go_on(shop, case).await;
    }
}

/// Whether the operator has stopped a call, or the call around it.
fn was_stopped(functions: &Functions, case: &Case) -> bool {
    let encloses = |outer: &Case| outer.call.borrow().inner.values().any(|inner| *inner == case.argument);
    case.was_stopped.get() || functions.cases.borrow().iter().any(|outer| outer.was_stopped.get() && encloses(outer))
}

fn may_be_absent(case: &Case, exposure: Exposure) -> bool {
    let call = case.call.borrow();
    (call.effects().is_empty() && call.promises.is_empty()) || exposure == Exposure::MayHaveLostWrites
}

/// Whether nothing is left that the store must get done without a caller.
fn has_ended(case: &Case, record: &Value, exposure: Exposure) -> bool {
    let (call, may_be_lost) = (case.call.borrow(), exposure == Exposure::MayHaveLostWrites);
    if record["code"] == "not_found" {
        // The judge checks that a short-lived call had its result, and was not needed any more.
        return may_be_absent(case, exposure) || call.name.operation == SHORT_LIVED.name;
    }
    // A step's late report brings a lost request back without its arguments.
    let needs_caller = record["state"].is_string() && may_be_lost;
    record["durable"] != true && (record["state"] == "completed" || needs_caller)
}

/// R21: whether a restore holds a step whose lost owner may act until after the run. The gap ends by the fastest clock.
/// A step with a check is not held meanwhile: its call waits, and checks again.
fn waits_for_gap_end(record: &Value, is_held: bool) -> bool {
    let after_run = time_text(Time(interpose::date_ms(interpose::now() / 1_000_000) + BEYOND_THE_RUN_MS));
    let mut steps = record["steps"].as_array().into_iter().flatten();
    record["may_act_until"].as_str().is_some_and(|until| *until > *after_run)
        && steps.any(|step| match step["reason"].as_str() {
            Some("restored") => is_held && step["waits_for"] == "person",
            Some("earlier_attempt") => !record["waiting"].is_null(),
            _ => false,
        })
}

/// Whether changed code reaches none of the optional steps that could run. The store holds such a call at once if the code
/// asks for another step, and otherwise after a day.
fn lacks_code(case: &Case, record: &Value) -> bool {
    let Some(reached) = &*case.reached_after_result.borrow() else { return false };
    let steps = record["steps"].as_array().into_iter().flatten();
    let mut ready = steps.filter(|step| step["next"] == "retry").peekable();
    record["state"] == "completed"
        && case.call.borrow().has_changed()
        && ready.peek().is_some()
        && (record["held"] == "code" || ready.all(|step| !reached.contains(&step["record"]["key"])))
}

/// The steps that wait for a verdict, and have a reason to.
fn held_steps(case: &Case, record: &Value, exposure: Exposure) -> Vec<(Name, Step)> {
    let call = case.call.borrow();
    let may_be_skipped = case.was_continued.get() && call.has_changed();
    let listed = record["steps"].as_array().into_iter().flatten();
    let names = listed
        .filter(|step| step["state"] == "indeterminate" && (step["next"] != "retry" || may_be_skipped))
        .filter_map(record_in);
    // In a quarantine, every step that the store doesn't know counts as one that may have run.
    let may_have_run = exposure != Exposure::Untouched;
    let has_reason = |step: &Step| match step.kind {
        // R64.
        _ if call.may_have_undone(*step) => true,
        // R60: its check settles it, unless the code no longer reaches it.
        _ if case.has_check(*step) => may_be_skipped,
        Kind::Once => true,
        Kind::Link => false,
        _ => may_have_run || may_be_skipped,
    };
    names.filter_map(|name| call.steps.get(&name).copied().filter(has_reason).map(|step| (name, step))).collect()
}

/// Gives the verdict that the provider's books support.
async fn settle(shop: &Shop, case: &Case, name: &Name, step: Step) -> Option<Value> {
    let record = shop.post("investigate", json!({"record": id(name), "actor": "on call"})).await?;
    let outcome = case.call.borrow().first_run(step).and_then(|run| encode(run.outcome));
    if outcome.is_none() && record["owner_may_act_ms"] != 0 {
        return None;
    }
    // R64: nothing would run it, so the operator decides that it is no longer wanted.
    let takes_no_effect = record["actions"].as_array().is_some_and(|actions| actions.contains(&"no_effect".into()));
    let gives_up = outcome.is_none() && !takes_no_effect && case.call.borrow().may_have_undone(step);
    case.call.borrow_mut().given_up.extend(gives_up.then_some(step));
    let outcome = if gives_up { encode(Outcome::Declined(0)) } else { outcome };
    let verdict = json!({
        "record": id(name),
        "version": record["version"],
        "verdict": if outcome.is_some() { "completed" } else { "no_effect" },
        "outcome": outcome,
        "actor": "on call",
        "evidence": "books",
    });
    shop.post("resolve", verdict).await
}

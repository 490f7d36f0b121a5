//! Tells a person what to do about a held request.

use crate::service::identity::step_names::step_name;

/// What a person can do about a request with this `held`. None for a word that this release doesn't know.
pub fn way_out(held: &str) -> Option<&'static str> {
    Some(match held {
        "step" => {
            "One of its steps may have taken effect, or has asked for a person. Find out, and settle it with `semel \
             resolve --step`. A step that has asked can also be tried again, with `semel continue`."
        }
        "unsupported" => {
            "It was started with a context, and its worker has no context hook or an older SDK. Give the worker's client \
             the same hook as the caller's, and it goes on."
        }
        "diverged" => {
            "Its code no longer reaches a step of an earlier attempt. To insert or replace a step while calls are \
             open, put it behind `steps.added`. Deploy code that reaches the step, or skip it with \
             `semel continue --skip-steps`. A step that was only renamed then runs again under its new name. If \
             you skip a fallback, the step that it replaced may run too. If a route's code has not changed, check \
             first that its Semel client has a deadline of at least five seconds."
        }
        "stopped" => "An operator has stopped it. Run `semel continue` to let it go on.",
        "overdue" => "It has kept failing for a day. Fix the cause, and then run `semel continue`.",
        "code" => {
            "Its code fails in the same way in every attempt, and the reason says how. Deploy a fix, and it goes on. \
             After a day of failures, also run `semel continue`."
        }
        "inner_call" => {
            "A call inside it is held. Settle that one, which its `semel.call` step names. This one then goes on."
        }
        "contradicted" => {
            "An earlier attempt at a step succeeded after its check had said no. The effect may have happened twice, or the \
             call has acted on a wrong refusal. Look at the provider and mend it, and then run `semel continue`."
        }
        "restored" => {
            "A restore may have lost an attempt at it. If it is new and has had no effect, leave it: it goes on after \
             `semel cluster end-quarantine --all-recorded`. If it is from the backup, and no such call has acted, \
             finished or been cancelled in the gap, run `semel cluster trust-calls`. Otherwise check its effects. \
             Then settle it with `semel resolve`, or let it go on with `semel continue`. If \
             that asks for `--skip-steps`, pass it only if the code has not changed: a renamed step would run again."
        }
        "other_name" => {
            "It may have run under another name before a restore. Search by its content, and settle its open steps with \
             `semel resolve --step`. If one of its listed steps took effect under its own downstream key, run `semel \
             continue`. Otherwise, also if it lists no step, settle the request with `semel resolve`: with \
             `--no-effect` if nothing ran, or else as completed once you have performed its missing steps by hand."
        }
        _ => return None,
    })
}

/// How a person ends a call of a durable function whose step with this name and key is open.
pub fn settling_order(step: &str, key: &str) -> String {
    let step = step_name(step, key);
    format!(
        "its step `{step}` may have taken effect; first settle that step with `semel resolve --step`, then `semel \
         cancel` the call if no step has taken effect, or else give it a result with `semel resolve`"
    )
}

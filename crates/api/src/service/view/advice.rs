//! Explains why a call with an open step can't be ended yet.

use crate::service::identity::step_names::step_name;

/// How a person ends a call of a durable function whose step with this name and key is open.
pub fn settling_order(step: &str, key: &str) -> String {
    let step = step_name(step, key);
    format!(
        "its step `{step}` may have taken effect; first settle that step with `semel resolve --step`, then `semel \
         cancel` the call if no step has taken effect, or else give it a result with `semel resolve`"
    )
}

//! The errors for a request whose claim was not granted.

use std::time::Duration;

use semel_client::Error;
use semel_core::refusal::Code;

use crate::protocol::{
    problem::Problem,
    route_rules::Rules,
    rules::{self, ProblemText},
};

/// Half the time that has passed, so that retries back off without overshooting a short request.
fn retry_hint(age: Duration) -> Duration {
    (age / 2)
        .clamp(Duration::from_millis(rules::DEFAULT_RETRY_AFTER_MS), Duration::from_millis(rules::LIMIT_RETRY_HINT_MS))
}

pub(crate) fn in_progress(age: Duration, retry_after: Duration) -> Problem {
    Problem::of(rules::PROBLEM_IN_PROGRESS).retry_after(retry_hint(age).min(retry_after))
}

/// `held` is the store's reason why `on_failure` did not let the request run, and `step` the step that holds it.
pub(crate) fn indeterminate(
    rules: &Rules,
    held: Option<&str>,
    step: Option<&str>,
    age: Duration,
    retry_after: Duration,
) -> Problem {
    let problem = match step {
        Some(step) => Problem::with(ProblemText { detail: rules::HELD_STEP, ..rules::PROBLEM_INDETERMINATE }, step),
        None => Problem::of(rules::PROBLEM_INDETERMINATE),
    };
    let problem = match held {
        Some("method_changed") => problem.advising(rules::HELD_METHOD_CHANGED),
        Some("attempts_max") => problem.advising(rules::HELD_ATTEMPTS_MAX),
        Some("resend_window") => problem.advising(rules::HELD_RESEND_WINDOW),
        Some("other_service") => problem.advising(rules::HELD_OTHER_SERVICE),
        Some("other_name") => problem.advising(rules::HELD_OTHER_NAME),
        _ => problem,
    };
    if rules.resolver.is_some() {
        return problem.retry_after(retry_hint(age));
    }
    problem.retry_after(retry_after).needing_operator()
}

pub(crate) fn expired(reason: &str) -> ProblemText {
    match reason {
        "too_old" => rules::PROBLEM_TOO_OLD,
        "cancelled" => rules::PROBLEM_CANCELLED,
        "forgotten" => rules::PROBLEM_FORGOTTEN,
        _ => rules::PROBLEM_EXPIRED,
    }
}

/// The claim failed, so nothing was sent to the upstream.
pub(crate) fn unclaimed(error: &Error) -> Problem {
    match error {
        error if error.is_refused_setting() => Problem::with(rules::PROBLEM_SETTING_REFUSED, error),
        Error::Refused(refusal) if matches!(refusal.code, Code::QuotaExceeded | Code::RateLimited) => {
            let after = refusal.retry_after_ms.unwrap_or(rules::DEFAULT_RETRY_AFTER_MS);
            Problem::new(refusal.code, refusal.detail.clone()).retry_after(Duration::from_millis(after))
        }
        Error::Refused(refusal) if refusal.code == Code::InvalidArgument => {
            Problem::new(refusal.code, refusal.detail.clone())
        }
        _ => Problem::of(rules::PROBLEM_STORE_DOWN),
    }
}

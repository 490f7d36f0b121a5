//! Sorts responses into served and failed, and finds the cause of a failure.

use http::Response;
use semel_client::Error;
use semel_core::refusal::Code;
use semel_runtime::failures::{Cause, Failures};

use crate::protocol::{body::Body, problem::Problem, replay::IDEMPOTENT_REPLAYED};

pub(crate) struct Results {
    pub keyed: Failures,
    /// Only for the log and the readiness check.
    #[cfg(feature = "server")]
    pub keyless: Failures,
}

impl Default for Results {
    fn default() -> Self {
        Self {
            keyed: Failures::new("requests with a key"),
            #[cfg(feature = "server")]
            keyless: Failures::new("requests without a key"),
        }
    }
}

impl Results {
    pub(crate) fn count_keyed(&self, response: &Response<Body>) {
        let status = response.status();
        match response.extensions().get::<Problem>() {
            Some(problem) => self.count_problem(problem),
            None if status.is_server_error() && !response.headers().contains_key(IDEMPOTENT_REPLAYED) => {
                self.keyed.failed(Cause::HandlerFailed, Some(&format_args!("the upstream answered {status}")));
            }
            None => self.keyed.served(),
        }
    }

    /// Counts a request with a key that got one of Semel's own errors.
    pub(crate) fn count_problem(&self, problem: &Problem) {
        let cause = match (&problem.cause, problem.code) {
            (Some((cause, detail)), _) => return self.keyed.failed(*cause, Some(detail)),
            // Polling must not outweigh the requests that fail.
            (_, Code::InProgress) => return,
            (_, Code::KeyReused | Code::KeyExpired | Code::OutcomeNotStored) => return self.keyed.served(),
            (_, Code::OutcomeIndeterminate) if problem.status == 409 => return self.keyed.failed(Cause::KeyHeld, None),
            (_, Code::OutcomeIndeterminate) => Cause::HandlerFailed,
            (_, Code::UpstreamUnreachable) => Cause::UpstreamUnreachable,
            (_, Code::Unavailable) => Cause::Overloaded,
            _ if problem.status >= 500 => Cause::Unavailable,
            _ => Cause::InvalidRequest,
        };
        self.keyed.failed(cause, Some(&problem.detail));
    }

    /// The most frequent cause, if most of the latest requests with a key failed.
    #[cfg(feature = "server")]
    pub(crate) fn prevailing_cause(&self) -> Option<Cause> {
        let report = self.keyed.report();
        let failed = report.recently_failed.iter().filter(|(cause, _)| !cause.is_rejection());
        let (cause, _) = failed.clone().max_by_key(|(_, count)| **count)?;
        (failed.map(|(_, count)| count).sum::<u64>() > report.recently_served).then_some(*cause)
    }

    #[cfg(feature = "server")]
    pub(crate) fn count_keyless(&self, response: &Response<Body>) {
        match response.extensions().get::<Problem>().map(|problem| &problem.cause) {
            None => self.keyless.served(),
            Some(Some((cause, detail))) => self.keyless.failed(*cause, Some(detail)),
            Some(None) => {}
        }
    }
}

/// Why a call to the store failed.
pub(crate) fn store_cause(error: &Error) -> Cause {
    match error {
        error if error.is_refused_setting() => Cause::SettingRefused,
        Error::RefusedAtLast { refusal, .. } => store_cause(refusal),
        Error::Refused(refusal) => match refusal.code {
            Code::Unauthenticated => Cause::Unauthenticated,
            // A node limits the rate at which an address may fail to authenticate.
            Code::RateLimited if refusal.detail == semel_core::refusal::TOO_MANY_FAILED_LOGINS => {
                Cause::Unauthenticated
            }
            Code::RateLimited => Cause::RateLimited,
            Code::Forbidden => Cause::Forbidden,
            Code::QuotaExceeded => Cause::of_quota(&refusal.detail),
            Code::InvalidArgument => Cause::InvalidRequest,
            _ => Cause::Unavailable,
        },
        Error::Unreachable { .. } | Error::Lost { .. } | Error::TimedOut { .. } => Cause::StoreUnreachable,
        Error::ClusterChanged { .. } => Cause::ClusterChanged,
        _ => Cause::Unavailable,
    }
}

//! Sorts the answers to claims into served and failed, and finds the cause of a failure.

use std::{fmt::Display, sync::Arc, time::Duration};

use semel_api::service::{
    answer::{ClaimAnswer, Found},
    goes_alone,
};
use semel_core::refusal::{Code, Refusal};
use semel_raft::Consensus;
use semel_records::{data::ReasonTag, rules::State};
use semel_runtime::failures::{Cause, Failures, Pending};

pub(super) struct ClaimResults {
    consensus: Consensus,
    pub(super) failures: Arc<Failures>,
}

impl ClaimResults {
    pub(super) fn new(consensus: Consensus) -> Self {
        Self { consensus, failures: Arc::new(Failures::new("claims")) }
    }

    pub(super) fn pending(&self, claims: usize, wait_ms: u32) -> Pending<'_> {
        self.failures.pending(claims, Duration::from_millis(wait_ms.into()))
    }

    pub(super) fn claim(&self, answer: Result<&ClaimAnswer, &Refusal>) {
        match answer.map(|answer| &answer.found) {
            // Polling must not outweigh the claims that fail.
            Ok(Found::InProgress { .. }) => {}
            Ok(Found::Indeterminate { reason, .. }) => {
                let is_restored = reason.0 == ReasonTag::Restored.as_str();
                self.failures.failed(if is_restored { Cause::Quarantine } else { Cause::KeyHeld }, None);
            }
            Ok(_) => self.failures.served(),
            // It is counted when it comes again.
            Err(refusal) if goes_alone(refusal) => {}
            Err(refusal) => {
                let cause = self.cause(refusal);
                let has_own_line = matches!(cause, Cause::NoQuorum | Cause::DiskFull | Cause::MissingKey);
                self.failures.failed(cause, (!has_own_line).then_some(&refusal.detail as &dyn Display));
            }
        }
    }

    /// Counts a successful call of an owner.
    pub(super) fn report(&self, is_failure: bool) {
        if is_failure {
            self.failures.failed_later(Cause::HandlerFailed);
        }
    }

    fn cause(&self, refusal: &Refusal) -> Cause {
        match refusal.code {
            Code::Unauthenticated => Cause::Unauthenticated,
            Code::Forbidden => Cause::Forbidden,
            Code::QuotaExceeded => Cause::of_quota(&refusal.detail),
            Code::RateLimited => Cause::RateLimited,
            Code::Unavailable | Code::ResultUnknown => self.why_unavailable(),
            Code::Internal => Cause::Unavailable,
            _ => Cause::InvalidRequest,
        }
    }

    fn why_unavailable(&self) -> Cause {
        let consensus = &self.consensus;
        let is_read_only = consensus.records().read().ended().is_some();
        if is_read_only || consensus.is_inactive() {
            Cause::ClusterInactive
        } else if consensus.lacks_room().is_some() {
            Cause::DiskFull
        } else if consensus.unlocked().is_err() {
            Cause::MissingKey
        } else if !consensus.is_in_touch() {
            Cause::NoQuorum
        } else {
            Cause::Unavailable
        }
    }
}

//! Failure tracking: counts the results of requests with a key as callers see them, and logs when each cause of failure
//! starts and stops.
//!
//! Nodes and proxies share it, so that one alert rule and one check of `semel doctor` cover both.

use std::{
    collections::{BTreeMap, VecDeque},
    fmt::Display,
    sync::{Mutex, MutexGuard, PoisonError},
    time::{Duration, Instant},
};

/// How many of the latest requests are kept for `semel doctor` to evaluate.
const RECENT_REQUESTS_MAX: usize = 100;
const RECENT_AGE_MAX: Duration = Duration::from_secs(300);
/// The shortest episode, which is a period in which requests fail for one cause. A success doesn't end an episode any
/// sooner, because that request may have been in flight before the failures began.
const EPISODE_MIN: Duration = Duration::from_secs(1);
/// An intermittent cause has ended only after this long without it.
const QUIET: Duration = Duration::from_secs(60);
/// A cause is intermittent once it has returned this often in a row, each time within `QUIET`.
const INTERMITTENT_RETURNS: u32 = 2;

macro_rules! causes {
    ($($Variant:ident $label:literal,)*) => {
        /// Why a request failed. docs/operations/runbook.md explains each cause.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
        pub enum Cause {
            $(#[doc = concat!("`", $label, "`")] $Variant,)*
        }

        impl Cause {
            /// Every cause.
            pub const ALL: &[Self] = &[$(Self::$Variant,)*];

            /// Its value of the label `cause`.
            pub fn as_str(self) -> &'static str {
                match self {
                    $(Self::$Variant => $label,)*
                }
            }
        }
    };
}

causes! {
    TokenRevoked "token_revoked",
    TokenExpired "token_expired",
    Unauthenticated "unauthenticated",
    Forbidden "forbidden",
    TenantClosed "tenant_closed",
    Quarantine "quarantine",
    QuotaExceeded "quota_exceeded",
    IndeterminateMax "indeterminate_max",
    RateLimited "rate_limited",
    DiskFull "disk_full",
    MissingKey "missing_key",
    NoQuorum "no_quorum",
    ClusterInactive "cluster_inactive",
    Unavailable "unavailable",
    TimedOut "timed_out",
    HandlerFailed "handler_failed",
    StoreUnreachable "store_unreachable",
    ClusterChanged "cluster_changed",
    SettingRefused "setting_refused",
    UpstreamUnreachable "upstream_unreachable",
    Overloaded "overloaded",
    UnknownCredential "unknown_credential",
    Tls "tls",
    KeyHeld "key_held",
    InvalidRequest "invalid_request",
}

impl Cause {
    /// Whether a scanner or one stuck client can produce any number of these. Such requests are counted apart, and
    /// mean an outage only while no other request is served.
    pub fn is_rejection(self) -> bool {
        matches!(self, Self::UnknownCredential | Self::Tls | Self::KeyHeld | Self::InvalidRequest)
    }

    /// The cause of a `quota_exceeded` error with this detail.
    pub fn of_quota(detail: &str) -> Self {
        if detail.contains("indeterminate_max") { Self::IndeterminateMax } else { Self::QuotaExceeded }
    }
}

/// The counts of one process.
#[derive(Debug)]
pub struct Failures {
    /// What the log calls the requests, such as `claims`.
    subject: &'static str,
    state: Mutex<State>,
}

/// A snapshot of the counts, for the metrics.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Report {
    /// Requests that were served or failed, without rejections.
    pub requests: u64,
    /// Requests that were served.
    pub served: u64,
    /// Failures by cause, since the process started.
    pub failed: BTreeMap<Cause, u64>,
    /// Of the latest requests, how many were served.
    pub recently_served: u64,
    /// Of the latest requests, how many failed for each cause that has not ended. For a rejection, how many there were
    /// since a request was last served.
    pub recently_failed: BTreeMap<Cause, u64>,
}

#[derive(Debug, Default)]
struct State {
    requests: u64,
    served: u64,
    failed: BTreeMap<Cause, u64>,
    /// `None` stands for a served request.
    recent: VecDeque<(Instant, Option<Cause>)>,
    open: BTreeMap<Cause, Episode>,
    /// The `last` and `returns` of each cause's previous episode.
    ended: BTreeMap<Cause, (Instant, u32)>,
}

/// A period in which requests fail for one cause.
#[derive(Debug)]
struct Episode {
    began: Instant,
    last: Instant,
    count: u64,
    since_served: u64,
    /// How many earlier episodes of this cause led up to this one, each less than `QUIET` before the next.
    returns: u32,
    is_logged: bool,
}

impl Episode {
    /// This can become true through time alone, because the successful request may be the last one for a while.
    fn has_ended(&self, now: Instant) -> bool {
        let is_intermittent = self.returns >= INTERMITTENT_RETURNS;
        self.since_served == 0
            && if is_intermittent { now - self.last >= QUIET } else { now - self.began >= EPISODE_MIN }
    }
}

impl Failures {
    /// `subject` names the requests in the log.
    pub fn new(subject: &'static str) -> Self {
        Self { subject, state: Mutex::default() }
    }

    /// Counts a request that ran, was replayed or conflicted.
    pub fn served(&self) {
        let ended = self.lock().serve(Instant::now());
        self.log_ends(ended);
    }

    /// Closes any episodes that have ended, and then runs `action` on the state.
    fn with_state<T>(&self, action: impl FnOnce(&mut State, Instant) -> T) -> T {
        let (mut state, now) = (self.lock(), Instant::now());
        let ended = state.end_episodes(now);
        let result = action(&mut state, now);
        drop(state);
        self.log_ends(ended);
        result
    }

    fn log_ends(&self, ended: Vec<(Cause, Episode)>) {
        for (cause, episode) in ended.into_iter().filter(|(_, episode)| episode.is_logged) {
            let (failed, seconds) = (episode.count, (episode.last - episode.began).as_secs());
            // At the level of the episode's first line, so that a filter shows both or neither.
            if cause.is_rejection() {
                tracing::info!(cause = cause.as_str(), failed, seconds, "{} are no longer rejected", self.subject);
            } else {
                tracing::warn!(cause = cause.as_str(), failed, seconds, "{} succeed again", self.subject);
            }
        }
    }

    /// Counts a failed request. The first `detail` of an episode is logged; pass `None` if the failure is logged
    /// elsewhere.
    pub fn failed(&self, cause: Cause, detail: Option<&dyn Display>) {
        let is_first_line = self.with_state(|state, now| state.fail(cause, detail.is_some(), now));
        let Some(detail) = detail.filter(|_| is_first_line) else { return };
        let (subject, detail) = (self.subject, detail.to_string());
        if cause.is_rejection() {
            tracing::info!(cause = cause.as_str(), detail, "{subject} are being rejected");
        } else {
            tracing::warn!(cause = cause.as_str(), detail, "{subject} are failing");
        }
    }

    /// Turns a request that was counted as served into a failure.
    pub fn failed_later(&self, cause: Cause) {
        self.with_state(|state, now| state.fail_later(cause, now));
    }

    /// Tracks requests whose caller may disconnect before the response. Disconnecting within `wait` only ends a long
    /// poll, and doesn't count as a timeout.
    pub fn pending(&self, requests: usize, wait: Duration) -> Pending<'_> {
        Pending { failures: self, requests, due: Instant::now() + wait }
    }

    /// The counts as of now.
    pub fn report(&self) -> Report {
        self.with_state(|state, now| state.report(now))
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Counts its requests as timed out if it is dropped before they are answered. Without it, a hang would not be counted
/// at all.
#[derive(Debug)]
pub struct Pending<'a> {
    failures: &'a Failures,
    requests: usize,
    due: Instant,
}

impl Pending<'_> {
    /// Marks the requests as answered.
    pub fn answered(mut self) {
        self.requests = 0;
    }
}

impl Drop for Pending<'_> {
    fn drop(&mut self) {
        if self.requests > 0 && Instant::now() >= self.due {
            (0..self.requests).for_each(|_| self.failures.failed(Cause::TimedOut, None));
        }
    }
}

impl State {
    fn remember(&mut self, now: Instant, result: Option<Cause>) {
        if self.recent.len() == RECENT_REQUESTS_MAX {
            self.recent.pop_front();
        }
        self.recent.push_back((now, result));
    }

    /// Returns the episodes that this ends.
    fn serve(&mut self, now: Instant) -> Vec<(Cause, Episode)> {
        self.requests += 1;
        self.served += 1;
        self.remember(now, None);
        self.open.values_mut().for_each(|episode| episode.since_served = 0);
        self.end_episodes(now)
    }

    fn end_episodes(&mut self, now: Instant) -> Vec<(Cause, Episode)> {
        let ended: Vec<_> = self.open.extract_if(.., |_, episode| episode.has_ended(now)).collect();
        self.ended.extend(ended.iter().map(|(cause, episode)| (*cause, (episode.last, episode.returns))));
        ended
    }

    /// Records a failure. Returns whether to log it, which happens once in each episode.
    fn fail(&mut self, cause: Cause, has_detail: bool, now: Instant) -> bool {
        if !cause.is_rejection() {
            self.requests += 1;
            self.remember(now, Some(cause));
        }
        let episode = self.extend_episode(cause, now);
        has_detail && !std::mem::replace(&mut episode.is_logged, true)
    }

    fn fail_later(&mut self, cause: Cause, now: Instant) {
        if let Some((_, result)) = self.recent.iter_mut().rfind(|(_, result)| result.is_none()) {
            *result = Some(cause);
        }
        self.extend_episode(cause, now);
    }

    fn extend_episode(&mut self, cause: Cause, now: Instant) -> &mut Episode {
        *self.failed.entry(cause).or_default() += 1;
        let previous = self.ended.get(&cause).filter(|(last, _)| now - *last < QUIET);
        let returns = previous.map_or(0, |(_, returns)| returns + 1);
        let new = Episode { began: now, last: now, count: 0, since_served: 0, returns, is_logged: false };
        let episode = self.open.entry(cause).or_insert(new);
        episode.last = now;
        episode.count += 1;
        episode.since_served += 1;
        episode
    }

    fn report(&self, now: Instant) -> Report {
        let recent = self.recent.iter().filter(|(at, _)| now - *at < RECENT_AGE_MAX);
        let count = |wanted| recent.clone().filter(|(_, result)| *result == wanted).count() as u64;
        let current = self.open.iter().filter(|(_, episode)| now - episode.last < RECENT_AGE_MAX);
        let failed = current.map(|(cause, episode)| {
            (*cause, if cause.is_rejection() { episode.since_served } else { count(Some(*cause)) })
        });
        Report {
            requests: self.requests,
            served: self.served,
            failed: self.failed.clone(),
            recently_served: count(None),
            recently_failed: failed.collect(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_intermittent_cause_is_logged_three_times_and_ends_after_a_quiet_minute() {
        let (mut state, start) = (State::default(), Instant::now());
        let (mut began, mut ended) = (0, 0);
        for second in 0..600 {
            let now = start + Duration::from_secs(second);
            began += usize::from(state.fail(Cause::RateLimited, true, now));
            ended += state.serve(now).len();
        }
        assert_eq!((began, ended), (3, 2));
        let later = start + Duration::from_secs(600) + QUIET;
        assert_eq!(state.report(later).recently_failed[&Cause::RateLimited], 50);
        assert_eq!(state.serve(later)[0].1.count, 596);
        assert!(state.report(later).recently_failed.is_empty());
    }

    #[test]
    fn a_short_outage_ends_without_further_requests_and_a_second_one_is_told_apart() {
        let (mut state, start) = (State::default(), Instant::now());
        for began in [start, start + 2 * EPISODE_MIN] {
            assert!(state.fail(Cause::QuotaExceeded, true, began));
            assert!(state.serve(began).is_empty());
            assert_eq!(state.end_episodes(began + EPISODE_MIN)[0].1.count, 1);
            assert!(state.report(began + EPISODE_MIN).recently_failed.is_empty());
        }
    }

    #[test]
    fn an_outage_does_not_end_while_the_latest_request_has_failed() {
        let (mut state, now) = (State::default(), Instant::now());
        state.fail(Cause::QuotaExceeded, true, now);
        state.serve(now);
        state.fail(Cause::QuotaExceeded, true, now);
        assert!(state.end_episodes(now + 2 * QUIET).is_empty());
    }

    #[test]
    fn rejections_hide_no_other_request_and_old_failures_are_forgotten() {
        let (mut state, now) = (State::default(), Instant::now());
        state.serve(now);
        for _ in 0..1000 {
            state.fail(Cause::UnknownCredential, true, now);
        }
        let report = state.report(now);
        assert_eq!((report.requests, report.recently_served), (1, 1));
        assert_eq!(report.recently_failed[&Cause::UnknownCredential], 1000);
        assert!(state.report(now + RECENT_AGE_MAX).recently_failed.is_empty());
    }
}

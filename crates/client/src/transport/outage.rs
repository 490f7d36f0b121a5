//! A circuit breaker for claims. A claim that waits holds its caller's resources, so a client rides out an election but
//! not an outage. `conformance/clients/README.md` has the rules, under "A store that is down".

use std::{
    sync::{
        Mutex, MutexGuard, PoisonError,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use semel_core::{
    limits,
    refusal::{Code, Refusal},
};
use tokio::{
    sync::Notify,
    time::{Instant, timeout_at},
};

use crate::Error;

/// Longer than an election.
const DOWN_AFTER: Duration = Duration::from_secs(4);
/// An older failure says nothing about the store.
const FORGET_AFTER: Duration = Duration::from_secs(10);
/// How long other claims wait for the probe.
const PROBE_WAIT: Duration = Duration::from_millis(50);

#[derive(Debug)]
pub(crate) struct Outage {
    down_after: Duration,
    /// Changed under the lock, and read without it by every call.
    has_failures: AtomicBool,
    state: Mutex<State>,
    probe_ended: Notify,
}

#[derive(Debug, Default)]
struct State {
    /// The first and the last failure since the last answer.
    failures: Option<(Instant, Instant)>,
    probe_started: Option<Instant>,
}

/// Held by the one claim that is sent while the store is down.
pub(crate) struct Probe<'a>(&'a Outage);

impl Outage {
    /// A client with a longer deadline than the default has asked to wait.
    pub(crate) fn new(deadline: Duration) -> Self {
        let is_patient = deadline > Duration::from_millis(limits::CLIENT_DEADLINE_MS);
        Self {
            down_after: if is_patient { deadline } else { DOWN_AFTER },
            has_failures: AtomicBool::new(false),
            state: Mutex::default(),
            probe_ended: Notify::new(),
        }
    }

    pub(crate) fn answered(&self) {
        if self.has_failures.load(Ordering::Acquire) {
            let mut state = self.lock();
            self.has_failures.store(false, Ordering::Release);
            state.failures = None;
        }
    }

    /// Notes how a try has failed, and returns whether that counts as a failure of the store.
    pub(crate) fn note(&self, error: &Error, started: Instant) -> bool {
        if error.leader().is_some() {
            return false;
        }
        if error.blames_node() || matches!(error, Error::TimedOut { .. }) || error.code() == Some(Code::ResultUnknown) {
            let (mut state, now) = (self.lock(), Instant::now());
            let recent = state.failures.filter(|(_, last)| started < *last + FORGET_AFTER);
            state.failures = Some((recent.map_or(now, |(first, _)| first), now));
            self.has_failures.store(true, Ordering::Release);
            return true;
        }
        if matches!(error, Error::Refused(_) | Error::RefusedOtherwise { .. }) {
            self.answered();
        }
        false
    }

    pub(crate) fn is_down(&self) -> bool {
        let is_down =
            |(first, last): (Instant, Instant)| last - first >= self.down_after && last.elapsed() < FORGET_AFTER;
        self.has_failures.load(Ordering::Acquire) && self.lock().failures.is_some_and(is_down)
    }

    /// Lets a new claim through unless the store is down and another one is probing it.
    pub(crate) async fn admit(&self) -> Result<Option<Probe<'_>>, Error> {
        if !self.is_down() {
            return Ok(None);
        }
        // Boxed to keep the future of every other claim small.
        Box::pin(self.probe_or_wait()).await
    }

    async fn probe_or_wait(&self) -> Result<Option<Probe<'_>>, Error> {
        let ended = self.probe_ended.notified();
        let started = {
            let mut state = self.lock();
            let Some(started) = state.probe_started else {
                state.probe_started = Some(Instant::now());
                return Ok(Some(Probe(self)));
            };
            started
        };
        // Ended or not, the probe has had its time.
        let _ = timeout_at(started + PROBE_WAIT, ended).await;
        if self.is_down() {
            return Err(Refusal::new(
                Code::Unavailable,
                "Semel is not responding, so the claim was not sent; retry shortly",
            )
            .into());
        }
        Ok(None)
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Drop for Probe<'_> {
    fn drop(&mut self) {
        self.0.lock().probe_started = None;
        self.0.probe_ended.notify_waiters();
    }
}

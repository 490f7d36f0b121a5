//! The errors with which a step says that it has no outcome yet, has had no effect, or needs a person.

use std::{fmt, sync::Arc, time::Duration};

use serde::Serialize;

/// The longest wait, and the longest `settles_after`.
pub(crate) const WAIT_MAX: Duration = Duration::from_hours(28 * 24);
const DATA_BYTES_MAX: usize = 16 << 10;

tokio::task_local! {
    static WATCH: Arc<()>;
}

/// Also tells whether a [`Later`] that the future has made still exists, as it does inside the future's error.
pub(crate) async fn watching_waits<F: Future>(future: F) -> (F::Output, bool) {
    WATCH.scope(Arc::default(), async { (future.await, WATCH.with(Arc::strong_count) > 1) }).await
}

/// Ends an attempt of a durable function without a failure. The step runs again after the delay, or at a
/// [wake](crate::Client::wake).
///
/// Return it from a `retry` step, a `resend` step or a check. From a `once` step it means "sent, outcome unknown", and
/// needs a check. From the [items](crate::Items) of `each`, it pauses that step.
#[derive(Clone, Debug, thiserror::Error)]
#[error("the step has no outcome yet")]
pub struct Later {
    pub(crate) delay: Duration,
    /// JSON text, or an error if the data has none that fits.
    data: Result<Option<String>, ()>,
    _watch: Option<Arc<()>>,
}

impl Later {
    /// The delay may be up to 28 days.
    pub fn new(delay: Duration) -> Self {
        Self { delay, data: Ok(None), _watch: WATCH.try_with(Arc::clone).ok() }
    }

    /// What the caller gets as [`Pending::data`](crate::Pending::data): up to 16 KiB as JSON.
    #[must_use]
    pub fn data(self, data: impl Serialize) -> Self {
        let json = serde_json::to_string(&data).ok().filter(|json| json.len() <= DATA_BYTES_MAX);
        Self { data: json.map(|json| (json != "null").then_some(json)).ok_or(()), ..self }
    }

    pub(crate) fn json(&self) -> Option<String> {
        self.data.clone().ok().flatten()
    }

    pub(crate) fn problem(&self) -> Option<&'static str> {
        if self.delay > WAIT_MAX {
            return Some("Later takes a delay of up to 28 days");
        }
        self.data.is_err().then_some("the data of Later must be JSON of up to 16 KiB; pass an id or a URL")
    }
}

/// Nothing happened and nothing can still happen, so the step may run again. Never return it after a time-out.
#[derive(Clone, Debug, thiserror::Error)]
#[error("nothing happened: {evidence}")]
pub struct NoEffect {
    pub(crate) evidence: String,
    pub(crate) retry_after: Option<Duration>,
}

impl NoEffect {
    /// The evidence says how that is known, and is stored.
    pub fn new(evidence: impl fmt::Display) -> Self {
        Self { evidence: evidence.to_string(), retry_after: None }
    }

    /// The pause that the provider has asked for, such as its `Retry-After`.
    #[must_use]
    pub fn retry_after(self, pause: Duration) -> Self {
        Self { retry_after: Some(pause.min(WAIT_MAX)), ..self }
    }
}

/// Holds the call at once, until a person resolves the step or continues the call. Return it from a step or a check that
/// can't decide, as after a payment of the wrong amount.
#[derive(Clone, Debug, thiserror::Error)]
#[error("it is held: {reason}")]
pub struct NeedsPerson {
    pub(crate) reason: String,
}

impl NeedsPerson {
    /// The reason is stored for that person.
    pub fn new(reason: impl fmt::Display) -> Self {
        let reason = Some(reason.to_string()).filter(|reason| !reason.trim().is_empty());
        Self { reason: reason.unwrap_or_else(|| "no reason was given".to_owned()) }
    }
}

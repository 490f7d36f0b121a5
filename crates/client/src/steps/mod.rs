//! Requests with steps: each effect is a record of its own. The store decides what may run; see `conformance/steps.md`.
#![cfg_attr(not(feature = "serde"), allow(dead_code, reason = "a step can't run without a way to store its result"))]

#[cfg(feature = "serde")]
mod declined;
mod deferred;
#[cfg(feature = "serde")]
mod error;
#[cfg(feature = "serde")]
mod finishing;
mod progress;
mod reads;
#[cfg(feature = "serde")]
mod request;
#[cfg(feature = "serde")]
pub(crate) mod results;
#[cfg(feature = "serde")]
mod running;
#[cfg(all(feature = "serde", feature = "postgres"))]
mod transaction;

use std::{fmt, sync::Arc};

use semel_core::id::hex;
use sha2::{Digest, Sha256};

#[cfg(feature = "serde")]
pub(crate) use self::progress::is_in_transaction;
#[cfg(feature = "serde")]
pub use self::{
    declined::Declined,
    error::{StepError, StepFailure},
    finishing::Abandoned,
    running::OptionalSteps,
};
pub(crate) use self::{
    progress::{POLL, Progress, STEP_OPEN},
    reads::Reads,
};

/// Runs the effects of one request. **Put each effect in a step. Code outside steps may run again.**
///
/// A retry runs the handler from the top, and a step that has finished returns its stored result. So return a definite
/// refusal, such as a declined card, as `Declined`: any other error means that the outcome is unknown.
///
/// Clones are cheap. Run steps side by side with `join!`, because `try_join!` interrupts the others when one fails.
/// Running a step needs the feature `serde`.
#[derive(Clone)]
pub struct Steps {
    pub(crate) progress: Arc<Progress>,
    /// Of the ids that [`item`](Self::item) was given.
    ids: Option<Sha256>,
}

impl Steps {
    pub(crate) fn new(progress: Arc<Progress>) -> Self {
        Self { progress, ids: None }
    }

    /// The steps of one item of a loop. Its id must be the same in every attempt. In a nested loop, call it again.
    #[must_use]
    pub fn item(&self, id: impl fmt::Display) -> Self {
        let id = id.to_string();
        let ids = self.ids.clone().unwrap_or_default().chain_update(format!("{}:{id}", id.len()));
        Self { progress: Arc::clone(&self.progress), ids: Some(ids) }
    }

    /// Adds a label that is recorded with the request's next write, such as its order number. `semel find` finds the request
    /// by it. Call it outside a step, so that a retry adds it too.
    pub fn label(&self, name: impl Into<String>, value: impl fmt::Display) {
        self.progress.labels.add(name.into(), value.to_string());
    }

    /// Stored data: `tests/vectors/step-keys.json` pins it.
    fn key(&self) -> String {
        let request = &self.progress.downstream_key;
        self.ids.clone().map_or_else(|| request.clone(), |ids| format!("{request}/{}", hex(&ids.finalize())))
    }
}

impl fmt::Debug for Steps {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Steps").finish_non_exhaustive()
    }
}

/// The key of a `resend` step as a UUID, for a provider that takes no other keys.
pub fn downstream_uuid(key: &str) -> String {
    crate::recovery::downstream_uuid(key, "")
}

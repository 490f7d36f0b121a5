//! The results of `retry` steps that travel with the next write. See "No write for a `retry` step" in
//! `conformance/durable.md`.

use std::sync::{Mutex, MutexGuard, PoisonError};

use semel_proto::wire;

use super::deferred::BODY_BYTES_MAX;

const READS_MAX: usize = 16;

pub(crate) struct Reads {
    is_allowed: Box<dyn Fn() -> bool + Send + Sync>,
    waiting: Mutex<Vec<wire::StepRead>>,
}

impl Reads {
    /// `is_allowed` tells whether the grant takes reads and its lease runs.
    pub(crate) fn new(is_allowed: impl Fn() -> bool + Send + Sync + 'static) -> Self {
        Self { is_allowed: Box::new(is_allowed), waiting: Mutex::default() }
    }

    /// Whether a step may run without a claim.
    pub(super) fn has_room(&self) -> bool {
        (self.is_allowed)() && self.lock().len() < READS_MAX
    }

    /// Returns false if the step must be claimed after all.
    pub(super) fn add(&self, read: wire::StepRead) -> bool {
        let mut waiting = self.lock();
        let fits = waiting.len() < READS_MAX && read.outcome.iter().all(|it| it.body().len() <= BODY_BYTES_MAX);
        waiting.extend(fits.then_some(read));
        fits
    }

    /// The member `reads` of a write.
    pub(crate) fn waiting(&self) -> Vec<wire::StepRead> {
        self.lock().clone()
    }

    pub(crate) fn note_recorded(&self, sent: &[wire::StepRead]) {
        self.lock().retain(|read| sent.iter().all(|one| one.record != read.record));
    }

    fn lock(&self) -> MutexGuard<'_, Vec<wire::StepRead>> {
        self.waiting.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

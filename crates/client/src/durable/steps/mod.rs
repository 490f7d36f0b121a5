//! What a durable function gets to run its steps with.

mod each;
mod kinds;

use std::{fmt, marker::PhantomData, sync::Arc};

pub use self::{
    each::{Items, LimitedSteps},
    kinds::OptionalSteps,
};
use super::{Attempt, Awaited, StepName};
use crate::{StepError, StepFailure, stored::item_ids::ItemIds};

/// Runs the effects of one call of a durable function. **Put each effect in a step. Code outside steps may run again.**
///
/// A retry runs the function from the top, and a step that has finished returns its stored result. So return a definite
/// refusal, such as a declined card, as `Declined`: any other error means that the outcome is unknown.
///
/// `E` is the error that the steps' functions return: `StepFailure`, or your own with `Client::durable_with`.
/// Clones are cheap. Run steps side by side with `map`.
pub struct Steps<E = StepFailure> {
    attempt: Arc<Attempt>,
    ids: ItemIds,
    error: PhantomData<fn() -> E>,
}

impl<E> Steps<E> {
    fn new(attempt: Arc<Attempt>) -> Self {
        Self { attempt, ids: ItemIds::default(), error: PhantomData }
    }

    /// The steps of one item of a loop. Its id must be the same in every attempt, so it is never the index in a
    /// `HashMap` or a `HashSet`. A `for` loop must also keep its order, so sort those first, or use `map`. In a nested
    /// loop, call it again.
    #[must_use]
    pub fn item(&self, id: impl fmt::Display) -> Self {
        Self { ids: self.ids.clone().and(&id.to_string()), ..Self::new(Arc::clone(&self.attempt)) }
    }

    /// Whether this call takes a step that a deploy has inserted. It is false for a call that has passed the step's place,
    /// which would otherwise be held. It stores nothing, so it can be removed once the older calls have ended.
    ///
    /// # Errors
    /// Unless it is asked once for each step, while no step runs. After true, that step must begin next.
    pub fn added(&self, name: &str) -> Result<bool, StepError> {
        self.attempt.added(self.name(name))
    }

    fn awaited(&self, name: &str) -> Awaited {
        Awaited(Some((self.attempt.clone(), name.to_owned())))
    }

    fn name<'a>(&'a self, name: &'a str) -> StepName<'a> {
        StepName { name, key: self.ids.key(self.attempt.downstream_key()), item: self.ids.text() }
    }

    /// Adds a label that is recorded with the call's next write, such as its order number. `semel find` finds the call
    /// by it. Call it outside a step, so that a retry adds it too.
    pub fn label(&self, name: impl Into<String>, value: impl fmt::Display) {
        self.attempt.label(name.into(), value.to_string());
    }
}

impl<E> Clone for Steps<E> {
    fn clone(&self) -> Self {
        Self { ids: self.ids.clone(), ..Self::new(Arc::clone(&self.attempt)) }
    }
}

impl<E> fmt::Debug for Steps<E> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Steps").finish_non_exhaustive()
    }
}

/// The key of a `resend` step as a UUID, for a provider that takes no other keys.
pub fn downstream_uuid(key: &str) -> String {
    crate::stored::downstream::downstream_uuid(key, "")
}

//! The step with any number of items.

use std::time::Duration;

use super::Steps;
use crate::{Counts, IntoFailure, StepError};

impl<E: IntoFailure> Steps<E> {
    /// One step that calls the function for any number of items, one after the other, and counts them. Each item comes
    /// with its id, which is never its position. The function also gets a key for a provider.
    ///
    /// Every attempt reads the items anew, and skips those that have an outcome. An item that returns
    /// [`Declined`](crate::Declined) is counted, and [`NoEffect`](crate::NoEffect) ends the attempt. After any other error
    /// the item is held, and the others go on. The step ends when every item has an outcome.
    ///
    /// # Errors
    /// See [`StepError`].
    pub fn each<T: Clone, F: Future<Output = Result<(), E>>>(
        &self,
        name: &str,
        items: impl IntoIterator<Item = (String, T)>,
        function: impl FnMut(T, String) -> F,
    ) -> impl Future<Output = Result<Counts, StepError>> {
        self.awaited(name)
            .then(async move { Box::pin(self.attempt.each(self.name(name), None, items.into_iter(), function)).await })
    }

    /// Like [`each`](Self::each), but an item whose outcome is unknown is sent again, as in [`resend`](Self::resend).
    ///
    /// # Errors
    /// See [`StepError`].
    pub fn resend_each<T: Clone, F: Future<Output = Result<(), E>>>(
        &self,
        name: &str,
        within: Duration,
        items: impl IntoIterator<Item = (String, T)>,
        function: impl FnMut(T, String) -> F,
    ) -> impl Future<Output = Result<Counts, StepError>> {
        self.awaited(name).then(async move {
            Box::pin(self.attempt.each(self.name(name), Some(within), items.into_iter(), function)).await
        })
    }
}

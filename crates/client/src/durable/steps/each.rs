//! The step with any number of items.

use std::{fmt, hash::Hash, time::Duration};

use futures_util::{
    Stream, StreamExt,
    stream::{self, Fuse, Iter, Map},
};

use super::Steps;
use crate::{Counts, IntoFailure, StepError, StepFailure, durable::each::Terms};

/// The items of [`Steps::each`], each with its id. They can be:
///
/// - a collection or an iterator of `(String, T)`
/// - the same of `Result<(String, T), E>`
/// - a `Stream` of `Result<(String, T), E>`
///
/// After an error, nothing more is read, and the items before it still run. [`Later`](crate::Later) then pauses the
/// step, and any other error fails the attempt. `S` tells the three forms apart, and is always inferred.
#[diagnostic::on_unimplemented(
    note = "pass an iterator of `(String, T)`, or an iterator or a stream of `Result<(String, T), {E}>`; the string is \
            the item's id"
)]
pub trait Items<T, E, S> {
    #[doc(hidden)]
    fn into_stream(self) -> S;
}

type Infallible<I, T, E> = Map<Iter<I>, fn((String, T)) -> Result<(String, T), E>>;

impl<T, E, I: IntoIterator<Item = (String, T)>> Items<T, E, Infallible<I::IntoIter, T, E>> for I {
    fn into_stream(self) -> Infallible<I::IntoIter, T, E> {
        stream::iter(self).map(Ok)
    }
}

impl<T, E, I: IntoIterator<Item = Result<(String, T), E>>> Items<T, E, Iter<I::IntoIter>> for I {
    fn into_stream(self) -> Iter<I::IntoIter> {
        stream::iter(self)
    }
}

impl<T, E, S: Stream<Item = Result<(String, T), E>>> Items<T, E, Fuse<S>> for S {
    fn into_stream(self) -> Fuse<S> {
        self.fuse()
    }
}

impl<E: IntoFailure> Steps<E> {
    /// One step that calls the function for any number of [items](Items), and counts them. Each item comes with its id,
    /// which is never its position. The function also gets a key for a provider. An item ends before the next is read,
    /// unless you set a [`limit`](Self::limit).
    ///
    /// Every attempt reads the items anew, and skips those that have an outcome. An item is like a [`once`](Self::once)
    /// step, but the others go on if it fails. The step ends when every item has an outcome.
    ///
    /// Items with one id run once. If their hashes differ, the call is held after the other items have run.
    ///
    /// ```no_run
    /// # use std::time::Duration;
    /// # use semel_client::{CallError, Client, Later, StepFailure};
    /// # #[derive(Clone, Hash)]
    /// # struct User { id: u64 }
    /// # async fn subscribers() -> std::io::Result<Vec<User>> { Ok(Vec::new()) }
    /// # async fn send_mail(_: User) -> Result<(), StepFailure> { Ok(()) }
    /// # fn is_night() -> bool { false }
    /// # async fn example(semel: Client) -> Result<(), Box<dyn std::error::Error>> {
    /// let newsletter = semel.durable("newsletter", async |steps, ()| {
    ///     let users = subscribers().await?.into_iter().map(|user| {
    ///         if is_night() {
    ///             return Err(Later::new(Duration::from_hours(1)).into()); // Pauses the step.
    ///         }
    ///         Ok((user.id.to_string(), user))
    ///     });
    ///     Ok(steps.limit(16).each("mail", users, |user, _key| send_mail(user)).await?.done)
    /// })?;
    /// semel.start_worker();
    /// newsletter.start("spring", "editor", ()).await?;
    ///
    /// if let Err(CallError::Pending(pending)) = newsletter.result("spring", "editor", Duration::ZERO).await {
    ///     println!("{} sent so far", pending.counts().get("mail").map_or(0, |counts| counts.done));
    /// }
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    /// See [`StepError`].
    pub fn each<T: Clone + Hash, F, S>(
        &self,
        name: &str,
        items: impl Items<T, E, S>,
        function: impl FnMut(T, String) -> F,
    ) -> impl Future<Output = Result<Counts, StepError>>
    where
        F: Future<Output = Result<(), E>>,
        S: Stream<Item = Result<(String, T), E>>,
    {
        self.run_each(name, Terms { limit: 1, window: None }, items.into_stream(), function)
    }

    /// Like [`each`](Self::each), but an item whose outcome is unknown is sent again, as in [`resend`](Self::resend).
    ///
    /// # Errors
    /// See [`StepError`].
    pub fn resend_each<T: Clone + Hash, F, S>(
        &self,
        name: &str,
        within: Duration,
        items: impl Items<T, E, S>,
        function: impl FnMut(T, String) -> F,
    ) -> impl Future<Output = Result<Counts, StepError>>
    where
        F: Future<Output = Result<(), E>>,
        S: Stream<Item = Result<(String, T), E>>,
    {
        self.run_each(name, Terms { limit: 1, window: Some(within) }, items.into_stream(), function)
    }

    /// For a step that runs up to so many items at once, from 1 to 128. A deploy may change the number. The items share
    /// the step's task, and a crash leaves at most that many of them without an outcome.
    #[must_use]
    pub fn limit(&self, items: usize) -> LimitedSteps<'_, E> {
        LimitedSteps { steps: self, limit: items }
    }

    fn run_each<T: Clone + Hash, F: Future<Output = Result<(), E>>>(
        &self,
        name: &str,
        terms: Terms,
        items: impl Stream<Item = Result<(String, T), E>>,
        function: impl FnMut(T, String) -> F,
    ) -> impl Future<Output = Result<Counts, StepError>> {
        self.awaited(name)
            .then(async move { Box::pin(self.attempt.each(self.name(name), terms, items, function)).await })
    }
}

/// Steps whose items run side by side, from [`Steps::limit`].
pub struct LimitedSteps<'a, E = StepFailure> {
    steps: &'a Steps<E>,
    limit: usize,
}

impl<E> Clone for LimitedSteps<'_, E> {
    fn clone(&self) -> Self {
        *self
    }
}

impl<E> Copy for LimitedSteps<'_, E> {}

impl<E> fmt::Debug for LimitedSteps<'_, E> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("LimitedSteps").field("limit", &self.limit).finish_non_exhaustive()
    }
}

impl<E: IntoFailure> LimitedSteps<'_, E> {
    /// See [`Steps::each`].
    ///
    /// # Errors
    /// See [`StepError`].
    pub fn each<T: Clone + Hash, F, S>(
        self,
        name: &str,
        items: impl Items<T, E, S>,
        function: impl FnMut(T, String) -> F,
    ) -> impl Future<Output = Result<Counts, StepError>>
    where
        F: Future<Output = Result<(), E>>,
        S: Stream<Item = Result<(String, T), E>>,
    {
        self.steps.run_each(name, Terms { limit: self.limit, window: None }, items.into_stream(), function)
    }

    /// See [`Steps::resend_each`].
    ///
    /// # Errors
    /// See [`StepError`].
    pub fn resend_each<T: Clone + Hash, F, S>(
        self,
        name: &str,
        within: Duration,
        items: impl Items<T, E, S>,
        function: impl FnMut(T, String) -> F,
    ) -> impl Future<Output = Result<Counts, StepError>>
    where
        F: Future<Output = Result<(), E>>,
        S: Stream<Item = Result<(String, T), E>>,
    {
        self.steps.run_each(name, Terms { limit: self.limit, window: Some(within) }, items.into_stream(), function)
    }
}

//! The kinds of step, and the helper that runs steps side by side.

use std::time::Duration;

use serde::{Serialize, de::DeserializeOwned};

use super::Steps;
#[cfg(feature = "postgres")]
use crate::receipts::{Database, Receipts};
use crate::{
    Check, Checked, Client, Durable, Error, IntoFailure, StepError, StepFailure,
    durable::{NoCheck, side_by_side},
    values::results::Method,
};

impl Client {
    /// Registers a durable function. After a failure, a [worker](Self::start_worker) or a retry runs it from the top,
    /// and each finished step returns its stored result. So **put each effect, and each read that a later step uses, in
    /// a step.** Each attempt calls a clone of the closure. A result that doesn't read back from JSON as an equal value is
    /// not stored, and every caller gets [`StepError::NoValue`].
    ///
    /// ```no_run
    /// # use std::time::Duration;
    /// # use semel_client::{Client, StepFailure};
    /// # async fn price_of(_: &str) -> Result<u64, StepFailure> { Ok(1) }
    /// # async fn pay(_: u64, key: String) -> Result<String, StepFailure> { Ok(key) }
    /// # async fn mail(_: &str) -> Result<(), StepFailure> { Ok(()) }
    /// # async fn example(semel: Client, key: &str, user: i64) -> Result<(), Box<dyn std::error::Error>> {
    /// let checkout = semel.durable("checkout", async move |steps, item: String| {
    ///     let price = steps.retry("price", || price_of(&item)).await?;
    ///     let charge = steps.resend("charge", Duration::from_hours(23), |key| pay(price, key)).await?;
    ///     steps.optional().once("mail", || mail(&charge)).await?;
    ///     Ok(charge)
    /// })?;
    /// semel.start_worker();
    ///
    /// let charge = checkout.call(key, user, "tea".to_owned()).await?;
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    /// [`Error::Configuration`] if the name is invalid, or this client has it already.
    pub fn durable<I, O, F>(
        &self,
        name: &str,
        function: impl FnOnce(Steps, I) -> F + Clone + Send + Sync + 'static,
    ) -> Result<Durable<I, O>, Error>
    where
        I: Serialize + DeserializeOwned + PartialEq,
        O: Serialize + DeserializeOwned + PartialEq,
        F: Future<Output = Result<O, StepFailure>> + Send + 'static,
    {
        self.durable_with(name, function)
    }

    /// Like [`durable`](Self::durable), for a function whose steps and body return your own error type `E`, or
    /// `anyhow::Error`. See [`IntoFailure`].
    ///
    /// # Errors
    /// [`Error::Configuration`] if the name is invalid, or this client has it already.
    pub fn durable_with<E, I, O, F>(
        &self,
        name: &str,
        function: impl FnOnce(Steps<E>, I) -> F + Clone + Send + Sync + 'static,
    ) -> Result<Durable<I, O>, Error>
    where
        E: IntoFailure,
        I: Serialize + DeserializeOwned + PartialEq,
        O: Serialize + DeserializeOwned + PartialEq,
        F: Future<Output = Result<O, E>> + Send + 'static,
    {
        Durable::register(self, name, move |attempt, input| function(Steps::new(attempt), input))
    }
}

impl<E: IntoFailure> Steps<E> {
    /// Calls the function until one attempt has stored its result. Use it for reads, random ids, the time, and calls that
    /// are harmless to repeat.
    ///
    /// # Errors
    /// See [`StepError`].
    pub fn retry<T, F>(&self, name: &str, function: impl FnOnce() -> F) -> impl Future<Output = Result<T, StepError>>
    where
        T: Serialize + DeserializeOwned + PartialEq,
        F: Future<Output = Result<T, E>>,
    {
        required(self.run(name, Method::Retry, false, |_| function(), None::<NoCheck<T, E>>))
    }

    /// Calls the function with a key, which it must send to a provider as its idempotency key. After a failure it is
    /// called again with the same key, `within` the time for which the provider remembers keys.
    ///
    /// # Errors
    /// See [`StepError`].
    pub fn resend<T, F>(
        &self,
        name: &str,
        within: Duration,
        function: impl FnOnce(String) -> F,
    ) -> impl Future<Output = Result<T, StepError>>
    where
        T: Serialize + DeserializeOwned + PartialEq,
        F: Future<Output = Result<T, E>>,
    {
        required(self.run(name, Method::Resend(within), false, function, None::<NoCheck<T, E>>))
    }

    /// Calls the function at most once. After a failure the step is held until it is resolved, and so is its call.
    ///
    /// # Errors
    /// See [`StepError`].
    pub fn once<T, F>(&self, name: &str, function: impl FnOnce() -> F) -> impl Future<Output = Result<T, StepError>>
    where
        T: Serialize + DeserializeOwned + PartialEq,
        F: Future<Output = Result<T, E>>,
    {
        required(self.run(name, Method::Once, false, |_| function(), None::<NoCheck<T, E>>))
    }

    /// Like [`once`](Self::once). After a failure, the check asks the provider in place of a person.
    ///
    /// ```no_run
    /// # use std::time::Duration;
    /// # use semel_client::{Check, Checked, StepFailure, Steps};
    /// # async fn book(_: u64) -> Result<String, StepFailure> { Ok(String::new()) }
    /// # async fn find_parcel(_: u64) -> std::io::Result<Option<String>> { Ok(None) }
    /// # async fn example(steps: Steps, order: u64) -> Result<(), StepFailure> {
    /// let check = Check::new(Duration::from_mins(5), async |_key| {
    ///     Ok(find_parcel(order).await?.map_or(Checked::NotFound, Checked::Found))
    /// });
    /// let parcel = steps.once_checked("ship", || book(order), check).await?;
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    /// See [`StepError`].
    pub fn once_checked<T, F, G>(
        &self,
        name: &str,
        function: impl FnOnce() -> F,
        check: Check<impl FnOnce(String) -> G>,
    ) -> impl Future<Output = Result<T, StepError>>
    where
        T: Serialize + DeserializeOwned + PartialEq,
        F: Future<Output = Result<T, E>>,
        G: Future<Output = Result<Checked<T>, E>>,
    {
        required(self.run(name, Method::Once, false, |_| function(), Some(check)))
    }

    /// Like [`resend`](Self::resend). The check runs before each repeat, and after the window.
    ///
    /// # Errors
    /// See [`StepError`].
    pub fn resend_checked<T, F, G>(
        &self,
        name: &str,
        within: Duration,
        function: impl FnOnce(String) -> F,
        check: Check<impl FnOnce(String) -> G>,
    ) -> impl Future<Output = Result<T, StepError>>
    where
        T: Serialize + DeserializeOwned + PartialEq,
        F: Future<Output = Result<T, E>>,
        G: Future<Output = Result<Checked<T>, E>>,
    {
        required(self.run(name, Method::Resend(within), false, function, Some(check)))
    }

    /// For a step that the call can do without.
    #[must_use]
    pub fn optional(&self) -> OptionalSteps<E> {
        OptionalSteps(self.clone())
    }

    /// Runs the function for each item, up to `limit` at once, and waits for all of them. Returns their results in the
    /// order of the items. For more than 256 items, use [`each`](Self::each).
    ///
    /// ```no_run
    /// # use semel_client::{StepFailure, Steps};
    /// # struct Line { sku: String }
    /// # async fn ship(_: &Line) -> Result<String, StepFailure> { Ok(String::new()) }
    /// # async fn example(steps: Steps, lines: Vec<Line>) -> Result<(), StepFailure> {
    /// let parcels = steps.map(&lines, 4, async |line| Ok(steps.item(&line.sku).once("ship", || ship(line)).await?)).await?;
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    /// The first error in the order of the items, or else the first refusal. So an undo overtakes no effect.
    pub fn map<I: IntoIterator, T, F>(
        &self,
        items: I,
        limit: usize,
        function: impl FnMut(I::Item) -> F,
    ) -> impl Future<Output = Result<Vec<T>, StepError>>
    where
        F: Future<Output = Result<T, E>>,
    {
        // A future that held the iterator or the closure might not be `Send` for all their lifetimes.
        let items: Vec<_> = items.into_iter().map(function).collect();
        let room = self.attempt.check_room(items.len());
        self.awaited("map").then(async move { side_by_side(room.map(|()| items)?, limit).await })
    }

    /// An optional step has no value.
    fn run<T, F, C, G>(
        &self,
        name: &str,
        method: Method,
        is_optional: bool,
        function: impl FnOnce(String) -> F,
        check: Option<Check<C>>,
    ) -> impl Future<Output = Result<Option<T>, StepError>>
    where
        T: Serialize + DeserializeOwned + PartialEq,
        F: Future<Output = Result<T, E>>,
        C: FnOnce(String) -> G,
        G: Future<Output = Result<Checked<T>, E>>,
    {
        let step =
            async move { Box::pin(self.attempt.step(self.name(name), method, is_optional, function, check)).await };
        self.awaited(name).then(step)
    }
}

async fn required<T>(step: impl Future<Output = Result<Option<T>, StepError>>) -> Result<T, StepError> {
    Ok(step.await?.expect("only an optional step has no value"))
}

#[cfg(feature = "postgres")]
impl<E: IntoFailure> Steps<E> {
    /// Calls the function in a transaction that also stores its result, and commits it. After a failure, a retry finds
    /// that result or runs the transaction. [`Declined`](crate::Declined) undoes the function's writes, and is stored
    /// instead. The other rules are those of [`Receipts::run`].
    ///
    /// # Errors
    /// See [`StepError`].
    pub fn transaction<T: Serialize + DeserializeOwned + PartialEq>(
        &self,
        name: &str,
        receipts: &Receipts,
        db: &mut tokio_postgres::Client,
        function: impl AsyncFnOnce(&mut tokio_postgres::Transaction<'_>) -> Result<T, E>,
    ) -> impl Future<Output = Result<T, StepError>> {
        self.awaited(name).then(crate::durable::in_transaction(async move {
            Box::pin(self.attempt.transaction(self.name(name), receipts, db, function)).await
        }))
    }

    /// Like [`transaction`](Self::transaction), through any library for PostgreSQL. With the feature `sqlx`, `db` can be
    /// a `PgPool`. A replay takes no connection, and old receipts are [deleted](Receipts::keep_clean) every hour.
    ///
    /// # Errors
    /// See [`StepError`].
    pub fn transaction_in<T: Serialize + DeserializeOwned + PartialEq, D: Database>(
        &self,
        name: &str,
        receipts: &Receipts,
        db: &D,
        function: impl AsyncFnOnce(&mut D::Transaction) -> Result<T, E>,
    ) -> impl Future<Output = Result<T, StepError>> {
        self.awaited(name).then(crate::durable::in_transaction(async move {
            crate::durable::tables::Tables::add(&self.attempt.link, name, receipts, db);
            Box::pin(self.attempt.transaction_in(self.name(name), receipts, db, function)).await
        }))
    }
}

/// Steps that the call can do without, from [`Steps::optional`].
///
/// One that fails waits in the queue by itself, and the call goes on. They always return `None`, because a worker may run
/// them after the result.
///
/// Each method is like that of [`Steps`], and fails only if the step is misplaced or could not be claimed.
pub struct OptionalSteps<E = StepFailure>(Steps<E>);

impl<E> Clone for OptionalSteps<E> {
    fn clone(&self) -> Self {
        Self(self.0.clone())
    }
}

impl<E> std::fmt::Debug for OptionalSteps<E> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_tuple("OptionalSteps").field(&self.0).finish()
    }
}

impl<E: IntoFailure> OptionalSteps<E> {
    /// See [`Steps::retry`].
    pub fn retry<T, F>(
        &self,
        name: &str,
        function: impl FnOnce() -> F,
    ) -> impl Future<Output = Result<Option<T>, StepError>>
    where
        T: Serialize + DeserializeOwned + PartialEq,
        F: Future<Output = Result<T, E>>,
    {
        self.0.run(name, Method::Retry, true, |_| function(), None::<NoCheck<T, E>>)
    }

    /// See [`Steps::resend`].
    pub fn resend<T, F>(
        &self,
        name: &str,
        within: Duration,
        function: impl FnOnce(String) -> F,
    ) -> impl Future<Output = Result<Option<T>, StepError>>
    where
        T: Serialize + DeserializeOwned + PartialEq,
        F: Future<Output = Result<T, E>>,
    {
        self.0.run(name, Method::Resend(within), true, function, None::<NoCheck<T, E>>)
    }

    /// See [`Steps::once`].
    pub fn once<T, F>(
        &self,
        name: &str,
        function: impl FnOnce() -> F,
    ) -> impl Future<Output = Result<Option<T>, StepError>>
    where
        T: Serialize + DeserializeOwned + PartialEq,
        F: Future<Output = Result<T, E>>,
    {
        self.0.run(name, Method::Once, true, |_| function(), None::<NoCheck<T, E>>)
    }

    /// See [`Steps::once_checked`].
    pub fn once_checked<T, F, G>(
        &self,
        name: &str,
        function: impl FnOnce() -> F,
        check: Check<impl FnOnce(String) -> G>,
    ) -> impl Future<Output = Result<Option<T>, StepError>>
    where
        T: Serialize + DeserializeOwned + PartialEq,
        F: Future<Output = Result<T, E>>,
        G: Future<Output = Result<Checked<T>, E>>,
    {
        self.0.run(name, Method::Once, true, |_| function(), Some(check))
    }

    /// See [`Steps::resend_checked`].
    pub fn resend_checked<T, F, G>(
        &self,
        name: &str,
        within: Duration,
        function: impl FnOnce(String) -> F,
        check: Check<impl FnOnce(String) -> G>,
    ) -> impl Future<Output = Result<Option<T>, StepError>>
    where
        T: Serialize + DeserializeOwned + PartialEq,
        F: Future<Output = Result<T, E>>,
        G: Future<Output = Result<Checked<T>, E>>,
    {
        self.0.run(name, Method::Resend(within), true, function, Some(check))
    }
}

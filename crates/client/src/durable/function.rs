//! A durable function, and what its caller gets.

use std::{fmt, marker::PhantomData, sync::Arc, time::Duration};

use futures_util::FutureExt;
use semel_core::refusal::Effect;
use semel_proto::wire;
use serde::{Serialize, de::DeserializeOwned};
use tracing::Instrument;

use super::{
    CallError,
    attempt::{self, Body},
    input::Input,
    names,
};
use crate::{
    Client, Done, Error, Operation, Outcome, StepError, StepFailure, Steps,
    steps::{is_in_transaction, results},
    with_traceparent,
};

const FORMER_NAMES_MAX: usize = 4;
/// How long a second click waits for the first.
const WAIT: Duration = Duration::from_secs(5);

/// A function from `I` to `O` whose input, steps and result are stored. See [`Client::durable`]. Clones are cheap.
pub struct Durable<I, O> {
    client: Client,
    /// The current name, and then the former ones.
    names: Arc<[String]>,
    body: Body,
    types: PhantomData<fn(I) -> O>,
}

impl Client {
    /// Registers a durable function. After a failure, a [worker](Self::start_worker) or a retry runs it from the top,
    /// and each finished step returns its stored result. So **put each effect, and each read that a later step uses, in
    /// a step.** Each attempt calls a clone of the closure.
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
        O: Serialize + DeserializeOwned,
        F: Future<Output = Result<O, StepFailure>> + Send + 'static,
    {
        let body: Body = Arc::new(move |name, steps, input| {
            let running = function.clone()(steps, input.restore(name)?);
            Ok(async move { running.await.map(|value| results::outcome_of(serde_json::to_string(&value).ok())) }
                .boxed())
        });
        self.link.functions.add(name, &body)?;
        Ok(Durable { client: self.clone(), names: [name.to_owned()].into(), body, types: PhantomData })
    }
}

impl<I: Serialize + DeserializeOwned + PartialEq, O: DeserializeOwned> Durable<I, O> {
    /// Adds a former name of the function, or the route that it replaces, such as `POST /checkout`. A key that has run
    /// under that name does not run again.
    ///
    /// # Errors
    /// [`Error::Configuration`] for a fifth name, one that another function has, or a route with path parameters.
    pub fn formerly(mut self, name: &str) -> Result<Self, Error> {
        if self.names.len() > FORMER_NAMES_MAX {
            return Err(Error::setting("formerly", format!("list at most {FORMER_NAMES_MAX} names")));
        }
        if names::is_template(name) {
            let problem = format!(
                "the keys of {name:?} are stored under each request's own path; give the route a fixed operation \
                 without parameters first, and list that once the older keys have expired"
            );
            return Err(Error::setting("formerly", problem));
        }
        // Open calls keep their former name.
        if !self.names.iter().any(|own| own == name) {
            self.client.link.functions.add(name, &self.body)?;
        }
        self.names = self.names.iter().cloned().chain([name.to_owned()]).collect();
        Ok(self)
    }

    /// Runs the function once for this key and principal, or returns its stored result. The principal is the caller's
    /// id, or `"anonymous"` if there are no users. Dropping the future ends only the wait, and the function goes on.
    ///
    /// # Errors
    /// See [`CallError`].
    pub async fn call(&self, key: impl AsRef<[u8]>, principal: impl fmt::Display, input: I) -> Result<O, CallError> {
        let (link, name) = (&self.client.link, &self.names[0]);
        let nobody = link.options.principal.as_deref().unwrap_or_default();
        let named = names::identify(&self.names, key.as_ref(), &principal.to_string(), nobody)?;
        let input = Input::keep(name, &input)?;
        if is_in_transaction() {
            let problem = "a rollback would not undo a durable function; call it outside the transaction step";
            return Err(CallError::Other(StepError::semel(name, Error::setting("durable", problem))));
        }
        let claim = wire::ClaimRequest { durable: Some(true), fingerprints: input.fingerprints.clone(), ..named };
        let operation = Operation::of_request(Arc::clone(link), claim).with_steps().keep_json(&input.json).wait(WAIT);
        let call = claim_and_run(operation, Arc::clone(&self.body), input).in_current_span();
        let task = tokio::spawn(with_traceparent(link.options.telemetry.traceparent(), call.boxed()));
        let outcome = task.await.map_err(|error| CallError::pending(StepFailure::from(error).named(name)))??;
        results::value_of(name, &outcome).map_err(|error| match error {
            StepError::Declined(refusal) => CallError::Declined(refusal),
            error => CallError::Other(error),
        })
    }
}

async fn claim_and_run(operation: Operation, body: Body, input: Input) -> Result<Outcome, CallError> {
    let name = operation.name().to_owned();
    let found = operation.claim().await.map_err(|error| match error.effect() {
        Effect::None => CallError::Other(StepError::semel(&name, error)),
        _ => CallError::interrupted(&name, error),
    })?;
    match found.owned() {
        Ok(claim) => attempt::run(claim, body, input).await,
        Err(done) => match *done {
            Done::Ran(outcome) | Done::Replayed(outcome) => Ok(outcome),
            Done::InProgress(_) | Done::Indeterminate(_) => {
                Err(CallError::pending(StepError::NoOutcome { name, done }))
            }
            Done::Conflict(_) | Done::Expired(_) => Err(CallError::Other(StepError::NoOutcome { name, done })),
        },
    }
}

impl<I, O> Clone for Durable<I, O> {
    fn clone(&self) -> Self {
        Self { client: self.client.clone(), names: self.names.clone(), body: self.body.clone(), types: PhantomData }
    }
}

impl<I, O> fmt::Debug for Durable<I, O> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Durable").field("name", &self.names[0]).finish_non_exhaustive()
    }
}

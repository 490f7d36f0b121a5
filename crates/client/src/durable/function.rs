//! A durable function, and what its caller gets.

use std::{fmt, marker::PhantomData, sync::Arc, time::Duration};

use futures_util::FutureExt;
use semel_core::refusal::Code;
use semel_proto::v1;
use serde::{Serialize, de::DeserializeOwned};
use tokio::time::{Instant, sleep_until};
use tracing::Instrument;

use super::{
    Attempt, CallStatus,
    attempt::CURRENT,
    calls::{self, Body},
    link::call_as_step,
};
use crate::{
    CallError, Client, Error, IntoFailure, Outcome, StepError, StepFailure,
    stored::{input::Input, message_key::message_key, names},
    transport::{leader::Node, link::ms, retry::Kind},
    values::{results, value::lossless_json},
    with_traceparent,
};

const FORMER_NAMES_MAX: usize = 4;
/// The least time between two questions for a result, if the node does not wait.
const RESULT_PAUSE: Duration = Duration::from_millis(200);

/// A function from `I` to `O` whose input, steps and result are stored. See [`Client::durable`]. Clones are cheap.
pub struct Durable<I, O> {
    client: Client,
    /// The current name, and then the former ones.
    names: Arc<[String]>,
    body: Body,
    types: PhantomData<fn(I) -> O>,
}

impl<I: Serialize + DeserializeOwned + PartialEq, O: DeserializeOwned> Durable<I, O> {
    pub(crate) fn register<E: IntoFailure, F>(
        client: &Client,
        name: &str,
        function: impl FnOnce(Arc<Attempt>, I) -> F + Clone + Send + Sync + 'static,
    ) -> Result<Self, Error>
    where
        O: Serialize + PartialEq,
        F: Future<Output = Result<O, E>> + Send + 'static,
    {
        let body: Body = Arc::new(move |attempt, stored, given| {
            // A retry has the same fingerprint, so it can differ only in empty fields and in their order.
            let name = &attempt.record.operation;
            let input = stored.restore(name).or_else(|error| given.ok_or(error)?.restore(name))?;
            let running = function.clone()(attempt, input);
            let outcome_of = |value: O| {
                let json = lossless_json(&value);
                if json.is_none() {
                    tracing::error!(
                        "a result is not stored, because JSON would change it; remove NaN and skipped fields"
                    );
                }
                results::outcome_of(json)
            };
            Ok(async move { running.await.map(outcome_of).map_err(E::into_failure) }.boxed())
        });
        client.link.functions().add(name, &body)?;
        let names: Arc<[String]> = [name.to_owned()].into();
        super::lock(&client.link.function_names).push(Arc::clone(&names));
        Ok(Self { client: client.clone(), names, body, types: PhantomData })
    }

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
                "the keys of {name:?} are stored under each request's own path, so a function can't find them; first \
                 give the route's layer an `operation`, with this path in its `formerly`; once the old keys have \
                 expired, list that operation here, and take the layer off the route"
            );
            return Err(Error::setting("formerly", problem));
        }
        // Open calls keep their former name.
        if !self.names.iter().any(|own| own == name) {
            self.client.link.functions().add(name, &self.body)?;
        }
        self.names = self.names.iter().cloned().chain([name.to_owned()]).collect();
        super::lock(&self.client.link.function_names).push(Arc::clone(&self.names));
        Ok(self)
    }

    /// Runs the function once for this key and principal, or returns its stored result. The principal is the caller's
    /// id, or `"anonymous"` if there are no users. Dropping the future ends only the wait, and the function goes on.
    ///
    /// In the task of another durable function, the call is a step of that one.
    ///
    /// # Errors
    /// See [`CallError`].
    pub async fn call(&self, key: impl AsRef<[u8]>, principal: impl fmt::Display, input: I) -> Result<O, CallError> {
        let claim = self.claim(key.as_ref(), &principal.to_string(), &input)?;
        self.value_of(&self.send(claim).await?)
    }

    /// Records the call and leaves it to a [worker](Client::start_worker), so that you can answer 202 at once.
    ///
    /// # Errors
    /// See [`CallError`]. After `Pending`, start it again.
    pub async fn start(&self, key: impl AsRef<[u8]>, principal: impl fmt::Display, input: I) -> Result<(), CallError> {
        let claim = self.claim(key.as_ref(), &principal.to_string(), &input)?;
        self.send(v1::ClaimRequest { start: Some(true), ..claim }).await.map(drop)
    }

    /// Returns what [`call`](Self::call) would, without running anything. It waits for an open call for up to `wait`.
    ///
    /// # Errors
    /// See [`CallError`]. A key that this principal has not used is `Invalid`, with the code `NotFound`.
    pub async fn result(
        &self,
        key: impl AsRef<[u8]>,
        principal: impl fmt::Display,
        wait: Duration,
    ) -> Result<O, CallError> {
        let (link, name, until) = (&self.client.link, &self.names[0], Instant::now() + wait.min(results::WAIT_MAX));
        let mut record = names::identify(&self.names, key.as_ref(), known_user(&principal.to_string()), "")?.record;
        link.options.name(&mut record);
        loop {
            // The node must answer within the time limit of one try.
            let asked_at = Instant::now();
            let wait = until.saturating_duration_since(asked_at).min(link.options.attempt / 2);
            let request = v1::ResultRequest {
                record: record.clone(),
                formerly: self.names[1..].to_vec(),
                wait_ms: Some(ms(wait)),
            };
            let ask = |node: Arc<Node>, request| async move { node.calls().result(request).await };
            let answer =
                link.call("result", Kind::Ordinary, request, ask).await.map_err(|error| match error.code() {
                    Some(code @ Code::NotFound) => {
                        CallError::Invalid { code, problem: "no call of this principal has this key" }
                    }
                    _ => CallError::Other(StepError::semel(name, error)),
                })?;
            if answer.answer() != v1::Answer::InProgress || answer.held.is_some() || wait.is_zero() {
                return self.value_of(&calls::outcome_in(name, answer)?);
            }
            sleep_until(asked_at + wait.min(RESULT_PAUSE)).await;
        }
    }

    /// Tells whether the call is running, waiting or held, and names its steps.
    ///
    /// # Errors
    /// If the store can't be asked.
    pub async fn status(&self, key: impl AsRef<[u8]>, principal: impl fmt::Display) -> Result<CallStatus, Error> {
        let (record, formerly) = self.naming(key.as_ref(), principal.to_string());
        self.client
            .status_answer(v1::StatusRequest { record, formerly, stored_principal: None })
            .await
            .map(CallStatus::of_message)
    }

    /// Like [`Client::wake`], for the call with this key. Returns whether that is open and not held.
    ///
    /// # Errors
    /// If the store can't be asked.
    pub async fn wake(&self, key: impl AsRef<[u8]>, principal: impl fmt::Display) -> Result<bool, Error> {
        let (record, formerly) = self.naming(key.as_ref(), principal.to_string());
        Ok(self.client.send_wake(v1::WakeRequest { record, formerly, ..Default::default() }).await? > 0)
    }

    /// The server derives the stored spellings, and takes the quotes off a header's value.
    fn naming(&self, key: &[u8], principal: String) -> (Option<v1::RecordId>, Vec<String>) {
        let is_quoted = key.starts_with(b"\"") && key.is_ascii();
        let key = if is_quoted { String::from_utf8_lossy(key).into_owned() } else { message_key(key) };
        let mut record =
            Some(v1::RecordId { tenant: None, operation: self.names[0].clone(), principal: Some(principal), key });
        self.client.link.options.name(&mut record);
        // A function with one name lists that, which tells the store that it is not misspelled.
        (record, self.names[usize::from(self.names.len() > 1)..].to_vec())
    }

    fn claim(&self, key: &[u8], principal: &str, input: &I) -> Result<v1::ClaimRequest, CallError> {
        let (link, name) = (&self.client.link, &self.names[0]);
        let named = names::identify(
            &self.names,
            key,
            known_user(principal),
            link.options.principal.as_deref().unwrap_or_default(),
        )?;
        let Input { json, fingerprints } = Input::keep(name, input)?;
        let context = link.options.context.as_ref().map_or(Ok(None), |hook| hook.capture());
        let context = context.map_err(|error| CallError::Other(StepError::semel(name, error)))?;
        Ok(calls::call_claim(link, v1::ClaimRequest { kept_request: Some(json), fingerprints, context, ..named }))
    }

    async fn send(&self, claim: v1::ClaimRequest) -> Result<Outcome, CallError> {
        let link = &self.client.link;
        let call = |claim, runner| {
            let slot = CURRENT.try_with(|(outer, _)| outer.call.slot.clone()).unwrap_or_default();
            let call =
                calls::claim_and_run(Arc::clone(link), Arc::clone(&self.body), claim, runner, slot).in_current_span();
            let task = tokio::spawn(with_traceparent(link.options.telemetry.traceparent(), call.boxed()));
            task.map(|ended| {
                ended.map_err(|error| CallError::pending(StepFailure::from(error).named(&self.names[0])))?
            })
        };
        call_as_step(link, &self.names, claim, call).boxed().await
    }

    fn value_of(&self, outcome: &Outcome) -> Result<O, CallError> {
        results::value_of(&self.names[0], outcome).map_err(|error| match error {
            StepError::Declined(refusal) => CallError::Declined(refusal),
            error => CallError::Other(error),
        })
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

/// An unset UUID names no user, so it is refused like an empty principal.
pub(super) fn known_user(principal: &str) -> &str {
    if super::rules::CALL_ZERO_UUIDS.iter().any(|zero| zero.eq_ignore_ascii_case(principal)) { "" } else { principal }
}

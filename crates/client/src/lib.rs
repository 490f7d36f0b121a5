//! The Rust client of Semel. It makes retries safe: each request takes effect at most once.
//!
//! [`Operation::run`] protects one effect, and the tower layer of the crate `semel` an HTTP route.
//!
//! ```no_run
//! # use semel_client::{Client, Error, Verdict};
//! # async fn charge(_: &str, _: &str) -> Verdict { Verdict::completed(201, "") }
//! # async fn example(semel: Client, key: &str, request: &str) -> Result<(), Error> {
//! let payment = semel.operation("charge.create").key(key).request_json(request);
//! let done = payment.run(async |claim| charge(request, claim.downstream_key()).await).await?;
//! # Ok(()) }
//! ```
//!
//! For several effects, put each in a step of a durable function, which needs the feature `serde`. After a crash, a retry
//! or the worker goes on from the step that it had reached.
//!
//! ```no_run
//! # #[cfg(feature = "serde")]
//! # mod example {
//! # use std::time::Duration;
//! # use semel_client::{Client, StepFailure};
//! # async fn price_of(_: &str) -> Result<u64, StepFailure> { Ok(1) }
//! # async fn pay(_: u64, key: String) -> Result<String, StepFailure> { Ok(key) }
//! # async fn mail(_: &str) -> Result<(), StepFailure> { Ok(()) }
//! # async fn example(semel: Client, key: &str, user: i64) -> Result<(), Box<dyn std::error::Error>> {
//! let checkout = semel.durable("checkout", async move |steps, item: String| {
//!     let price = steps.retry("price", || price_of(&item)).await?;
//!     let charge = steps.resend("charge", Duration::from_hours(23), |key| pay(price, key)).await?;
//!     steps.optional().once("mail", || mail(&charge)).await?;
//!     Ok(charge)
//! })?;
//! semel.start_worker();
//!
//! let charge = checkout.call(key, user, "tea".to_owned()).await?;
//! # Ok(()) } }
//! ```
//!
//! # What the client does for you
//!
//! - **Retries safely.** A call whose result is unknown is repeated with the same attempt id, fence or request id, within
//!   a deadline and a retry budget, with jittered backoff.
//! - **Starts a handler only when it owns the key**: after `begin` was acknowledged, and with at least 5% of the lease
//!   left by the local clocks.
//! - **Renews the lease** for as long as a [`Claim`] lives.
//! - **Reports dropped claims.** After an early return, a panic or a cancellation the key is released if nothing was
//!   started, and becomes indeterminate otherwise.
//! - **Keeps reporting through an outage**, in the background and without a time limit. [`Client::close`] waits for that.
//! - **Fails over** between nodes and follows the leader.
//! - **Fails fast in an outage.** After 4 s without an answer, one claim at a time probes the cluster, and the others
//!   fail at once as `unavailable`.
//! - **Detects a restore.** Answers from a different cluster are refused until [`Client::trust_cluster`] is called,
//!   unless [`Builder::follow_restores`] is set.
//!
//! Nothing is cached: every claim asks the cluster.
//!
//! # Where to look
//!
//! | To | Use |
//! | --- | --- |
//! | connect | [`Client::from_env`], [`Builder`] |
//! | run one effect once | [`Operation::run`], and [`Operation::on_failure`] for its retry after a failure |
//! | handle a message, or many rows | [`Operation::consume`], [`Import`] |
//! | write a durable function | `Client::durable`, or `durable_with` for your own error type (feature `serde`) |
//! | run its effects | `Steps` |
//! | write to PostgreSQL exactly once | the module `receipts` (feature `postgres`) |
//! | ask what became of a key, or cancel it | [`Operation::status`], [`Operation::cancel`] |
//! | settle unknown outcomes | [`Reconciler`] |
//! | collect metrics and traces | [`Builder::on_event`], [`Builder::spans`] |
//! | test your code | the module `testing` (feature `testing`) |

// The layers, from the lowest: page, values, stored, transport, reconcile, attempt, run, receipts, durable, resolver,
// builder, otel and testing. Each imports only those before it, which `tests/client/layers.rs` checks.
mod attempt;
mod builder;
#[cfg(feature = "serde")]
mod durable;
#[cfg(feature = "opentelemetry")]
mod otel;
#[doc(hidden)]
pub mod page;
#[cfg(feature = "postgres")]
pub mod receipts;
mod reconcile;
#[cfg(feature = "resolver")]
#[doc(hidden)]
pub mod resolver;
mod run;
mod stored;
#[cfg(feature = "testing")]
pub mod testing;
mod transport;
mod values;

#[cfg(all(test, feature = "server"))]
mod tests;

use std::time::Duration;

#[cfg(feature = "protocol")]
#[doc(hidden)]
pub use self::attempt::protocol;
pub use self::{
    attempt::Claim,
    builder::Builder,
    reconcile::{
        reconciler::{Finding, Pass, Reconciler},
        unresolved::Unresolved,
    },
    run::{Disposition, Former, Found, Import, ImportSummary, Operation},
    stored::message_key::message_key,
    transport::{
        client::Client,
        reading::{Listing, Watch},
        report_queue::Backlog,
        status::KeyStatus,
        telemetry::{Event, EventKind, with_traceparent},
    },
    values::{
        done::{Checkpoint, Conflict, Done, Expired, InProgress, Indeterminate},
        error::Error,
        outcome::{Body, Outcome, Verdict},
        recovery::{OnFailure, check_service},
    },
};
#[cfg(feature = "serde")]
pub use self::{
    durable::{
        Activity, CallStatus, Check, Checked, Durable, Items, LimitedSteps, OptionalSteps, Steps, downstream_uuid,
    },
    values::{
        results::{
            CallError, Counts, Declined, IntoFailure, Later, NeedsPerson, NoEffect, Pending, StepError, StepFailure,
        },
        value::ValueError,
    },
};

impl Client {
    /// Connects to one or more comma-separated endpoints, such as `http://127.0.0.1:7171`.
    ///
    /// # Errors
    /// [`Error::Unreachable`] if no node can be reached, [`Error::Configuration`] if an endpoint is invalid.
    pub async fn connect(endpoints: impl Into<String>) -> Result<Self, Error> {
        Self::builder().endpoint(endpoints).connect().await
    }

    /// Connects as the `SEMEL_*` environment variables say. See [`Builder::from_env`].
    ///
    /// # Errors
    /// [`Error::Unreachable`] if no node can be reached, [`Error::Configuration`] if a variable is invalid.
    pub async fn from_env() -> Result<Self, Error> {
        Builder::from_env()?.connect().await
    }

    /// Starts a client with custom settings.
    pub fn builder() -> Builder {
        Builder::default()
    }

    /// Stops new claims, waits up to the [drain time-out](Builder::drain_timeout) for running handlers and queued
    /// reports, and logs each report that is left. A [`Claim`] that you hold yourself can be reported afterwards.
    pub async fn close(&self) {
        self.close_within(self.link.options.drain).await;
    }

    /// Like [`close`](Self::close), with this time-out. Returns whether nothing is left.
    #[doc(hidden)]
    pub async fn close_within(&self, at_most: Duration) -> bool {
        self.link.close();
        #[cfg(feature = "serde")]
        self.link.functions().close(at_most);
        self.link.reports.drain(at_most).await
    }
}

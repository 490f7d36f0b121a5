//! The Rust client of Semel. It makes retries safe: each request takes effect at most once.
//!
//! Put each effect in a step of a durable function, which needs the feature `serde`. After a crash, a retry or the worker
//! goes on from the step that it had reached.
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
//!   left by the local monotonic clock.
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
//! | write a durable function | `Client::durable`, or `durable_with` for your own error type (feature `serde`) |
//! | run its effects | [`Steps`] |
//! | write to PostgreSQL exactly once | the module `receipts` (feature `postgres`) |
//! | ask what became of a key, or cancel it | [`Operation::status`], [`Operation::cancel`] |
//! | settle unknown outcomes | [`Reconciler`] |
//! | collect metrics and traces | [`Builder::on_event`], [`Builder::spans`] |
//! | test your code | the module `testing` (feature `testing`) |
//!
//! # Legacy
//!
//! [`Operation::run`], [`Operation::consume`] and [`Import`] came before durable functions, and no
//! worker finishes them. [`Operation::on_failure`] says what their retry does after a failure.

mod attempt;
mod batch;
mod builder;
mod calls;
mod cluster;
mod connector;
mod credential;
mod done;
#[cfg(feature = "serde")]
mod durable;
mod error;
mod investigation;
#[cfg(feature = "serde")]
mod item_ids;
mod leader;
mod legacy;
mod level;
mod link;
mod message_key;
#[cfg(feature = "opentelemetry")]
mod otel;
mod outage;
mod outcome;
#[cfg(any(feature = "resolver", feature = "postgres"))]
mod outcome_json;
mod reading;
#[cfg(feature = "postgres")]
pub mod receipts;
mod reconciler;
mod recovery;
mod report;
mod report_queue;
#[cfg(feature = "resolver")]
#[doc(hidden)]
pub mod resolver;
#[cfg(feature = "serde")]
mod results;
mod retry;
mod session;
mod status;
#[cfg(feature = "serde")]
mod steps;
mod telemetry;
#[cfg(feature = "testing")]
pub mod testing;
mod unresolved;
#[cfg(feature = "serde")]
mod value;
mod waits;

#[cfg(all(test, feature = "server"))]
mod tests;

use std::{fmt, sync::Arc, time::Duration};

use semel_core::id::ClusterId;

#[cfg(feature = "protocol")]
#[doc(hidden)]
pub use self::attempt::protocol;
pub use self::{
    attempt::Claim,
    builder::Builder,
    done::{Checkpoint, Conflict, Done, Expired, InProgress, Indeterminate},
    error::Error,
    legacy::{Disposition, Former, Found, Import, ImportSummary, Operation},
    message_key::message_key,
    outcome::{Body, Outcome, Verdict},
    reading::{Listing, Watch},
    reconciler::{Finding, Pass, Reconciler},
    recovery::{OnFailure, check_service},
    report_queue::Backlog,
    status::KeyStatus,
    telemetry::{Event, EventKind, with_traceparent},
    unresolved::Unresolved,
};
use self::{builder::Options, cluster::Cluster, connector::Connector, leader::Nodes, link::Link};
#[cfg(feature = "serde")]
pub use self::{
    durable::{Activity, CallError, CallStatus, Check, Checked, Durable, Pending},
    results::{Declined, IntoFailure, Later, NoEffect, StepError, StepFailure},
    steps::{OptionalSteps, Steps, downstream_uuid},
    value::ValueError,
};

/// A connection to a cluster. Clones are cheap, and share the connection, the retry budget and the background tasks.
#[derive(Clone)]
pub struct Client {
    link: Arc<Link>,
}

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

    fn start(
        endpoints: &[String],
        plaintext_anywhere: bool,
        connector: Connector,
        cluster_id: Option<ClusterId>,
        options: Options,
    ) -> Result<Self, Error> {
        let nodes = Nodes::new(endpoints, plaintext_anywhere, connector)?;
        let cluster = Arc::new(Cluster::new(cluster_id, options.follow_restores));
        Ok(Self { link: Arc::new(Link::start(nodes, cluster, options)) })
    }

    /// A client of the same cluster that shares no connection with this one.
    #[cfg(feature = "resolver")]
    fn with_new_connections(&self) -> Self {
        let Link { nodes, cluster, options, .. } = &*self.link;
        let link = Link::start(nodes.with_new_connections(), Arc::clone(cluster), options.clone());
        Self { link: Arc::new(link) }
    }

    async fn reach(&self) -> Result<(), Error> {
        self.link.nodes.reach().await
    }

    /// The service that this client's records belong to. See [`Builder::service`].
    pub fn service(&self) -> Option<&str> {
        self.link.options.service.as_deref()
    }

    /// The id of the trusted cluster, once a call has succeeded.
    pub fn cluster_id(&self) -> Option<ClusterId> {
        self.link.cluster.known()
    }

    /// Trusts this cluster from now on. Call it after [`Error::ClusterChanged`], once you have confirmed that the new
    /// cluster is an intended restore. It knows nothing that happened after its backup.
    pub fn trust_cluster(&self, id: ClusterId) {
        self.link.cluster.trust(id);
    }

    /// For a readiness probe: fails if all nodes that answer within this time belong to a cluster that is refused.
    #[doc(hidden)]
    pub async fn check_cluster(&self, within: Duration) -> Result<(), Error> {
        self.probe(within).await.map(drop)
    }

    /// Like [`check_cluster`](Self::check_cluster), and also returns why no node accepts this client, if none does.
    #[doc(hidden)]
    pub async fn probe(&self, within: Duration) -> Result<Option<Error>, Error> {
        self.link.probe(within).await
    }

    /// The reports that are being sent in the background, for metrics.
    pub fn backlog(&self) -> Backlog {
        self.link.reports.backlog()
    }

    /// Stops new claims, waits up to the [drain time-out](Builder::drain_timeout) for running handlers and queued
    /// reports, and logs each report that is left. A [`Claim`] that you hold yourself can be reported afterwards.
    pub async fn close(&self) {
        self.close_within(self.link.options.drain).await;
    }

    /// Like [`close`](Self::close), with this time-out. Returns whether nothing is left.
    #[doc(hidden)]
    pub async fn close_within(&self, at_most: Duration) -> bool {
        self.link.close(at_most);
        self.link.reports.drain(at_most).await
    }
}

impl fmt::Debug for Client {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let node = self.link.nodes.current();
        f.debug_struct("Client")
            .field("endpoint", &node.endpoint())
            .field("cluster_id", &self.cluster_id())
            .finish_non_exhaustive()
    }
}

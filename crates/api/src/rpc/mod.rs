//! The gRPC API, and what both APIs share: [`request`] judges the shape of a request, [`answer`] makes the messages.
//!
//! A message that came by JSON goes through the same two: the APIs differ in spelling alone.

pub mod answer;
pub(crate) mod claim;
pub mod codec;
mod describe;
mod documents;
mod fields;
pub(crate) mod gzip;
mod health;
mod order;
mod policies;
mod records;
pub mod request;
mod session;
pub mod status;
mod tokens;

/// The server's side of the services in package `semel.v1`.
#[allow(missing_docs, clippy::all, clippy::unwrap_used, rustdoc::all)]
pub mod server {
    include!("../../generated/semel.v1.rs");
}

use std::{
    sync::{Arc, LazyLock},
    time::Duration,
};

use futures_util::{Stream, StreamExt, stream};
use health::NodeHealth;
use semel_core::{
    limits,
    refusal::{Code, Refusal},
};
use semel_proto::DESCRIPTOR;
use server::{policies_server::PoliciesServer, records_server::RecordsServer, tokens_server::TokensServer};
use tokio::{
    sync::watch,
    time::{Interval, MissedTickBehavior, interval, timeout},
};
use tonic::{Status, service::Routes};
use tonic_health::pb::health_server::HealthServer;
use tonic_types::StatusExt;

use crate::{
    auth::{Authenticator, Caller},
    service::{
        Calls, Changes, StreamPlace,
        answer::{ClaimAnswer, WatchAnswer},
        durable::due::{DueAnswer, DueRequest},
        request::{ClaimRequest, WatchRequest},
    },
};

/// Response header of `Investigate`: ms until the owner can no longer act and `no_effect` is accepted.
pub(crate) const OWNER_MAY_ACT_MS: &str = "semel-owner-may-act-ms";

/// What an API needs: the calls behind it, who may make them, and whether the node stops.
pub struct Api<C> {
    /// The calls.
    pub calls: Arc<C>,
    /// Judges credentials.
    pub auth: Arc<Authenticator>,
    /// True once the node stops: streams end then.
    pub stopping: watch::Receiver<bool>,
}

/// Stands among a request's extensions where its caller wants the leader's own answers: a stream outlives the leader that
/// it was opened at.
#[derive(Clone, Copy, Debug)]
pub(crate) struct NoForward;

impl<C> Clone for Api<C> {
    fn clone(&self) -> Self {
        Self { calls: self.calls.clone(), auth: self.auth.clone(), stopping: self.stopping.clone() }
    }
}

impl<C: Calls> Api<C> {
    /// The caller as its credential stands now.
    pub(crate) fn judge_again(&self, caller: &Arc<Caller>) -> Result<Arc<Caller>, Refusal> {
        self.auth.judge_again(caller).map(Arc::new)
    }

    /// A claim whose waiting ends with the caller's credential, of whichever kind: the service knows tokens of the log alone.
    pub(crate) async fn judged_claim(
        &self,
        caller: &Caller,
        request: Box<ClaimRequest>,
    ) -> Result<ClaimAnswer, Refusal> {
        if request.wait_ms == 0 || caller.token_id().is_some() {
            return self.calls.claim_in_line(caller, request).await;
        }
        let mut claim = std::pin::pin!(self.calls.claim_in_line(caller, request));
        loop {
            if let Ok(answer) = timeout(Duration::from_millis(limits::STREAM_JUDGED_MS), claim.as_mut()).await {
                return answer;
            }
            self.auth.judge_again(caller)?;
        }
    }

    /// The same for a worker. If the token file has changed meanwhile, it gets at once what its token now allows.
    pub(crate) async fn judged_due(&self, caller: &Caller, request: DueRequest) -> Result<DueAnswer, Refusal> {
        if request.wait_ms == 0 || caller.token_id().is_some() {
            return self.calls.due(caller, request).await;
        }
        let mut due = Box::pin(self.calls.due(caller, request.clone()));
        loop {
            let answer = timeout(Duration::from_millis(limits::STREAM_JUDGED_MS), &mut due).await;
            let current = self.auth.judge_again(caller)?;
            if !current.has_credential_of(caller) {
                drop(due);
                return self.calls.due(&current, DueRequest { wait_ms: 0, ..request }).await;
            }
            if let Ok(answer) = answer {
                return answer;
            }
        }
    }

    /// Whether the node stops.
    pub(crate) fn stops(&self) -> bool {
        *self.stopping.borrow()
    }

    /// A watch that also ends when the node stops or the caller's credential does.
    pub(crate) async fn watch(
        &self,
        caller: Arc<Caller>,
        request: WatchRequest,
    ) -> Result<impl Stream<Item = Result<WatchAnswer, Refusal>> + Send + use<C>, Refusal> {
        let place = self.calls.stream(&caller)?;
        let changes = self.calls.watch(&caller, request).await?;
        let mut judged = interval(Duration::from_millis(limits::STREAM_JUDGED_MS));
        judged.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let open = Open { api: self.clone(), caller, changes, judged, _place: place };
        Ok(stream::unfold(Some(open), |open| async {
            let mut open = open?;
            let item = open.next().await;
            let rest = item.is_ok().then_some(open);
            Some((item, rest))
        }))
    }

    /// The service of records alone.
    pub(crate) fn records(&self) -> RecordsServer<Self> {
        RecordsServer::new(self.clone())
            .max_decoding_message_size(limits::REQUEST_BYTES_MAX)
            .max_encoding_message_size(usize::MAX)
    }

    /// The gRPC services: ours, health and reflection.
    pub fn routes(&self) -> Routes {
        let records = self.records();
        let policies = PoliciesServer::new(self.clone()).max_decoding_message_size(limits::REQUEST_BYTES_MAX);
        let tokens = TokensServer::new(self.clone()).max_decoding_message_size(limits::REQUEST_BYTES_MAX);
        let health = HealthServer::new(NodeHealth(self.clone()));
        REFLECTION.clone().add_service(records).add_service(policies).add_service(tokens).add_service(health).prepare()
    }
}

/// The same for every node of a process, and milliseconds to make.
static REFLECTION: LazyLock<Routes> = LazyLock::new(|| {
    let described = || {
        tonic_reflection::server::Builder::configure()
            .register_encoded_file_descriptor_set(DESCRIPTOR)
            .register_encoded_file_descriptor_set(tonic_health::pb::FILE_DESCRIPTOR_SET)
    };
    let reflection = described().build_v1().expect("the build made the descriptors");
    let reflection_alpha = described().build_v1alpha().expect("the build made the descriptors");
    Routes::new(reflection).add_service(reflection_alpha)
});

/// A watch that is open.
struct Open<C> {
    api: Api<C>,
    caller: Arc<Caller>,
    changes: Changes,
    judged: Interval,
    /// Among the streams of its tenant.
    _place: Option<StreamPlace>,
}

impl<C: Calls> Open<C> {
    /// The next change, or why there will be none.
    async fn next(&mut self) -> Result<WatchAnswer, Refusal> {
        loop {
            tokio::select! {
                change = self.changes.next() => {
                    return change.unwrap_or_else(|| Err(Refusal::new(Code::Unavailable, "the watch was interrupted; resume it from the last index received")));
                }
                _ = self.judged.tick() => {
                    if self.api.stops() {
                        let detail = "the node is stopping; resume the watch on another node from the last index received";
                        return Err(Refusal::new(Code::Unavailable, detail));
                    }
                    self.caller = self.api.judge_again(&self.caller)?;
                    if self.caller.token_id().is_some() && self.api.auth.is_cut_off() {
                        let detail = "this node has lost contact with its cluster; resume the watch on another node";
                        return Err(Refusal::new(Code::Unavailable, detail));
                    }
                }
            }
        }
    }
}

/// A status of the transport as a refusal tells it: a message over the limit, a stream that broke.
pub(crate) fn told(own: Status) -> Status {
    if own.get_error_details().error_info().is_some() {
        return own;
    }
    match own.code() {
        tonic::Code::OutOfRange => status::status(too_large()),
        // Its words are all that tells it from a fault, of which the effect would not be known.
        tonic::Code::Internal if own.message() == "Missing request message." => no_message(),
        tonic::Code::Unimplemented => status::with_code(own.code(), Refusal::invalid(own.message().to_owned())),
        _ => own,
    }
}

fn no_message() -> Status {
    status::status(Refusal::invalid("the call has no message"))
}

/// What a request over the limit is refused with, at both APIs.
pub(crate) fn too_large() -> Refusal {
    let max = limits::REQUEST_BYTES_MAX;
    Refusal::new(Code::RequestTooLarge, format!("the request is larger than {max} bytes; send less at once"))
}

//! What the client port serves beside the API, for platforms that expose one port: health checks and the console.

use std::sync::Arc;

use axum::{Router, extract::State, response::IntoResponse, routing::get};
use semel_api::http::problem::problem;
use semel_core::refusal::{Code, Refusal};

use crate::NodeCalls;

/// Where the console is served.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum ConsolePorts {
    Admin,
    /// The client port is then behind a load balancer that terminates TLS.
    AdminAndClient,
}

/// Whether a request on the client port is for these routes instead of the API.
pub(crate) fn serves(path: &str, console: ConsolePorts) -> bool {
    matches!(path, "/healthz" | "/readyz") || (console == ConsolePorts::AdminAndClient && path.starts_with("/console"))
}

/// The port may be public, so these checks give no reason and send nothing to other nodes.
pub(crate) fn health(calls: Arc<NodeCalls>) -> Router {
    let ready = async |State(calls): State<Arc<NodeCalls>>| match calls.can_serve() {
        true => "ready\n".into_response(),
        false => problem(&Refusal::new(Code::Unavailable, "the node is not ready; `semel doctor` says why")),
    };
    Router::new().route("/healthz", get(async || "ok\n")).route("/readyz", get(ready)).with_state(calls)
}

//! Whoever does the work: a server behind the proxy, or a service in the same process.

use bytes::Bytes;
use http::{Request, Response};
use semel_core::refusal::Code;
use semel_runtime::failures::Cause;
use tokio::time::Instant;

use crate::protocol::{body::Body, problem::Problem};

/// Where requests with a key go.
pub trait Upstream: Send + 'static {
    /// A way that stands.
    type Way: Way;

    /// Makes sure that there is a way. Nothing of the request goes out.
    ///
    /// # Errors
    /// Why there is none, for whoever looks into it.
    fn open(&mut self) -> impl Future<Output = Result<Self::Way, String>> + Send;

    /// Sets a live connection aside for [`open`](Self::open), and says whether there was one.
    fn reserve(&mut self) -> bool {
        false
    }

    /// Whether a panic while sending is the handler's own, and so shows that it has ended.
    fn is_in_process(&self) -> bool {
        false
    }
}

/// A way on which one request can be sent, once.
pub trait Way: Send + 'static {
    /// Sends it, and returns with the head of the answer.
    ///
    /// # Errors
    /// Whether anything can have come of it.
    fn send(self, request: Request<Bytes>) -> impl Future<Output = Result<Response<Body>, Failure>> + Send;
}

/// Why there is no answer.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Failure {
    /// Not one byte was handed to the connection.
    NeverSent(String),
    /// It was, and whoever got it says that nothing was done with it.
    #[cfg_attr(not(feature = "server"), allow(dead_code, reason = "only the standalone proxy uses it"))]
    Untaken(String),
    /// It was, and what became of it isn't known.
    Lost(String),
}

/// A request's extension: when the client stops waiting for its response. The proxy itself waits a little longer.
#[derive(Clone, Copy)]
#[cfg_attr(not(feature = "server"), allow(dead_code, reason = "only the proxy's connections read it"))]
pub(crate) struct ResponseDue(pub Instant);

/// Why there is no connection to a server that answers, and not in HTTP/2.
pub(crate) const NO_HTTP_2: &str = "it does not support HTTP/2";

/// What a caller is told where the service sent the request away unread.
pub(crate) const UNTAKEN: &str = "the upstream was closing the connection and did not process the request; retry it";

/// Nothing could be sent. The client learns only the kind of cause, because the details name internal hosts.
pub(crate) fn unreachable(cause: &str) -> Problem {
    let kinds =
        [NO_HTTP_2, "its certificate is not trusted", "TLS handshake failed", "connection refused", "timed out"];
    let kind = kinds.into_iter().find(|kind| cause.to_ascii_lowercase().contains(&kind.to_ascii_lowercase()));
    let kind = kind.unwrap_or("see the proxy's log");
    Problem::new(Code::UpstreamUnreachable, format!("could not connect to the upstream: {kind}"))
        .because(Cause::UpstreamUnreachable, format_args!("could not connect to the upstream: {cause}"))
}

pub(crate) fn lost() -> Problem {
    let detail = "the upstream sent no complete response; the request may have taken effect";
    Problem::new(Code::OutcomeIndeterminate, detail).with_status(502)
}

pub(crate) fn timed_out() -> Problem {
    let detail = "the upstream did not respond in time (upstream_timeout_s); the request may still take effect";
    Problem::new(Code::OutcomeIndeterminate, detail).with_status(504)
}

//! One HTTP/2 connection to a member: opened lazily, kept alive with pings, and reopened with exponential backoff.

use std::{
    error::Error as _,
    io,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    task::{Context, Poll},
    time::Duration,
};

use futures_util::future::BoxFuture;
use http::{Request, Response, Uri};
use hyper::{body::Incoming, client::conn::http2};
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use semel_core::{id::NodeId, limits};
use semel_runtime::{net::Net, task::spawn};
use tokio::{sync::Mutex, time::Instant};
use tonic::{Status, body::Body};

use super::generated::peer_client::PeerClient;

/// The slowest link over which a member catches up: 1 Mbit/s.
const BYTES_PER_MS_MIN: u64 = 125;
/// On that link, a message of this size delays a ping by a third of its time-out.
const BULK_BYTES_MIN: usize = 64 << 10;
/// The time-out of a ping that may be queued behind a whole window of data.
pub(crate) const BULK_PING_TIMEOUT: Duration = send_time_max(limits::PEER_STREAM_WINDOW_BYTES as usize)
    .saturating_add(Duration::from_millis(limits::PEER_PING_TIMEOUT_MS));

/// How long it takes to send `bytes` over the slowest link.
pub(crate) const fn send_time_max(bytes: usize) -> Duration {
    Duration::from_millis(bytes as u64 / BYTES_PER_MS_MIN)
}

/// Why a call to a member failed.
#[derive(Debug, thiserror::Error)]
pub(crate) enum LinkError {
    /// There is no connection: nothing was sent.
    #[error("{address} can't be reached: {source}")]
    Unconnected {
        /// The member's address.
        address: String,
        /// The connection error.
        source: Arc<io::Error>,
    },
    /// The connection had ended before anything was sent.
    #[error("the connection to {address} was closed before anything was sent")]
    Unsent {
        /// The member's address.
        address: String,
    },
    /// The request was sent, but there was no valid response. The member may have executed it.
    #[error("{address} did not respond: {reason}")]
    Broken {
        /// The member's address.
        address: String,
        /// The cause, as far as it is known.
        reason: String,
    },
    /// The member rejected the request.
    #[error("{address} rejected the request: {reason}")]
    Refused {
        /// The member's address.
        address: String,
        /// The member's reason.
        reason: String,
    },
}

impl LinkError {
    /// Whether the request certainly never reached the member.
    pub(crate) fn is_unsent(&self) -> bool {
        matches!(self, LinkError::Unconnected { .. } | LinkError::Unsent { .. })
    }

    /// Classifies a gRPC status. It counts as unsent only if the connection closed before the request was dispatched.
    pub(crate) fn of(address: &str, status: &Status) -> Self {
        let address = address.to_owned();
        let mut cause = status.source();
        while let Some(error) = cause {
            if error.downcast_ref::<hyper::Error>().is_some_and(hyper::Error::is_canceled) {
                return LinkError::Unsent { address };
            }
            cause = error.source();
        }
        match status.code() {
            tonic::Code::FailedPrecondition | tonic::Code::InvalidArgument | tonic::Code::Unimplemented => {
                LinkError::Refused { address, reason: status.message().to_owned() }
            }
            code => LinkError::Broken { address, reason: format!("{code:?}: {}", status.message()) },
        }
    }
}

/// An open connection, as the generated client uses it.
#[derive(Clone)]
pub(crate) struct Connection(http2::SendRequest<Body>);

impl tower::Service<Request<Body>> for Connection {
    type Response = Response<Incoming>;
    type Error = hyper::Error;
    type Future = BoxFuture<'static, Result<Response<Incoming>, hyper::Error>>;

    fn poll_ready(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), hyper::Error>> {
        self.0.poll_ready(cx)
    }

    fn call(&mut self, request: Request<Body>) -> Self::Future {
        Box::pin(self.0.send_request(request))
    }
}

#[derive(Default)]
struct State {
    connection: Option<http2::SendRequest<Body>>,
    /// The backoff after a failed attempt: when it ends, the error, and its length.
    failed: Option<(Instant, Arc<io::Error>, Duration)>,
}

/// A connection to one address. Concurrent callers share one attempt to connect.
pub(crate) struct Link {
    net: Arc<dyn Net>,
    /// The node that is expected at the address.
    node: NodeId,
    address: String,
    origin: Uri,
    state: Mutex<State>,
    is_stale: AtomicBool,
    /// When a large message was last sent.
    bulk_sent: parking_lot::Mutex<Option<Instant>>,
}

impl Link {
    pub(crate) fn new(net: Arc<dyn Net>, node: NodeId, address: &str) -> Self {
        // An invalid address fails when connecting. The origin only fills the request's URI, so a placeholder will do.
        let origin = format!("http://{address}").parse().unwrap_or_else(|_| Uri::from_static("http://peer"));
        Self {
            net,
            node,
            address: address.to_owned(),
            origin,
            state: Mutex::default(),
            is_stale: AtomicBool::new(false),
            bulk_sent: parking_lot::Mutex::default(),
        }
    }

    /// Makes the next call resolve the address and connect again. Calls in flight finish on the old connection.
    pub(crate) fn reconnect(&self) {
        self.is_stale.store(true, Ordering::Relaxed);
    }

    /// Notes the size of a message of a stream, for [`Self::next_ping_timeout`].
    pub(crate) fn note_sent(&self, bytes: usize) {
        if bytes >= BULK_BYTES_MIN {
            *self.bulk_sent.lock() = Some(Instant::now());
        }
    }

    /// A connection that broke under large messages may only have been slow, so its replacement waits longer for pings.
    /// If that one can't be opened, the member was really gone, and the short time-out returns.
    fn next_ping_timeout(&self) -> Duration {
        let was_busy = self.bulk_sent.lock().take().is_some_and(|at| at.elapsed() < BULK_PING_TIMEOUT);
        if was_busy { BULK_PING_TIMEOUT } else { Duration::from_millis(limits::PEER_PING_TIMEOUT_MS) }
    }

    /// Returns a client on the open connection, and reconnects if that is closed. Fails immediately during the backoff
    /// after a failed attempt.
    pub(crate) async fn client(&self) -> Result<PeerClient<Connection>, LinkError> {
        let mut state = self.state.lock().await;
        if self.is_stale.swap(false, Ordering::Relaxed) {
            state.connection = None;
        }
        if let Some(connection) = state.connection.as_ref().filter(|connection| !connection.is_closed()) {
            return Ok(self.client_on(connection.clone()));
        }
        state.connection = None;
        let unconnected = |source| LinkError::Unconnected { address: self.address.clone(), source };
        if let Some((until, error, _)) = &state.failed
            && Instant::now() < *until
        {
            return Err(unconnected(Arc::clone(error)));
        }
        let at_most = Duration::from_millis(limits::PEER_CONNECT_MS);
        let connected = tokio::time::timeout(at_most, self.connect()).await;
        match connected.unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into())) {
            Ok(connection) => {
                *state = State { connection: Some(connection.clone()), failed: None };
                Ok(self.client_on(connection))
            }
            Err(error) => {
                let (least, most) = (limits::PEER_PAUSE_MS, limits::PEER_PAUSE_MS_MAX);
                let before = state.failed.as_ref().map(|(_, _, pause)| *pause * 2);
                let pause = before.unwrap_or(Duration::from_millis(least)).min(Duration::from_millis(most));
                let error = Arc::new(error);
                state.failed = Some((Instant::now() + pause, Arc::clone(&error), pause));
                Err(unconnected(error))
            }
        }
    }

    fn client_on(&self, connection: http2::SendRequest<Body>) -> PeerClient<Connection> {
        PeerClient::with_origin(Connection(connection), self.origin.clone())
            .max_decoding_message_size(limits::PEER_MESSAGE_BYTES_MAX)
            .max_encoding_message_size(limits::PEER_MESSAGE_BYTES_MAX)
    }

    async fn connect(&self) -> io::Result<http2::SendRequest<Body>> {
        let ping_timeout = self.next_ping_timeout();
        let stream = self.net.connect_to(self.node, &self.address).await?;
        let (connection, driver) = http2::Builder::new(TokioExecutor::new())
            .timer(TokioTimer::new())
            .keep_alive_interval(Duration::from_millis(limits::PEER_PING_MS))
            .keep_alive_timeout(ping_timeout)
            .keep_alive_while_idle(true)
            .initial_stream_window_size(limits::PEER_STREAM_WINDOW_BYTES)
            .initial_connection_window_size(limits::PEER_CONNECTION_WINDOW_BYTES)
            .handshake(TokioIo::new(stream))
            .await
            .map_err(io::Error::other)?;
        let address = self.address.clone();
        // This task ends when the connection closes, or its last client is dropped.
        spawn(async move {
            if let Err(error) = driver.await {
                tracing::debug!(%address, %error, "a connection to a member has ended");
            }
        });
        Ok(connection)
    }
}

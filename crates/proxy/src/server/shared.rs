//! Connections of HTTP/2 to an upstream, which requests share up to what its end allows.
//!
//! A request is handed to a connection only where it has a place: what waits inside of the protocol for a free stream would
//! count as sent, and wasn't. Whether the other end speaks HTTP/2 at all, and how many streams it allows, its first frame says:
//! a connection stands once that has come, so that an end that speaks something else never sees a request.

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicUsize, Ordering},
    },
    time::Duration,
};

use http::{Request, Response};
use hyper::{
    body::Incoming,
    client::conn::{TrySendError, http2},
    rt::Executor,
};
use hyper_util::rt::{TokioIo, TokioTimer};
use parking_lot::Mutex;
use semel_core::limits;
use semel_runtime::{net::Stream, task::spawn};
use tokio::{
    sync::MutexGuard,
    time::{Instant, timeout, timeout_at},
};

use crate::{
    engine::upstream::{NO_HTTP_2, ResponseDue},
    protocol::body::Body,
};

/// Whether a request came to nothing because the other end did not take it: it ends the connection and names the last request
/// that it looked at, which was an earlier one, or refuses the stream before any processing (RFC 9113, 8.7).
pub(crate) fn is_untaken(error: &hyper::Error) -> bool {
    let cause = std::error::Error::source(error).and_then(|cause| cause.downcast_ref::<h2::Error>());
    // Of a connection that ends, only requests behind the last one that counts get this error; the others run on.
    cause.is_some_and(|cause| {
        cause.is_remote() && (cause.is_go_away() || cause.reason() == Some(h2::Reason::REFUSED_STREAM))
    })
}

/// Runs the tasks of one connection so that no two are polled at once, on which [`is_untaken`] rests. Hyper asks whether the
/// connection is ready right after it has queued a request: were a GOAWAY read between the two, the request would get its error
/// although the other end may take it.
#[derive(Clone, Default)]
struct InTurn(Arc<Mutex<()>>);

impl<F: Future + Send + 'static> Executor<F> for InTurn {
    fn execute(&self, task: F) {
        let turn = Arc::clone(&self.0);
        spawn(async move {
            let mut task = std::pin::pin!(task);
            std::future::poll_fn(|context| {
                let _turn = turn.lock();
                task.as_mut().poll(context).map(drop)
            })
            .await;
        });
    }
}

/// The connections to one upstream.
#[derive(Default)]
pub(crate) struct Shared {
    connections: Mutex<Vec<Arc<Multiplexed>>>,
    turn: tokio::sync::Mutex<()>,
}

/// One of them.
struct Multiplexed {
    sender: http2::SendRequest<Body>,
    /// Streams that the other end allows, as last heard.
    allowed: Arc<AtomicUsize>,
    used: AtomicUsize,
    /// Whether a request on it has ended otherwise than with its whole answer: then there are no further ones. An end that is
    /// gone shows by nothing else for a while.
    is_tired: AtomicBool,
    /// When it was opened, or its last response ended.
    left: Mutex<Instant>,
}

/// Where one request has its stream.
pub(crate) struct Place {
    connection: Arc<Multiplexed>,
    is_sent: bool,
}

impl Shared {
    /// A place on a connection that stands, if there is one.
    pub(crate) fn place(&self) -> Option<Place> {
        let mut connections = self.connections.lock();
        // What still runs on those that go keeps them as long as it needs them.
        connections.retain(|one| one.is_good());
        connections.iter().find_map(Multiplexed::place)
    }

    /// The turn to connect. Nobody waits longer for those before than for an end that doesn't answer.
    pub(crate) async fn turn(&self) -> Option<MutexGuard<'_, ()>> {
        timeout(Duration::from_millis(limits::PROXY_CONNECT_MS), self.turn.lock()).await.ok()
    }

    /// Begins HTTP/2 on this stream, and returns with the first place once the other end has, too.
    pub(crate) async fn begin(&self, stream: Stream) -> Result<Place, String> {
        let tasks = InTurn::default();
        let (sender, mut connection) = http2::Builder::new(tasks.clone())
            .timer(TokioTimer::new())
            .initial_stream_window_size(limits::HTTP2_STREAM_WINDOW_BYTES)
            .initial_connection_window_size(limits::PROXY_HTTP2_CONNECTION_WINDOW_BYTES)
            .initial_max_send_streams(0)
            .max_header_list_size(limits::PROXY_ANSWER_HEAD_BYTES_MAX)
            .keep_alive_interval(Duration::from_secs(limits::HTTP2_PING_S))
            .keep_alive_timeout(Duration::from_secs(limits::HTTP2_PING_TIMEOUT_S))
            .handshake(TokioIo::new(stream))
            .await
            .map_err(|error| error.to_string())?;
        // Nothing wakes whoever waits for the other end's settings, so it is looked for them.
        let look = Duration::from_millis(limits::PROXY_SETTINGS_LOOK_MS);
        while connection.current_max_send_streams() == 0 {
            if let Ok(ended) = timeout(look, &mut connection).await {
                tracing::debug!(
                    error = ended.err().map(tracing::field::display),
                    "the upstream does not support HTTP/2"
                );
                return Err(NO_HTTP_2.to_owned());
            }
        }
        let allowed = Arc::new(AtomicUsize::new(connection.current_max_send_streams()));
        let heard = Arc::clone(&allowed);
        // Ends with its connection, which ends with its senders and their requests.
        tasks.execute(async move {
            let polled = std::future::poll_fn(|context| {
                let polled = std::pin::Pin::new(&mut connection).poll(context);
                heard.store(connection.current_max_send_streams(), Ordering::Release);
                polled
            });
            if let Err(error) = polled.await {
                tracing::debug!(%error, "a connection to the upstream ended");
            }
        });
        let (used, is_tired, left) = (AtomicUsize::new(0), AtomicBool::new(false), Mutex::new(Instant::now()));
        let connection = Arc::new(Multiplexed { sender, allowed, used, is_tired, left });
        let mut connections = self.connections.lock();
        let place = connection.place().ok_or("the upstream allows no HTTP/2 streams")?;
        connections.push(connection);
        Ok(place)
    }
}

impl Multiplexed {
    fn is_good(&self) -> bool {
        let is_idle = self.used.load(Ordering::Acquire) == 0
            && self.left.lock().elapsed() >= Duration::from_millis(limits::PROXY_IDLE_MS);
        !is_idle && !self.is_tired.load(Ordering::Acquire) && !self.sender.is_closed()
    }

    fn place(self: &Arc<Self>) -> Option<Place> {
        let most = self.allowed.load(Ordering::Acquire).min(limits::PROXY_STREAMS_MAX);
        let more = |used: usize| (used < most).then_some(used + 1);
        self.used.try_update(Ordering::AcqRel, Ordering::Acquire, more).ok()?;
        Some(Place { connection: Arc::clone(self), is_sent: false })
    }
}

impl Place {
    /// Whether the connection has just shown that it works.
    pub(crate) fn is_usable(&self) -> bool {
        self.connection.is_good()
            && self.connection.left.lock().elapsed() < Duration::from_millis(limits::PROXY_IDLE_MS)
    }

    pub(crate) fn is_closed(&self) -> bool {
        self.connection.sender.is_closed()
    }

    #[allow(clippy::result_large_err, reason = "hyper hands back a request that it has not sent")]
    pub(crate) async fn try_send(
        &mut self,
        request: Request<Body>,
    ) -> Result<Response<Incoming>, TrySendError<Request<Body>>> {
        self.is_sent = true;
        let (due, mut sender) = (request.extensions().get().copied(), self.connection.sender.clone());
        let mut response = std::pin::pin!(sender.try_send_request(request));
        if let Some(ResponseDue(at)) = due {
            match timeout_at(at, &mut response).await {
                Ok(result) => return result,
                Err(_) => self.connection.is_tired.store(true, Ordering::Release),
            }
        }
        response.await
    }

    /// Leaves it behind a whole answer.
    pub(crate) fn leave(mut self) {
        self.is_sent = false;
        *self.connection.left.lock() = Instant::now();
    }
}

impl Drop for Place {
    fn drop(&mut self) {
        if self.is_sent {
            self.connection.is_tired.store(true, Ordering::Release);
        }
        self.connection.used.fetch_sub(1, Ordering::AcqRel);
    }
}

//! The HTTP accept loop, with connection limits, header limits, timeouts and graceful shutdown.

pub mod chunks;
mod connection;
mod frames;
mod guard;
mod oversized;

use std::{convert::Infallible, net::SocketAddr, pin::pin, sync::Arc, time::Duration};

use axum::body::Body;
use futures_util::{
    StreamExt,
    future::{self, BoxFuture, Either, FutureExt},
    stream::FuturesUnordered,
};
use http::{HeaderValue, Request, Response, Version, header};
use hyper::{body::Incoming, service::service_fn};
use hyper_util::{
    rt::{TokioExecutor, TokioIo, TokioTimer},
    server::conn::auto,
};
use semel_core::limits;
use tokio::{
    sync::watch,
    task::JoinSet,
    time::{self, Instant},
};

use self::{
    connection::{Activity, Answer, Timeouts, Watched},
    guard::{Guard, Slot},
};
use crate::{
    memory_budget::{Account, MemoryBudget},
    metrics::Metrics,
    net::{Accepted, Listener, Retires},
};

/// Limits on request heads (the request line and headers), and on concurrent streams.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Heads {
    /// The time allowed from the first byte of a request head to its last.
    pub timeout: Duration,
    /// The maximum size of a request head.
    pub bytes_max: u32,
    /// The maximum number of headers.
    pub fields_max: usize,
    /// The maximum number of concurrent streams on an HTTP/2 connection.
    pub streams_max: u32,
}

impl Default for Heads {
    fn default() -> Self {
        Self {
            timeout: Duration::from_millis(limits::HEAD_TIMEOUT_MS),
            bytes_max: limits::HEAD_BYTES_MAX as u32,
            fields_max: limits::HEAD_FIELDS_MAX,
            streams_max: limits::STREAMS_PER_CONNECTION_MAX,
        }
    }
}

/// The limits and timeouts of a listener.
#[derive(Clone, Copy, Debug)]
pub struct Bounds {
    /// The maximum number of open connections.
    pub connections_max: usize,
    /// The maximum number of open connections from one IPv4 address or IPv6 /64.
    pub per_address_max: usize,
    /// Limits on request heads and concurrent streams.
    pub heads: Heads,
    /// How long a connection may be open without a request.
    pub idle: Duration,
    /// How to treat connections that have not authenticated.
    pub strangers: Strangers,
    /// The memory budget of all connections, for unanswered requests and unread responses. When it is exceeded, the
    /// connections that have been stalled longest are closed.
    pub kept_bytes_max: usize,
    /// Whether to respond to a client that has half-closed its connection. If false, a half-close counts as a
    /// disconnect.
    pub answers_half_closed: bool,
    /// How long requests in flight may continue after shutdown begins.
    pub drain: Duration,
}

/// The policy for connections that have not authenticated.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Strangers {
    /// No restrictions, because this port doesn't require credentials.
    Welcome,
    /// The oldest is evicted at a connection limit, and their RST_STREAM, SETTINGS and PING frames are rate-limited.
    MakeRoom,
    /// Like `MakeRoom`, and each is also closed after this time.
    End(Duration),
}

impl Strangers {
    fn are_welcome(self) -> bool {
        self == Strangers::Welcome
    }

    fn end_after(self) -> Option<Duration> {
        match self {
            Strangers::End(after) => Some(after),
            Strangers::Welcome | Strangers::MakeRoom => None,
        }
    }
}

/// Serves requests on `listener` until `stopping` becomes true, and then waits up to `bounds.drain` for requests in
/// flight. Connections are counted in `metrics`, if given.
///
/// Each request's extensions describe its connection: [`CertificateIdentity`](crate::net::CertificateIdentity),
/// [`Authenticated`](crate::net::Authenticated), [`Retires`], its [`Account`], and an `Arc<S>` with the caller's own
/// per-connection state.
pub fn serve<S, A, F>(
    listener: Box<dyn Listener>,
    bounds: Bounds,
    metrics: Option<Arc<Metrics>>,
    answer: A,
    stopping: watch::Receiver<bool>,
) -> BoxFuture<'static, ()>
where
    S: Default + Send + Sync + 'static,
    A: Fn(Request<Incoming>, SocketAddr) -> F + Clone + Send + Sync + 'static,
    F: Future<Output = Response<Body>> + Send + 'static,
{
    let new_handler = move |from| -> Handler {
        let (answer, state) = (answer.clone(), Arc::<S>::default());
        Box::new(move |mut request| {
            request.extensions_mut().insert(Arc::clone(&state));
            answer(request, from).boxed()
        })
    };
    serve_erased(listener, bounds, metrics, Box::new(new_handler), stopping)
}

/// Answers the requests of one connection. As a trait object, it lets every port share one copy of hyper's server.
type Handler = Box<dyn Fn(Request<Incoming>) -> BoxFuture<'static, Response<Body>> + Send + Sync>;
/// Makes the handler for a connection from this address.
type NewHandler = Box<dyn Fn(SocketAddr) -> Handler + Send>;

// The body of an `async fn` is compiled by each crate that awaits it, unless a function of its own crate boxes it.
#[inline(never)]
fn serve_erased(
    listener: Box<dyn Listener>,
    bounds: Bounds,
    metrics: Option<Arc<Metrics>>,
    new_handler: NewHandler,
    stopping: watch::Receiver<bool>,
) -> BoxFuture<'static, ()> {
    accept(listener, bounds, metrics, new_handler, stopping).boxed()
}

async fn accept(
    listener: Box<dyn Listener>,
    bounds: Bounds,
    metrics: Option<Arc<Metrics>>,
    new_handler: NewHandler,
    mut stopping: watch::Receiver<bool>,
) {
    let mut guard = Guard::new(bounds.connections_max, bounds.per_address_max, metrics);
    let kept = MemoryBudget::new(bounds.kept_bytes_max);
    // Owns the connection tasks, so any that remain are aborted when this function returns.
    let mut connections = JoinSet::new();
    let ends = stopping.clone();
    let mut stopped = pin!(stopped(&mut stopping));
    let server = server(bounds);
    loop {
        let accepted = tokio::select! {
            () = &mut stopped => break,
            Some(_) = connections.join_next(), if !connections.is_empty() => continue,
            accepted = listener.accepted() => match accepted {
                Ok(accepted) => accepted,
                Err(error) => {
                    // Most likely the process is out of file descriptors. Wait and retry instead of stopping the
                    // listener.
                    tracing::warn!(%error, "could not accept a connection");
                    time::sleep(Duration::from_millis(limits::ACCEPT_PAUSE_MS)).await;
                    continue;
                }
            },
        };
        let activity = Activity::new(!bounds.strangers.are_welcome());
        let unproven = (!bounds.strangers.are_welcome()).then(|| Arc::clone(&activity.proven));
        let Some(slot) = guard.admit(accepted.from.ip(), unproven) else {
            drop(accepted);
            let pause = guard.pause(Instant::now());
            if !pause.is_zero() {
                time::sleep(pause).await;
            }
            continue;
        };
        let known = (activity, slot, kept.account());
        let handler = new_handler(accepted.from);
        connections.spawn(connection(server.clone(), accepted, known, bounds, handler, ends.clone()).boxed());
    }
    drop(listener);
    let drained = async { while connections.join_next().await.is_some() {} };
    if time::timeout(bounds.drain, drained).await.is_err() {
        tracing::warn!("the drain time-out has passed; closing the remaining connections");
    }
}

/// Waits for shutdown. A dropped sender also counts as a shutdown.
async fn stopped(stopping: &mut watch::Receiver<bool>) {
    let _ = stopping.wait_for(|stopping| *stopping).await;
}

/// Serves one connection until the client closes it, it hits a limit or timeout, or the listener shuts down.
async fn connection(
    server: auto::Builder<TokioExecutor>,
    accepted: Accepted,
    (activity, slot, account): (Arc<Activity>, Arc<Slot>, Arc<Account>),
    bounds: Bounds,
    handler: Handler,
    mut ends: watch::Receiver<bool>,
) {
    let Accepted { stream, from: _, shown, node: _, retires } = accepted;
    let heads = bounds.heads;
    let timeouts = Timeouts { head: heads.timeout, idle: bounds.idle, unproven: bounds.strangers.end_after() };
    let socket = oversized::Explained::new(Watched::new(stream, &activity), &activity, heads);
    let (requests, own) = (Arc::clone(&activity), Arc::clone(&account));
    let service = service_fn(move |mut request: Request<Incoming>| {
        let answering = requests.answering();
        let account = Arc::clone(&own);
        request.extensions_mut().insert(Arc::clone(&requests.proven));
        request.extensions_mut().insert(Arc::clone(&own));
        if let Some(shown) = &shown {
            request.extensions_mut().insert(Arc::clone(shown));
        }
        if let Some(retires) = retires {
            request.extensions_mut().insert(retires);
        }
        let is_too_long = oversized::exceeds(request.headers(), heads);
        let version = request.version();
        let answered = match is_too_long {
            true => Either::Left(future::lazy(move |_| oversized::response(heads))),
            false => Either::Right(handler(request)),
        };
        // `map` instead of an async block, which would store the future twice: once captured, and once while awaiting
        // it.
        answered.map(move |mut response| {
            tell_of_retirement(&mut response, version, retires);
            Ok::<_, Infallible>(response.map(|body| Answer::new(body, account, answering)))
        })
    });
    let mut served = pin!(server.serve_connection_with_upgrades(TokioIo::new(socket), service));
    let mut abort = when_woken(async {
        tokio::select! {
            why = activity.timed_out(timeouts) => slot.refused(why),
            () = account.is_over() => slot.refused("kept_bytes_max"),
            // The guard has counted this one.
            () = slot.evicted() => {}
        }
    });
    let (stop, retire) = (pin!(stopped(&mut ends)), pin!(retirement(retires, &activity)));
    let mut drain = when_woken(future::select(stop, retire)).fuse();
    loop {
        tokio::select! {
            // A connection error is only counted if the client exceeded a frame limit.
            _ = served.as_mut() => return activity.too_much().into_iter().for_each(|why| slot.refused(why)),
            () = &mut abort => return,
            _ = &mut drain => served.as_mut().graceful_shutdown(),
        }
    }
}

/// Polls `future` only when it has been woken itself. A connection's task runs several times for each request, and would
/// otherwise take the locks of all its timers and signals each time.
fn when_woken(future: impl Future) -> impl Future<Output = ()> + Unpin {
    StreamExt::into_future(FuturesUnordered::from_iter([future])).map(drop)
}

/// Returns when an HTTP/2 connection reaches its maximum age and should get a GOAWAY. An HTTP/1 connection is told in
/// its next response instead.
async fn retirement(retires: Option<Retires>, activity: &Activity) {
    if let Some(Retires(at)) = retires {
        time::sleep_until(at.max(Instant::now())).await;
        if activity.is_http2() {
            return;
        }
    }
    std::future::pending().await
}

/// Adds `Connection: close` to an HTTP/1 response once the connection has reached its maximum age.
fn tell_of_retirement(response: &mut Response<Body>, version: Version, retires: Option<Retires>) {
    if version < Version::HTTP_2 && retires.is_some_and(|Retires(at)| at <= Instant::now()) {
        response.headers_mut().insert(header::CONNECTION, HeaderValue::from_static("close"));
    }
}

/// On a port without authentication, HTTP/2 headers up to this multiple of their limit are read so that the 431 can have
/// a body. Beyond it, `h2` answers by itself.
const HTTP2_HEADER_SLACK: u32 = 4;

fn server(Bounds { heads, answers_half_closed, strangers, .. }: Bounds) -> auto::Builder<TokioExecutor> {
    let slack = if strangers.are_welcome() { HTTP2_HEADER_SLACK } else { 1 };
    let mut server = auto::Builder::new(TokioExecutor::new());
    server
        .http1()
        .half_close(answers_half_closed)
        .timer(TokioTimer::new())
        // `connection` enforces this timeout instead, because it can tell a slow request head from an idle connection.
        .header_read_timeout(None)
        .max_headers(heads.fields_max)
        .max_buf_size(heads.bytes_max as usize)
        .http2()
        .timer(TokioTimer::new())
        .max_header_list_size(heads.bytes_max.saturating_mul(slack))
        .max_concurrent_streams(heads.streams_max)
        .keep_alive_interval(Duration::from_secs(limits::HTTP2_PING_S))
        .keep_alive_timeout(Duration::from_secs(limits::HTTP2_PING_TIMEOUT_S))
        .initial_stream_window_size(limits::HTTP2_STREAM_WINDOW_BYTES)
        .initial_connection_window_size(limits::HTTP2_CONNECTION_WINDOW_BYTES);
    server
}

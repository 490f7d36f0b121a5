//! The upstream behind the proxy: connections of HTTP/1.1 or HTTP/2, kept while they are warm, looked at before they are
//! used.
//!
//! Connections are driven one by one and by hand, because the one thing that must be known of a request with a key is
//! whether a byte of it was handed to a connection. No client here sends anything twice by itself. One of HTTP/1.1 carries one
//! request at a time; one of HTTP/2 is shared (`shared`).

use std::{
    fmt,
    pin::Pin,
    sync::Arc,
    task::{Context, Poll},
    time::Duration,
};

use bytes::Bytes;
use http::{Request, Response, Uri};
use hyper::{
    body::{Body as HttpBody, Frame, Incoming, SizeHint},
    client::conn::{TrySendError, http1},
};
use hyper_util::rt::TokioIo;
use parking_lot::Mutex;
use semel_core::limits;
use semel_runtime::{
    net::{Net, Stream},
    task::spawn,
    tls::Trust,
};
use tokio::time::{Instant, timeout};

pub use crate::server::tcp::UpstreamNet;
use crate::{
    engine::upstream::{Failure, Upstream, Way},
    protocol::{
        body::{self, Body, BoxError},
        grpc,
    },
    server::{
        early::HeardOut,
        forward,
        shared::{self, Place, Shared},
    },
};

/// Headers of an HTTP/1 response. One with more is lost although the request ran, so this is generous.
const RESPONSE_HEADERS_MAX: usize = 500;

/// A server that requests are sent to.
pub struct Server {
    address: String,
    host: String,
    path: String,
    trust: Option<Trust>,
    net: Arc<dyn Net>,
    /// What requests are sent with that don't want one of the two.
    protocol: Protocol,
    /// Of HTTP/1.1.
    idle: Mutex<Vec<Idle>>,
    /// Of HTTP/2.
    shared: Shared,
}

/// What is spoken on a connection to an upstream.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Protocol {
    /// HTTP/1.1.
    #[default]
    Http1,
    /// HTTP/2: negotiated under TLS, known before without it.
    Http2,
}

impl Protocol {
    /// As TLS negotiates it.
    fn alpn(self) -> &'static [u8] {
        match self {
            Protocol::Http1 => b"http/1.1",
            Protocol::Http2 => b"h2",
        }
    }
}

struct Idle {
    sender: http1::SendRequest<Body>,
    since: Instant,
}

impl Idle {
    fn is_usable(&self) -> bool {
        self.since.elapsed() < Duration::from_millis(limits::PROXY_IDLE_MS)
            && self.sender.is_ready()
            && !self.sender.is_closed()
    }
}

/// One end of a connection, or a request's place on one that it shares.
enum Sender {
    Http1(http1::SendRequest<Body>),
    Http2(Place),
}

impl Sender {
    fn protocol(&self) -> Protocol {
        match self {
            Sender::Http1(_) => Protocol::Http1,
            Sender::Http2(_) => Protocol::Http2,
        }
    }

    fn is_closed(&self) -> bool {
        match self {
            Sender::Http1(sender) => sender.is_closed(),
            Sender::Http2(place) => place.is_closed(),
        }
    }

    #[allow(clippy::result_large_err, reason = "hyper hands back a request that it has not sent")]
    async fn try_send(&mut self, request: Request<Body>) -> Result<Response<Incoming>, TrySendError<Request<Body>>> {
        match self {
            Sender::Http1(sender) => sender.try_send_request(request).await,
            Sender::Http2(place) => place.try_send(request).await,
        }
    }
}

/// Why a URL names no server.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct UrlError(&'static str);

impl Server {
    /// The server of this URL: `http://HOST:PORT`, or `https://…`, verified with `trust` or the system's roots.
    ///
    /// # Errors
    /// What is wrong with the URL.
    pub fn new(url: &str, trust: Option<Trust>, net: Arc<dyn Net>) -> Result<Self, UrlError> {
        let url = url.trim();
        let has_port = url
            .split('/')
            .next()
            .and_then(|host| host.rsplit_once(':'))
            .is_some_and(|(_, port)| port.parse::<u16>().is_ok());
        let url = if has_port { format!("http://{url}") } else { url.to_owned() };
        let uri: Uri = url.parse().map_err(|_| UrlError("not a valid URL; write http://HOST:PORT"))?;
        let authority = uri.authority().ok_or(UrlError("it has no host; write http://HOST:PORT"))?;
        if authority.as_str().contains('@') || uri.query().is_some() {
            return Err(UrlError("it can't have a user or a query; write http://HOST:PORT/PATH"));
        }
        let (port, trust) = match (uri.scheme_str(), trust) {
            (Some("http"), _) => (80, None),
            (Some("https"), trust) => {
                let no_roots = |_| UrlError("the system has no root certificates; give a CA bundle with --upstream-ca");
                (443, Some(trust.map_or_else(|| Trust::system(None), Ok).map_err(no_roots)?.with_tls12()))
            }
            _ => return Err(UrlError("it must start with http:// or https://")),
        };
        let host = authority.host().to_owned();
        let address = format!("{host}:{}", authority.port_u16().unwrap_or(port));
        let (path, protocol) = (uri.path().to_owned(), Protocol::default());
        Ok(Self { address, host, path, trust, net, protocol, idle: Mutex::default(), shared: Shared::default() })
    }

    /// The same, to which requests go in this protocol unless they are of gRPC, which has HTTP/2 alone.
    pub fn speaking(self, protocol: Protocol) -> Self {
        Self { protocol, ..self }
    }

    /// What a request with these fields goes in.
    fn protocol_for(&self, headers: &http::HeaderMap) -> Protocol {
        if grpc::is_grpc(headers) { Protocol::Http2 } else { self.protocol }
    }

    fn scheme(&self) -> &'static str {
        if self.trust.is_some() { "https" } else { "http" }
    }

    /// The path of its URL.
    pub(crate) fn path(&self) -> &str {
        &self.path
    }

    /// The address as a `Host` header has it: without the scheme's default port.
    pub(crate) fn authority(&self) -> &str {
        self.address.strip_suffix(if self.trust.is_some() { ":443" } else { ":80" }).unwrap_or(&self.address)
    }

    /// `HOST:PORT`.
    pub(crate) fn address(&self) -> &str {
        &self.address
    }

    /// A connection that stands: a warm one, or a new one.
    async fn connection(self: &Arc<Self>, protocol: Protocol) -> Result<Connection, String> {
        let warm = match protocol {
            Protocol::Http1 => self.warm().map(|idle| Sender::Http1(idle.sender)),
            Protocol::Http2 => {
                // Of many who come at once, one connects.
                let _turn = match self.shared.place() {
                    None => self.shared.turn().await,
                    Some(place) => return Ok(self.with(Sender::Http2(place))),
                };
                match self.shared.place() {
                    Some(place) => Some(Sender::Http2(place)),
                    None => return self.connect(protocol).await,
                }
            }
        };
        match warm {
            Some(sender) => Ok(self.with(sender)),
            None => self.connect(protocol).await,
        }
    }

    fn with(self: &Arc<Self>, sender: Sender) -> Connection {
        Connection { server: Arc::clone(self), sender }
    }

    /// The most recently used idle connection that is still usable.
    fn warm(&self) -> Option<Idle> {
        let mut idle = self.idle.lock();
        std::iter::from_fn(|| idle.pop()).find(Idle::is_usable)
    }

    fn keep(&self, connection: Idle) {
        let (mut idle, now) = (self.idle.lock(), Instant::now());
        // The oldest come first, except that a reserved connection returns with its age. `warm` checks each one.
        let expired =
            idle.iter().take_while(|one| now - one.since >= Duration::from_millis(limits::PROXY_IDLE_MS)).count();
        idle.drain(..expired);
        if idle.len() < limits::PROXY_IDLE_MAX && !connection.sender.is_closed() {
            idle.push(connection);
        }
    }

    /// A new connection.
    pub(crate) async fn connect(self: &Arc<Self>, protocol: Protocol) -> Result<Connection, String> {
        // Boxed: the state of the handshakes would enlarge the future of every request.
        let connecting = Box::pin(async {
            let stream = self.net.connect(&self.address).await.map_err(|error| told(&error))?;
            let stream = match &self.trust {
                None => stream,
                Some(trust) => {
                    let trust = trust.speaking(&[protocol.alpn()]);
                    let stream = trust.connect(&self.host, stream).await.map_err(|error| tls_failure(&error))?;
                    Box::new(stream) as Stream
                }
            };
            Ok(match protocol {
                Protocol::Http1 => Sender::Http1(over_http_1(stream).await.map_err(|error| error.to_string())?),
                Protocol::Http2 => Sender::Http2(self.shared.begin(stream).await?),
            })
        });
        match timeout(Duration::from_millis(limits::PROXY_CONNECT_MS), connecting).await {
            Ok(sender) => sender.map(|sender| self.with(sender)),
            Err(_) => Err("timed out".to_owned()),
        }
    }

    /// Passes a request without a key on. One that no byte was sent of is sent on another connection.
    pub(crate) async fn pass(self: &Arc<Self>, request: Request<Body>) -> Result<Response<Body>, Failure> {
        let protocol = self.protocol_for(request.headers());
        self.pass_in(protocol, request).await
    }

    /// The same in this protocol, whatever the request is of.
    pub(crate) async fn pass_in(
        self: &Arc<Self>,
        protocol: Protocol,
        request: Request<Body>,
    ) -> Result<Response<Body>, Failure> {
        let connection = self.connection(protocol).await.map_err(Failure::NeverSent)?;
        match connection.try_send(request).await {
            Ok(response) => Ok(response),
            Err((_, Some(request))) => {
                let connection = self.connect(protocol).await.map_err(Failure::NeverSent)?;
                connection.try_send(*request).await.map_err(|(failure, _)| failure)
            }
            Err((failure, None)) => Err(failure),
        }
    }
}

impl fmt::Debug for Server {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Server({})", self.address)
    }
}

async fn over_http_1(stream: Stream) -> hyper::Result<http1::SendRequest<Body>> {
    let (sender, connection) =
        http1::Builder::new().max_headers(RESPONSE_HEADERS_MAX).handshake(TokioIo::new(HeardOut::new(stream))).await?;
    // Ends with its connection, which ends with its sender.
    spawn(async move {
        if let Err(error) = connection.with_upgrades().await {
            tracing::debug!(%error, "a connection to the upstream ended");
        }
    });
    Ok(sender)
}

/// The innermost cause: "connection refused" says more than what is around it.
fn told(error: &std::io::Error) -> String {
    let mut cause: &dyn std::error::Error = error;
    while let Some(inner) = cause.source() {
        cause = inner;
    }
    cause.to_string()
}

fn tls_failure(error: &std::io::Error) -> String {
    match told(error) {
        cause if cause.contains("invalid peer certificate") => {
            format!("its certificate is not trusted ({cause}); check the host name and --upstream-ca")
        }
        cause => format!("TLS handshake failed: {cause}"),
    }
}

/// A connection that stands.
pub struct Connection {
    server: Arc<Server>,
    sender: Sender,
}

impl Connection {
    /// Sends a request; gives it back where not one byte of it was handed over.
    pub(crate) async fn try_send(
        mut self,
        mut request: Request<Body>,
    ) -> Result<Response<Body>, (Failure, Option<Box<Request<Body>>>)> {
        forward::shape(&mut request, self.sender.protocol(), self.server.scheme(), self.server.address());
        match self.sender.try_send(request).await {
            Ok(response) => {
                let Connection { server, sender } = self;
                Ok(response
                    .map(|incoming| body::boxed(Pooled { incoming, home: Some((server, sender)), whole: false })))
            }
            Err(mut error) => {
                let unsent = error.take_message();
                let why = cause(error.error());
                let failure = match unsent {
                    // What comes back was still waiting for the connection: it had not begun to write it.
                    Some(_) => Failure::NeverSent(why),
                    None if shared::is_untaken(error.error()) => Failure::Untaken(why),
                    None => Failure::Lost(why),
                };
                Err((failure, unsent.map(Box::new)))
            }
        }
    }
}

fn cause(error: &hyper::Error) -> String {
    match std::error::Error::source(error) {
        Some(source) => format!("{error}: {source}"),
        None => error.to_string(),
    }
}

impl Way for Connection {
    async fn send(self, request: Request<Bytes>) -> Result<Response<Body>, Failure> {
        // The store was asked since this connection was taken: it may have ended meanwhile.
        if self.sender.is_closed() {
            return Err(Failure::NeverSent("the connection was closed".to_owned()));
        }
        self.try_send(request.map(body::full)).await.map(forward::back).map_err(|(failure, _)| failure)
    }
}

/// A server as the proxy knows it: where one request goes.
pub(crate) struct ServerUpstream {
    server: Arc<Server>,
    protocol: Protocol,
    reserved: Option<Reserved>,
}

/// A connection that is set aside while a key is claimed.
enum Reserved {
    Http1(Idle),
    Http2(Place),
}

impl ServerUpstream {
    /// For a request with these fields.
    pub(crate) fn new(server: Arc<Server>, headers: &http::HeaderMap) -> Self {
        let protocol = server.protocol_for(headers);
        Self { server, protocol, reserved: None }
    }
}

impl Upstream for ServerUpstream {
    type Way = Connection;

    async fn open(&mut self) -> Result<Connection, String> {
        match self.reserved.take() {
            Some(Reserved::Http1(idle)) if idle.is_usable() => Ok(self.server.with(Sender::Http1(idle.sender))),
            Some(Reserved::Http2(place)) if place.is_usable() => Ok(self.server.with(Sender::Http2(place))),
            _ => self.server.connection(self.protocol).await,
        }
    }

    fn reserve(&mut self) -> bool {
        self.reserved = match self.protocol {
            Protocol::Http1 => self.server.warm().map(Reserved::Http1),
            Protocol::Http2 => self.server.shared.place().filter(Place::is_usable).map(Reserved::Http2),
        };
        self.reserved.is_some()
    }
}

impl Drop for ServerUpstream {
    fn drop(&mut self) {
        if let Some(Reserved::Http1(idle)) = self.reserved.take() {
            self.server.keep(idle);
        }
    }
}

/// An answer's body, whose connection is kept once it was read to its end.
struct Pooled {
    incoming: Incoming,
    home: Option<(Arc<Server>, Sender)>,
    whole: bool,
}

impl HttpBody for Pooled {
    type Data = Bytes;
    type Error = BoxError;

    fn poll_frame(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, BoxError>>> {
        let polled = Pin::new(&mut self.incoming).poll_frame(context);
        self.whole |= matches!(polled, Poll::Ready(None));
        polled.map(|frame| frame.map(|frame| frame.map_err(|error| cause(&error).into())))
    }

    fn is_end_stream(&self) -> bool {
        self.incoming.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.incoming.size_hint()
    }
}

impl Drop for Pooled {
    fn drop(&mut self) {
        let is_whole = self.whole || self.incoming.is_end_stream();
        match self.home.take().filter(|_| is_whole) {
            Some((server, Sender::Http1(sender))) => server.keep(Idle { sender, since: Instant::now() }),
            Some((_, Sender::Http2(place))) => place.leave(),
            None => {}
        }
    }
}

//! TLS listener. Handshakes run concurrently, limited in number and duration, and the server sees a connection only
//! after its handshake has succeeded.

use std::{
    collections::VecDeque,
    io,
    net::SocketAddr,
    pin::Pin,
    sync::Arc,
    task::{Context, Poll},
    time::Duration,
};

use futures_util::future::BoxFuture;
use rustls::pki_types::CertificateDer;
use tokio::{
    io::{AsyncRead, AsyncWrite, ReadBuf},
    sync::Mutex,
    task::{AbortHandle, JoinSet},
    time::{Instant, sleep_until, timeout},
};
use tokio_rustls::TlsAcceptor;

use super::{
    files::{Certificates, Readings, Role},
    identity,
};
use crate::{
    entropy,
    failures::{Cause, Failures},
    metrics::Metrics,
    net::{Accepted, CertificateIdentity, CertifiedNode, Listener, Retires, Stream},
};

/// The limits of a TLS listener.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Bounds {
    /// How long a handshake may take.
    pub handshake: Duration,
    /// The maximum number of concurrent handshakes. At the limit the oldest is aborted, since legitimate ones are
    /// quick.
    pub handshakes_max: usize,
    /// The maximum connection age, before jitter. An older connection takes no new requests.
    pub age_max: Duration,
    /// How long after its maximum age a connection is closed.
    pub grace: Duration,
}

/// Listens for encrypted connections.
pub struct TlsListener {
    inner: Box<dyn Listener>,
    certificates: Arc<Certificates>,
    bounds: Bounds,
    metrics: Option<Arc<Metrics>>,
    failures: Option<Arc<Failures>>,
    handshakes: Mutex<Handshakes>,
}

#[derive(Default)]
struct Handshakes {
    running: JoinSet<Result<Accepted, &'static str>>,
    /// Handshakes, oldest first. Finished ones are removed when they reach the front.
    oldest: VecDeque<AbortHandle>,
}

impl TlsListener {
    /// Wraps `inner` in TLS. Failed handshakes are counted in `metrics`, if given.
    pub fn new(
        inner: Box<dyn Listener>,
        certificates: Arc<Certificates>,
        bounds: Bounds,
        metrics: Option<Arc<Metrics>>,
    ) -> Self {
        Self { inner, certificates, bounds, metrics, failures: None, handshakes: Mutex::default() }
    }

    /// Also reports TLS protocol errors, such as an untrusted certificate, to `failures`.
    pub fn with_failures(self, failures: Option<Arc<Failures>>) -> Self {
        Self { failures, ..self }
    }

    fn refused(&self, why: &'static str) {
        if let Some(metrics) = &self.metrics {
            metrics.refused_connection(why);
        }
    }

    async fn next(&self) -> io::Result<Accepted> {
        // Holding the lock while waiting is fine, because only one task accepts. Handshakes continue if this future is
        // cancelled.
        let mut handshakes = self.handshakes.lock().await;
        loop {
            tokio::select! {
                biased;
                Some(done) = handshakes.running.join_next(), if !handshakes.running.is_empty() => match done {
                    Ok(Ok(accepted)) => return Ok(accepted),
                    Ok(Err(why)) => self.refused(why),
                    // The handshake was aborted, and has already been counted.
                    Err(_) => {}
                },
                accepted = self.inner.accept() => {
                    let (stream, from) = accepted?;
                    while handshakes.running.len() >= self.bounds.handshakes_max {
                        match handshakes.oldest.pop_front() {
                            Some(oldest) if !oldest.is_finished() => {
                                oldest.abort();
                                self.refused("handshakes_max");
                                break;
                            }
                            Some(_) => {}
                            None => break,
                        }
                    }
                    while handshakes.oldest.front().is_some_and(AbortHandle::is_finished) {
                        handshakes.oldest.pop_front();
                    }
                    let shaken = handshake(Arc::clone(&self.certificates), self.bounds, self.failures.clone(), stream, from);
                    let begun = handshakes.running.spawn(shaken);
                    handshakes.oldest.push_back(begun);
                }
            }
        }
    }
}

impl Listener for TlsListener {
    fn accept(&self) -> BoxFuture<'_, io::Result<(Stream, SocketAddr)>> {
        Box::pin(async move { self.next().await.map(|accepted| (accepted.stream, accepted.from)) })
    }

    fn accepted(&self) -> BoxFuture<'_, io::Result<Accepted>> {
        Box::pin(self.next())
    }

    fn local_addr(&self) -> io::Result<SocketAddr> {
        self.inner.local_addr()
    }
}

/// Performs one handshake. On failure, returns the reason as a metric label.
async fn handshake(
    certificates: Arc<Certificates>,
    bounds: Bounds,
    failures: Option<Arc<Failures>>,
    stream: Stream,
    from: SocketAddr,
) -> Result<Accepted, &'static str> {
    // Subscribe first, so that a reload during the handshake makes the connection check the certificate again.
    let readings = certificates.readings();
    let accepting = TlsAcceptor::from(certificates.server()).accept(stream);
    let stream = timeout(bounds.handshake, accepting).await.map_err(|_| "handshake_timeout")?;
    let stream = stream.map_err(|error| {
        tracing::debug!(%from, %error, "a TLS handshake failed");
        // A load balancer's TCP check ends with another kind of error.
        if let Some(failures) = failures.filter(|_| error.kind() == io::ErrorKind::InvalidData) {
            failures.failed(Cause::Tls, Some(&format_args!("the TLS handshake with {from} failed: {error}")));
        }
        "handshake_failed"
    })?;
    let chain: Vec<CertificateDer<'static>> = {
        let (_, session) = stream.get_ref();
        session.peer_certificates().unwrap_or_default().iter().map(|one| one.clone().into_owned()).collect()
    };
    let shown = if chain.is_empty() {
        None
    } else {
        Some(Arc::new(certificates.shown(&chain).map_err(|_| "certificate_unreadable")?))
    };
    let node = match certificates.role() {
        Role::Listener => None,
        Role::Peer { cluster_name, .. } => {
            let node = shown.as_deref().and_then(|shown| identity::node_of(shown, cluster_name));
            if node.is_none() {
                tracing::warn!(%from, "rejected a connection to the peer port: its certificate is not that of a node in this cluster");
            }
            Some(CertifiedNode(node.ok_or("not_a_node")?))
        }
    };
    let retires = Instant::now() + about(bounds.age_max);
    let until = retires + bounds.grace;
    let cut = Cut::new(Arc::clone(&certificates), readings, shown.clone().map(|shown| (chain, shown)), Some(until));
    let stream: Stream = Box::new(Guarded::new(stream, cut));
    Ok(Accepted { stream, from, shown, node, retires: Some(Retires(retires)) })
}

/// Adds ±10 % of jitter, so that clients that connected together don't all reconnect together.
fn about(long: Duration) -> Duration {
    let share = f64::from(u16::from_le_bytes(entropy::bytes())) / f64::from(u16::MAX);
    long.mul_f64(0.9 + 0.2 * share)
}

/// Resolves when a connection must end.
pub(super) struct Cut(BoxFuture<'static, ()>);

impl Cut {
    /// Resolves at `until`, if given, or when a reload finds that the peer's certificate is expired, revoked or
    /// untrusted.
    pub(crate) fn new(
        certificates: Arc<Certificates>,
        Readings { mut judged, mut later }: Readings,
        shown: Option<(Vec<CertificateDer<'static>>, Arc<CertificateIdentity>)>,
        until: Option<Instant>,
    ) -> Self {
        let holds = async move {
            let Some((chain, shown)) = shown else { return std::future::pending().await };
            loop {
                if later.changed().await.is_err() {
                    return std::future::pending().await;
                }
                let now = *later.borrow_and_update();
                if !certificates.holds(&chain, &shown, now.changes != judged.changes) {
                    return;
                }
                judged = now;
            }
        };
        let ends = async move {
            match until {
                Some(until) => sleep_until(until).await,
                None => std::future::pending().await,
            }
        };
        Self(Box::pin(async move {
            tokio::select! {
                () = holds => {}
                () = ends => {}
            }
        }))
    }
}

/// A stream whose reads and writes fail once its [`Cut`] has resolved.
pub(super) struct Guarded<S> {
    stream: S,
    cut: Cut,
    is_cut: bool,
}

impl<S> Guarded<S> {
    pub(crate) fn new(stream: S, cut: Cut) -> Self {
        Self { stream, cut, is_cut: false }
    }

    fn judge(&mut self, context: &mut Context<'_>) -> io::Result<()> {
        if !self.is_cut && self.cut.0.as_mut().poll(context).is_ready() {
            self.is_cut = true;
        }
        if self.is_cut { Err(io::ErrorKind::ConnectionAborted.into()) } else { Ok(()) }
    }

    fn is_open(&self) -> io::Result<()> {
        if self.is_cut { Err(io::ErrorKind::ConnectionAborted.into()) } else { Ok(()) }
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for Guarded<S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        // A served connection always has a read pending, so polling here is enough to notice the cut.
        self.judge(context)?;
        Pin::new(&mut self.stream).poll_read(context, buffer)
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for Guarded<S> {
    fn poll_write(mut self: Pin<&mut Self>, context: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        self.is_open()?;
        Pin::new(&mut self.stream).poll_write(context, bytes)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        slices: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        self.is_open()?;
        Pin::new(&mut self.stream).poll_write_vectored(context, slices)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.is_open()?;
        Pin::new(&mut self.stream).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(context)
    }
}

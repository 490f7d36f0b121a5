//! A fault-injecting network that can partition a node, in one direction or both, and delay the responses that it
//! receives.

use std::{
    collections::BTreeMap,
    io,
    net::SocketAddr,
    pin::Pin,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    task::{Context, Poll, Waker},
};

use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use semel_runtime::net::{Listener, Net, Stream, TcpNet};
use tokio::{
    io::{AsyncRead, AsyncWrite, ReadBuf},
    net::TcpListener,
};

/// The network faults of one node.
#[derive(Default)]
pub(super) struct Cuttable {
    is_cut: AtomicBool,
    is_mute: AtomicBool,
    has_swallowed: AtomicBool,
    /// The addresses whose responses are delayed, and the wakers of their readers.
    held: Mutex<BTreeMap<String, Vec<Waker>>>,
}

impl Cuttable {
    pub(crate) fn cut(&self) {
        self.is_cut.store(true, Ordering::SeqCst);
    }

    pub(crate) fn heal(&self) {
        self.is_cut.store(false, Ordering::SeqCst);
    }

    pub(crate) fn is_cut(&self) -> bool {
        self.is_cut.load(Ordering::SeqCst)
    }

    /// Silently drops everything that the node writes from now on.
    pub(crate) fn mute(&self) {
        self.is_mute.store(true, Ordering::SeqCst);
    }

    pub(crate) fn has_swallowed(&self) -> bool {
        self.has_swallowed.load(Ordering::SeqCst)
    }

    pub(crate) fn hold(&self, address: &str) {
        self.held.lock().entry(address.to_owned()).or_default();
    }

    pub(crate) fn release(&self, address: &str) {
        self.held.lock().remove(address).into_iter().flatten().for_each(Waker::wake);
    }

    fn judge(&self) -> io::Result<()> {
        if self.is_cut() { Err(io::ErrorKind::ConnectionReset.into()) } else { Ok(()) }
    }
}

pub(super) struct CutNet(pub Arc<Cuttable>);

impl Net for CutNet {
    fn connect<'a>(&'a self, address: &'a str) -> BoxFuture<'a, io::Result<Stream>> {
        Box::pin(async move {
            self.0.judge()?;
            let inner = TcpNet::default().connect(address).await?;
            Ok(Box::new(CutStream { inner, address: address.to_owned(), cut: Arc::clone(&self.0) }) as Stream)
        })
    }

    fn listen(&self, address: SocketAddr) -> BoxFuture<'_, io::Result<Box<dyn Listener>>> {
        Box::pin(async move {
            let listener = TcpListener::bind(address).await?;
            Ok(Box::new(CutListener { listener, cut: Arc::clone(&self.0) }) as Box<dyn Listener>)
        })
    }
}

pub(super) struct CutListener {
    pub listener: TcpListener,
    pub cut: Arc<Cuttable>,
}

impl Listener for CutListener {
    fn accept(&self) -> BoxFuture<'_, io::Result<(Stream, SocketAddr)>> {
        Box::pin(async move {
            let (inner, from) = Listener::accept(&self.listener).await?;
            self.cut.judge()?;
            Ok((Box::new(CutStream { inner, address: from.to_string(), cut: Arc::clone(&self.cut) }) as Stream, from))
        })
    }

    fn local_addr(&self) -> io::Result<SocketAddr> {
        self.listener.local_addr()
    }
}

/// A stream that fails on its first use after the partition begins.
struct CutStream {
    inner: Stream,
    /// The remote address.
    address: String,
    cut: Arc<Cuttable>,
}

impl AsyncRead for CutStream {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        self.cut.judge()?;
        if let Some(waiting) = self.cut.held.lock().get_mut(&self.address) {
            waiting.push(cx.waker().clone());
            return Poll::Pending;
        }
        Pin::new(&mut self.inner).poll_read(cx, buf)
    }
}

impl AsyncWrite for CutStream {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        self.cut.judge()?;
        if self.cut.is_mute.load(Ordering::SeqCst) {
            self.cut.has_swallowed.store(true, Ordering::SeqCst);
            return Poll::Ready(Ok(bytes.len()));
        }
        Pin::new(&mut self.inner).poll_write(cx, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.inner).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.inner).poll_shutdown(cx)
    }
}

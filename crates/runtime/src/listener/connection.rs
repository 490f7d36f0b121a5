//! Connection timeouts and activity tracking. An idle connection may stay open for a long time, but once a request head
//! (the request line and headers) has started, it must finish soon. That defeats Slowloris attacks.

use std::{
    io,
    pin::Pin,
    sync::Arc,
    task::{Context, Poll, ready},
    time::Duration,
};

use axum::body::Body;
use bytes::Bytes;
use futures_util::FutureExt;
use http_body_util::BodyExt;
use hyper::body::{Frame, SizeHint};
use parking_lot::Mutex;
use semel_core::limits;
use tokio::{
    io::{AsyncRead, AsyncWrite, ReadBuf},
    time::{Instant, sleep_until},
};

use super::frames::{CALM, Counted, Frames};
use crate::{
    memory_budget::{Account, Share},
    net::Authenticated,
};

/// The HTTP/2 client connection preface.
const HTTP2_BEGINS: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";

/// The activity of one connection, shared by its socket, its requests and the task that enforces its timeouts.
pub(super) struct Activity {
    state: Mutex<State>,
    began: Instant,
    /// Whether a request on this connection has presented a valid credential.
    pub(super) proven: Arc<Authenticated>,
}

/// The timeouts of a connection.
#[derive(Clone, Copy, Debug)]
pub(super) struct Timeouts {
    /// The time from the first byte of a request head to its last.
    pub head: Duration,
    /// The time without any traffic.
    pub idle: Duration,
    /// The lifetime of a connection that has not authenticated, if that is limited.
    pub unproven: Option<Duration>,
}

struct State {
    /// When the first byte of an incomplete request head arrived. HTTP/1 only, because HTTP/2 sends headers in frames.
    head_since: Option<Instant>,
    /// The number of requests in flight.
    answering: usize,
    /// When a byte was last sent or received.
    moved: Instant,
    /// The first bytes, until there are enough to tell the protocol.
    beginning: Vec<u8>,
    is_http2: bool,
    /// Counts incoming HTTP/2 frames until the connection authenticates.
    counted: Option<Counted>,
    /// The frame limit that was exceeded, as a metric label. The connection must then close.
    too_much: Option<&'static str>,
}

impl Activity {
    /// Starts tracking a new connection. With `is_counted`, its frames are rate-limited until it authenticates.
    pub(super) fn new(is_counted: bool) -> Arc<Self> {
        let now = Instant::now();
        let state = State {
            head_since: None,
            answering: 0,
            moved: now,
            beginning: Vec::with_capacity(HTTP2_BEGINS.len()),
            is_http2: false,
            counted: is_counted.then(|| Counted::new(now)),
            too_much: None,
        };
        Arc::new(Self { state: Mutex::new(state), began: now, proven: Arc::default() })
    }

    /// Records incoming bytes. Returns false if they exceed a frame limit, so that the connection must close.
    fn received(&self, bytes: &[u8]) -> bool {
        let mut state = self.state.lock();
        state.moved = Instant::now();
        let missing = HTTP2_BEGINS.len() - state.beginning.len();
        if missing > 0 {
            state.beginning.extend_from_slice(&bytes[..bytes.len().min(missing)]);
            if state.beginning == HTTP2_BEGINS {
                (state.is_http2, state.head_since) = (true, None);
            } else if !HTTP2_BEGINS.starts_with(&state.beginning) {
                state.counted = None;
            }
        }
        // Some clients send an extra line break after a body. That doesn't start a new request head.
        let is_of_head = state.answering == 0 && !state.is_http2 && bytes.iter().any(|byte| !b"\r\n".contains(byte));
        if is_of_head && state.head_since.is_none() {
            state.head_since = Some(state.moved);
        }
        if state.counted.is_some() {
            state.count(bytes, self.proven.is_proven());
        }
        state.too_much.is_none()
    }

    fn sent(&self) {
        self.state.lock().moved = Instant::now();
    }

    /// Records that a request head is complete. The request is in flight until the result is dropped.
    pub(super) fn answering(self: &Arc<Self>) -> Answering {
        let mut state = self.state.lock();
        state.head_since = None;
        state.answering += 1;
        drop(state);
        Answering(Arc::clone(self))
    }

    /// Waits until one of the timeouts expires, and returns its metric label.
    pub(super) async fn timed_out(&self, timeouts: Timeouts) -> &'static str {
        loop {
            let now = Instant::now();
            let (mut until, mut why) = {
                let state = self.state.lock();
                match state.head_since {
                    Some(since) => (since + timeouts.head, "head_timeout"),
                    None if state.answering > 0 => (now + timeouts.head, ""),
                    None => (state.moved + timeouts.idle, "idle_timeout"),
                }
            };
            if let Some(span) = timeouts.unproven
                && !self.proven.is_proven()
                && self.began + span < until
            {
                (until, why) = (self.began + span, "unauthenticated_timeout");
            }
            if until <= now {
                return why;
            }
            // Wake at least once per head timeout, in case a request head starts during the sleep.
            sleep_until(until.min(now + timeouts.head)).await;
        }
    }

    /// Whether an HTTP/1 request has started to arrive and its headers are not complete.
    pub(super) fn is_reading_head(&self) -> bool {
        self.state.lock().head_since.is_some()
    }

    /// Whether the client has sent the HTTP/2 preface.
    pub(super) fn is_http2(&self) -> bool {
        self.state.lock().is_http2
    }

    /// The metric label of the frame limit that was exceeded, if any.
    pub(super) fn too_much(&self) -> Option<&'static str> {
        self.state.lock().too_much
    }
}

impl State {
    /// Counts frames until the connection has authenticated.
    fn count(&mut self, bytes: &[u8], is_proven: bool) {
        if is_proven {
            self.counted = None;
        }
        if let Some(counted) = &mut self.counted {
            self.too_much = self.too_much.or(counted.received(bytes, self.moved));
        }
    }
}

/// A guard that marks a request as in flight.
pub(super) struct Answering(Arc<Activity>);

impl Drop for Answering {
    fn drop(&mut self) {
        let mut state = self.0.state.lock();
        state.answering -= 1;
        state.moved = Instant::now();
    }
}

/// The next frame of a body, or `None` at its end.
type Piece = Option<Result<Frame<Bytes>, axum::Error>>;

/// A response body. Until it has been sent, its request stays in flight and is charged to the memory budget.
pub(super) struct Answer {
    /// The first frame, if it was ready immediately.
    first: Option<Piece>,
    body: Body,
    account: Arc<Account>,
    _share: Share,
    _answering: Answering,
}

impl Answer {
    pub(super) fn new(mut body: Body, account: Arc<Account>, answering: Answering) -> Self {
        let share = account.keep(limits::REQUEST_KEPT_BYTES);
        // Charge the first frame now. It is already in memory, and is never polled if the client doesn't read.
        let first = body.frame().now_or_never().map(|piece| counted(piece, &account));
        Self { first, body, account, _share: share, _answering: answering }
    }
}

fn counted(piece: Piece, account: &Arc<Account>) -> Piece {
    let count = |bytes: Bytes| if bytes.len() < limits::PIECE_KEPT_BYTES { bytes } else { account.bytes(bytes) };
    piece.map(|frame| frame.map(|frame| frame.map_data(count)))
}

impl hyper::body::Body for Answer {
    type Data = Bytes;
    type Error = axum::Error;

    fn poll_frame(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Piece> {
        if let Some(first) = self.first.take() {
            return Poll::Ready(first);
        }
        let piece = ready!(Pin::new(&mut self.body).poll_frame(context));
        Poll::Ready(counted(piece, &self.account))
    }

    fn is_end_stream(&self) -> bool {
        match &self.first {
            None => self.body.is_end_stream(),
            Some(first) => first.is_none(),
        }
    }

    fn size_hint(&self) -> SizeHint {
        let first = match &self.first {
            Some(Some(Ok(frame))) => frame.data_ref().map_or(0, Bytes::len) as u64,
            _ => 0,
        };
        let rest = self.body.size_hint();
        let mut whole = SizeHint::new();
        if let Some(upper) = rest.upper() {
            whole.set_upper(upper + first);
        }
        whole.set_lower(rest.lower() + first);
        whole
    }
}

/// A socket that reports its traffic to the connection's [`Activity`].
pub(super) struct Watched<S> {
    socket: S,
    activity: Arc<Activity>,
    /// Tracks outgoing frame boundaries until the connection authenticates, so that a GOAWAY can be inserted safely.
    sent: Option<Frames>,
    has_written: bool,
    /// Whether this task has yielded since the last write.
    has_gathered: bool,
}

impl<S> Watched<S> {
    pub(super) fn new(socket: S, activity: &Arc<Activity>) -> Self {
        let is_counted = activity.state.lock().counted.is_some();
        Self {
            socket,
            activity: Arc::clone(activity),
            sent: is_counted.then(Frames::sent),
            has_written: false,
            has_gathered: false,
        }
    }

    /// Coalesces writes on a connection with many requests in flight, by yielding once before a write. One log entry
    /// completes many requests together, but the first of them wakes the connection, which would otherwise make a
    /// system call for each response.
    fn poll_gathered(&mut self, context: &Context<'_>) -> Poll<()> {
        if std::mem::replace(&mut self.has_gathered, true)
            || self.activity.state.lock().answering < limits::ANSWERS_GATHERED_FROM
        {
            return Poll::Ready(());
        }
        context.waker().wake_by_ref();
        Poll::Pending
    }

    /// Records that the first `written` bytes of `slices` were sent.
    fn note(&mut self, slices: &[io::IoSlice<'_>], written: &io::Result<usize>) {
        self.activity.sent();
        (self.has_written, self.has_gathered) = (true, false);
        if self.sent.is_some() && self.activity.proven.is_proven() {
            self.sent = None;
        }
        let (Some(sent), Ok(written)) = (&mut self.sent, written) else { return };
        let mut left = *written;
        for slice in slices {
            let part = left.min(slice.len());
            sent.pass(&slice[..part], |_| {});
            left -= part;
        }
    }
}

impl<S: AsyncRead + AsyncWrite + Unpin> AsyncRead for Watched<S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let before = buffer.filled().len();
        ready!(Pin::new(&mut self.socket).poll_read(context, buffer))?;
        let bytes = &buffer.filled()[before..];
        if !bytes.is_empty() && !self.activity.received(bytes) {
            // Send GOAWAY on a best-effort basis: not in the middle of another frame, and without waiting for a full
            // socket.
            if self.sent.as_ref().is_some_and(Frames::is_between) {
                let _ = Pin::new(&mut self.socket).poll_write(context, &CALM);
                let _ = Pin::new(&mut self.socket).poll_flush(context);
            }
            return Poll::Ready(Err(io::ErrorKind::ConnectionAborted.into()));
        }
        Poll::Ready(Ok(()))
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for Watched<S> {
    fn poll_write(mut self: Pin<&mut Self>, context: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        ready!(self.poll_gathered(context));
        let written = ready!(Pin::new(&mut self.socket).poll_write(context, bytes));
        self.note(&[io::IoSlice::new(bytes)], &written);
        Poll::Ready(written)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        slices: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        ready!(self.poll_gathered(context));
        let written = ready!(Pin::new(&mut self.socket).poll_write_vectored(context, slices));
        self.note(slices, &written);
        Poll::Ready(written)
    }

    /// `h2` calls this before its first write to choose how much to coalesce: 1 KiB if the answer is false, otherwise
    /// 256 bytes. With the lower threshold, each replayed response would need a separate write.
    fn is_write_vectored(&self) -> bool {
        self.socket.is_write_vectored() && (self.has_written || !self.activity.is_http2())
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.socket).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.socket).poll_shutdown(context)
    }
}

#[cfg(test)]
mod tests;

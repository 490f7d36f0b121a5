//! The 431 response to request headers that exceed their limits, as a problem document that names the limits.

use std::{
    io::{self, IoSlice},
    pin::Pin,
    sync::Arc,
    task::{Context, Poll, ready},
    time::Duration,
};

use axum::body::Body;
use bytes::{Buf, Bytes};
use http::{HeaderMap, Response, header};
use semel_core::{json::Json, limits, problems, refusal::Code};
use tokio::{
    io::{AsyncRead, AsyncWrite, ReadBuf},
    time::{Sleep, sleep},
};

use super::{Heads, connection::Activity};

const HEADERS: [(header::HeaderName, &str); 2] =
    [(header::CONTENT_TYPE, "application/problem+json"), (header::CACHE_CONTROL, "no-store")];

pub(super) fn exceeds(headers: &HeaderMap, limits: Heads) -> bool {
    let bytes: usize = headers.iter().map(|(name, value)| name.as_str().len() + value.len()).sum();
    headers.len() > limits.fields_max || bytes > limits.bytes_max as usize
}

pub(super) fn response(limits: Heads) -> Response<Body> {
    let response =
        HEADERS.into_iter().fold(Response::builder(), |response, (name, value)| response.header(name, value));
    response.status(431).body(Body::from(document(limits))).expect("the status and headers are valid")
}

fn document(Heads { bytes_max, fields_max, .. }: Heads) -> String {
    let code = Code::RequestTooLarge;
    let detail = format!("the request line and headers exceed the limit of {bytes_max} bytes or {fields_max} headers");
    Json::object([
        ("type", problems::url(code).into()),
        ("title", code.title().into()),
        ("status", 431.into()),
        ("detail", detail.into()),
        ("code", code.as_str().into()),
        ("retryable", false.into()),
        ("effect", code.effect().as_str().into()),
    ])
    .to_text()
}

/// A socket that replaces the empty 431 or 414 which hyper's HTTP/1 parser sends by itself. Hyper has no hook for it.
pub(super) struct Explained<S> {
    socket: S,
    activity: Arc<Activity>,
    limits: Heads,
    unsent: Bytes,
    /// Set once a response was replaced. Closing with unread input would reset the connection and lose the response.
    linger: Option<Pin<Box<Sleep>>>,
}

impl<S> Explained<S> {
    pub(super) fn new(socket: S, activity: &Arc<Activity>, limits: Heads) -> Self {
        Self { socket, activity: Arc::clone(activity), limits, unsent: Bytes::new(), linger: None }
    }

    fn replaces(&mut self, bytes: &[u8]) -> bool {
        let is_rejection = (bytes.starts_with(b"HTTP/1.1 431 ") || bytes.starts_with(b"HTTP/1.1 414 "))
            && bytes.ends_with(b"\r\n\r\n")
            && self.activity.is_reading_head();
        if is_rejection {
            let headers = HEADERS.map(|(name, value)| format!("{name}: {value}\r\n")).concat();
            let body = document(self.limits);
            self.unsent = Bytes::from(format!(
                "HTTP/1.1 431 Request Header Fields Too Large\r\n{headers}connection: close\r\ncontent-length: {}\r\n\r\n{body}",
                body.len()
            ));
            self.linger = Some(Box::pin(sleep(Duration::from_millis(limits::LINGER_MS))));
        }
        is_rejection
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for Explained<S> {
    fn poll_read(mut self: Pin<&mut Self>, context: &mut Context<'_>, into: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.socket).poll_read(context, into)
    }
}

impl<S: AsyncRead + AsyncWrite + Unpin> AsyncWrite for Explained<S> {
    fn poll_write(mut self: Pin<&mut Self>, context: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        if self.replaces(bytes) {
            return Poll::Ready(Ok(bytes.len()));
        }
        Pin::new(&mut self.socket).poll_write(context, bytes)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        if let [bytes] = slices
            && self.replaces(bytes)
        {
            return Poll::Ready(Ok(bytes.len()));
        }
        Pin::new(&mut self.socket).poll_write_vectored(context, slices)
    }

    fn is_write_vectored(&self) -> bool {
        self.socket.is_write_vectored()
    }

    fn poll_flush(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        let Self { socket, unsent, .. } = self.get_mut();
        while !unsent.is_empty() {
            match ready!(Pin::new(&mut *socket).poll_write(context, unsent))? {
                0 => return Poll::Ready(Err(io::ErrorKind::WriteZero.into())),
                written => unsent.advance(written),
            }
        }
        Pin::new(socket).poll_flush(context)
    }

    fn poll_shutdown(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        let Self { socket, linger, .. } = self.get_mut();
        ready!(Pin::new(&mut *socket).poll_shutdown(context))?;
        while linger.as_mut().is_some_and(|linger| linger.as_mut().poll(context).is_pending()) {
            let mut space = [0; 8192];
            let mut discarded = ReadBuf::new(&mut space);
            ready!(Pin::new(&mut *socket).poll_read(context, &mut discarded))?;
            if discarded.filled().is_empty() {
                break;
            }
        }
        Poll::Ready(Ok(()))
    }
}

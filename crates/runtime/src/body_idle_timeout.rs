//! Idle timeout for HTTP bodies: fails a body whose sender stalls.

use std::{
    pin::Pin,
    sync::{Arc, OnceLock},
    task::{Context, Poll, ready},
    time::Duration,
};

use bytes::Bytes;
use hyper::body::{Body as HttpBody, Frame, SizeHint};
use tokio::time::{Sleep, sleep};

/// The error of a failed body.
pub type BoxError = Box<dyn std::error::Error + Send + Sync>;

/// No body data arrived within the idle timeout.
#[derive(Clone, Copy, Debug, thiserror::Error)]
#[error("timed out waiting for more of the body")]
pub struct Idle;

/// Why a body failed, for code that has passed the body on and sees only the resulting error.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Broken {
    /// The framing was invalid, or the sender disconnected.
    Off,
    /// The idle timeout expired.
    Idle,
}

/// A body that fails if no frame arrives within the idle timeout.
pub struct IdleTimeoutBody<B> {
    body: B,
    broken: Arc<OnceLock<Broken>>,
    idle: Duration,
    /// Runs only while a frame is awaited. Most bodies are available immediately, and never allocate a timer.
    timer: Option<Pin<Box<Sleep>>>,
}

impl<B> IdleTimeoutBody<B> {
    /// Wraps `body` with the timeout `idle`.
    pub fn new(body: B, idle: Duration) -> Self {
        Self { body, broken: Arc::default(), idle, timer: None }
    }

    /// Returns a cell that is set to the reason if the body fails.
    pub fn broken(&self) -> Arc<OnceLock<Broken>> {
        Arc::clone(&self.broken)
    }
}

impl<B> HttpBody for IdleTimeoutBody<B>
where
    B: HttpBody<Data = Bytes> + Unpin,
    B::Error: Into<BoxError>,
{
    type Data = Bytes;
    type Error = BoxError;

    fn poll_frame(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, BoxError>>> {
        if let Poll::Ready(frame) = Pin::new(&mut self.body).poll_frame(context) {
            self.timer = None;
            if let Some(Err(_)) = &frame {
                self.broken.get_or_init(|| Broken::Off);
            }
            return Poll::Ready(frame.map(|frame| frame.map_err(Into::into)));
        }
        let idle = self.idle;
        ready!(self.timer.get_or_insert_with(|| Box::pin(sleep(idle))).as_mut().poll(context));
        self.broken.get_or_init(|| Broken::Idle);
        Poll::Ready(Some(Err(Idle.into())))
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}

//! Bodies that stop arriving.

use std::{
    pin::Pin,
    sync::{Arc, OnceLock},
    task::{Context, Poll, ready},
    time::Duration,
};

use bytes::Bytes;
use hyper::body::{Body as HttpBody, Frame, SizeHint};
use tokio::time::{Sleep, sleep};

/// Why a body broke off.
pub type BoxError = Box<dyn std::error::Error + Send + Sync>;

/// Nothing of a body came for too long.
#[derive(Clone, Copy, Debug, thiserror::Error)]
#[error("timed out waiting for more of the body")]
pub struct Idle;

/// How a body failed, for whoever sees only what became of it further on.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Broken {
    /// It is not what its framing says, or its sender is gone.
    Off,
    /// It stopped arriving.
    Idle,
}

/// A body that fails where nothing of it comes for too long.
pub struct IdleTimeoutBody<B> {
    body: B,
    broken: Arc<OnceLock<Broken>>,
    idle: Duration,
    /// Runs while the next piece is waited for: most bodies are there at once, and need none.
    timer: Option<Pin<Box<Sleep>>>,
}

impl<B> IdleTimeoutBody<B> {
    /// This body, which fails after so long without a piece.
    pub fn new(body: B, idle: Duration) -> Self {
        Self { body, broken: Arc::default(), idle, timer: None }
    }

    /// Is set once the body has failed.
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

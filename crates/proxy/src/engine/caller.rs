//! Whoever came first, while the work goes on: has heard nothing yet, or has all of the answer but its last piece.

use std::{
    pin::Pin,
    task::{Context, Poll, ready},
    time::Duration,
};

use bytes::Bytes;
use http::{HeaderMap, Response, response};
use hyper::body::{Body as HttpBody, Frame};
use semel_client::Error;
use semel_core::limits;
use tokio::{
    sync::{mpsc, oneshot},
    time::timeout,
};

use crate::protocol::body::{self, Body, BoxError};

/// Where the answer goes. Whoever waited there may be gone: nobody minds.
pub(crate) type Told = oneshot::Sender<Response<Body>>;

pub(crate) enum Caller {
    /// Has heard nothing yet.
    Waits {
        told: Told,
        answer: Box<Response<Body>>,
    },
    /// Has the head and all but this piece.
    Streams {
        stream: Stream,
        last: Bytes,
    },
    /// Has part of a response that will never be complete, and is cut off so that it can tell.
    Aborts(Stream),
    Told,
}

impl Caller {
    pub(crate) fn waits(told: Told, answer: Response<Body>) -> Self {
        Caller::Waits { told, answer: Box::new(answer) }
    }

    /// Gives it the answer, or what is left of it.
    pub(crate) async fn give(self) {
        match self {
            Caller::Waits { told, answer } => drop(told.send(*answer)),
            Caller::Streams { mut stream, last } => {
                stream.give(last).await;
                stream.end().await;
            }
            Caller::Aborts(stream) => drop(stream),
            Caller::Told => {}
        }
    }

    /// Gives it this instead, or cuts it off where it has a part already.
    pub(crate) fn refuse(&mut self, instead: Response<Body>) {
        if let Caller::Waits { told, .. } = std::mem::replace(self, Caller::Told) {
            drop(told.send(instead));
        }
    }
}

/// An answer on its way, piece by piece.
pub(crate) struct Stream {
    /// None: whoever asked is gone.
    pieces: Option<Pieces>,
    /// What comes behind it.
    pub(crate) trailers: Option<HeaderMap>,
    patience: Duration,
}

impl Stream {
    /// Gives the head, and begins. A caller that takes no piece for so long is gone.
    pub(crate) fn begin(told: Told, head: response::Parts, patience: Duration) -> Self {
        let (pieces, streamed) = Streamed::new();
        drop(told.send(Response::from_parts(head, body::boxed(streamed))));
        Self { pieces: Some(pieces), trailers: None, patience }
    }

    /// Whether the client has disconnected or stopped reading.
    pub(crate) fn is_unwatched(&self) -> bool {
        self.pieces.is_none()
    }

    /// One piece more.
    pub(crate) async fn give(&mut self, piece: Bytes) {
        if !piece.is_empty() {
            self.pass(Frame::data(piece)).await;
        }
    }

    async fn pass(&mut self, frame: Frame<Bytes>) {
        let Some(pieces) = &self.pieces else { return };
        if !matches!(timeout(self.patience, pieces.send(Ok(frame))).await, Ok(Ok(()))) {
            self.pieces = None;
        }
    }

    /// That was all.
    async fn end(mut self) {
        if let Some(trailers) = self.trailers.take() {
            self.pass(Frame::trailers(trailers)).await;
        }
        if let Some(pieces) = &self.pieces {
            let _ = timeout(self.patience, Streamed::finish(pieces)).await;
        }
    }
}

/// Reports that a record is free or indeterminate, and gives the caller its answer once that is known; or soon, because it is true
/// all the same: what isn't reported becomes indeterminate by itself. If the key turns out to be cancelled, the caller gets
/// the response `cancelled` instead.
pub(crate) async fn settle(
    report: impl Future<Output = Result<(), Error>>,
    mut caller: Caller,
    cancelled: impl FnOnce() -> Response<Body>,
) {
    // The client queues a report that fails or is dropped, and logs one that is refused.
    match timeout(Duration::from_millis(limits::PROXY_SETTLE_MS), report).await {
        Ok(Err(Error::Cancelled)) => caller.refuse(cancelled()),
        _ => caller.give().await,
    }
}

/// What a streamed answer is fed with.
type Pieces = mpsc::Sender<Result<Frame<Bytes>, BoxError>>;

/// A body that is fed piece by piece. It breaks off, and its connection with it, where the feeder ends without saying that
/// it was all.
struct Streamed {
    pieces: mpsc::Receiver<Result<Frame<Bytes>, BoxError>>,
    ended: bool,
}

/// The empty piece that says that a body was whole.
const WHOLE: Bytes = Bytes::new();

impl Streamed {
    fn new() -> (Pieces, Self) {
        let (feed, pieces) = mpsc::channel(limits::PROXY_PIECES_MAX);
        (feed, Self { pieces, ended: false })
    }

    /// Says that the body was whole.
    async fn finish(pieces: &Pieces) {
        // The send fails only if the client has disconnected.
        let _ = pieces.send(Ok(Frame::data(WHOLE))).await;
    }
}

impl HttpBody for Streamed {
    type Data = Bytes;
    type Error = BoxError;

    fn poll_frame(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, BoxError>>> {
        if self.ended {
            return Poll::Ready(None);
        }
        match ready!(self.pieces.poll_recv(context)) {
            Some(Ok(frame)) if frame.data_ref().is_some_and(Bytes::is_empty) => {
                self.ended = true;
                Poll::Ready(None)
            }
            Some(piece) => Poll::Ready(Some(piece)),
            None => {
                self.ended = true;
                Poll::Ready(Some(Err("the upstream's response was interrupted".into())))
            }
        }
    }
}

//! Bodies on their way through the proxy: held whole within limits, or passed on as they come.

use std::{
    pin::Pin,
    task::{Context, Poll},
};

use bytes::Bytes;
use http_body_util::{BodyExt, Empty, Full, combinators::UnsyncBoxBody};
use hyper::body::{Body as HttpBody, Frame, SizeHint};
pub use semel_runtime::body_idle_timeout::{BoxError, Broken, IdleTimeoutBody};

use crate::protocol::{problem::Problem, rules};

/// A body of whatever kind.
// A type of its own and no alias: a trait object among the parameters of a service's bound keeps the compiler from seeing
// that its futures can be sent.
#[derive(Debug)]
pub struct Body(UnsyncBoxBody<Bytes, BoxError>);

impl HttpBody for Body {
    type Data = Bytes;
    type Error = BoxError;

    fn poll_frame(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, BoxError>>> {
        Pin::new(&mut self.0).poll_frame(context)
    }

    fn is_end_stream(&self) -> bool {
        self.0.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.0.size_hint()
    }
}

impl Default for Body {
    fn default() -> Self {
        empty()
    }
}

/// No body.
pub fn empty() -> Body {
    boxed(Empty::new())
}

/// These bytes.
pub fn full(bytes: impl Into<Bytes>) -> Body {
    boxed(Full::new(bytes.into()))
}

/// Any body.
pub fn boxed<B>(body: B) -> Body
where
    B: HttpBody<Data = Bytes> + Send + 'static,
    B::Error: Into<BoxError>,
{
    Body(body.map_err(Into::into).boxed_unsync())
}

/// A buffered request body.
#[derive(Debug)]
#[non_exhaustive]
pub struct Spooled {
    /// Its bytes. They count against the memory budget until their last clone is dropped.
    pub bytes: Bytes,
}

/// What a client is told whose body did not come to its end.
pub(crate) fn broken(how: Broken) -> Problem {
    match how {
        Broken::Off => Problem::of(rules::PROBLEM_BODY_INCOMPLETE),
        Broken::Idle => Problem::of(rules::PROBLEM_BODY_TIMEOUT),
    }
}

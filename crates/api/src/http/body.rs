//! Reading a request's body: never more than the limit, never waiting for ever, and never taking in what was refused.

use std::{
    pin::Pin,
    sync::Arc,
    task::{Context, Poll},
    time::Duration,
};

use bytes::{Bytes, BytesMut};
use http::{Request, header};
use http_body_util::BodyExt;
use hyper::body::{Body, Frame, Incoming, SizeHint};
use semel_core::{limits, refusal::Refusal};
use semel_runtime::{memory_budget::Account, task::spawn};
use tokio::{runtime::Handle, sync::SemaphorePermit, time::timeout};

use super::uploads::{SMALL_BYTES_MAX, Uploads};
use crate::rpc::too_large;

/// The whole body, which may pause for so long; or why not, and what is left of it. It counts as kept from its first byte on.
/// A large body first waits for a slot in `uploads`, which is returned with it.
#[allow(clippy::result_large_err, reason = "the caller drains the rest of the body")]
pub(super) async fn read<'a>(
    mut body: Incoming,
    idle: Duration,
    account: &Arc<Account>,
    mut uploads: Option<&'a Uploads>,
) -> Result<(Bytes, Option<SemaphorePermit<'a>>), (Refusal, Incoming)> {
    let announced = body.size_hint().lower();
    if announced > limits::REQUEST_BYTES_MAX as u64 {
        return Err((too_large(), body));
    }
    let (mut whole, mut share) = (BytesMut::new(), account.keep(0));
    let mut slot = None;
    loop {
        if let Some(uploads) = uploads.take_if(|_| whole.len().max(announced as usize) > SMALL_BYTES_MAX) {
            slot = Box::pin(uploads.slot()).await;
        }
        let frame = match timeout(idle, body.frame()).await {
            Err(_) => return Err((stopped(), body)),
            Ok(None) => return Ok((share.with(whole.freeze()), slot)),
            Ok(Some(Err(_))) => {
                return Err((Refusal::invalid("the connection ended before the request body was complete"), body));
            }
            Ok(Some(Ok(frame))) => frame,
        };
        let Ok(data) = frame.into_data() else { continue };
        if whole.len() + data.len() > limits::REQUEST_BYTES_MAX {
            return Err((too_large(), body));
        }
        share.add(data.len());
        if whole.is_empty() && body.is_end_stream() {
            // A small one would keep the whole buffer that it was read into.
            let is_small = data.len() < limits::BODY_COPIED_BYTES;
            return Ok((share.with(if is_small { Bytes::copy_from_slice(&data) } else { data }), slot));
        }
        whole.extend_from_slice(&data);
    }
}

/// What a body that stopped arriving is refused with, at both APIs.
pub(super) fn stopped() -> Refusal {
    Refusal::invalid("timed out waiting for the rest of the request body")
}

/// Lets a client that is still sending finish, within bounds, without keeping anything: a connection that is closed
/// over unread bytes is reset, and the refusal that was just sent is lost with it.
pub(super) fn linger(mut body: Incoming) {
    if body.is_end_stream() {
        return;
    }
    // Ends after `LINGER_MS` at the latest, or with its connection.
    spawn(async move {
        let mut left = limits::LINGER_BYTES_MAX;
        let drain = async {
            while let Some(Ok(frame)) = body.frame().await {
                left = left.saturating_sub(frame.data_ref().map_or(0, Bytes::len));
                if left == 0 {
                    break;
                }
            }
        };
        // Past its time or not: what was drained is gone either way.
        let _ = timeout(Duration::from_millis(limits::LINGER_MS), drain).await;
    });
}

/// A body for a service that may answer without having read it. What it leaves is let in, as by `linger`: the connection
/// can then carry the next request, instead of ending without a word in the middle of it.
pub struct Lingering {
    body: Option<Incoming>,
    /// Whoever waits to be told to go on has sent nothing, and reading would tell them.
    waits: bool,
}

impl Lingering {
    /// The same request, with its body.
    pub fn of(request: Request<Incoming>) -> Request<Self> {
        let waits = request.headers().contains_key(header::EXPECT);
        request.map(|body| Self { body: Some(body), waits })
    }
}

impl Body for Lingering {
    type Data = Bytes;
    type Error = hyper::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, hyper::Error>>> {
        self.body.as_mut().map_or(Poll::Ready(None), |body| Pin::new(body).poll_frame(context))
    }

    fn is_end_stream(&self) -> bool {
        self.body.as_ref().is_none_or(Body::is_end_stream)
    }

    fn size_hint(&self) -> SizeHint {
        self.body.as_ref().map_or_else(SizeHint::default, Body::size_hint)
    }
}

impl Drop for Lingering {
    fn drop(&mut self) {
        // Where the runtime itself ends, its connections do too.
        let lasts = Handle::try_current().is_ok();
        if let Some(body) = self.body.take().filter(|_| lasts && !self.waits) {
            linger(body);
        }
    }
}

//! Reads the upstream's response into memory, unless it turns out to be a stream or too large to record.

use bytes::BytesMut;
use http::{HeaderMap, Response, response};
use http_body_util::BodyExt;
use tokio::time::{Instant, timeout_at};

use crate::{
    engine::upstream::Failure,
    protocol::{
        body::Body,
        bounds, grpc,
        replay::{self, IDEMPOTENT_REPLAYED},
    },
};

pub(super) struct Received {
    pub head: response::Parts,
    pub body: BytesMut,
    pub trailers: Option<HeaderMap>,
    /// What has not been read yet. None if the response is complete.
    pub rest: Option<Body>,
}

impl Received {
    pub(super) async fn read(response: Response<Body>, is_head: bool, bytes_max: usize) -> Result<Self, Failure> {
        let (mut head, body) = response.into_parts();
        if head.status.is_informational() {
            return Err(Failure::Lost(format!("unexpected status {}", head.status.as_u16())));
        }
        head.headers.remove(IDEMPOTENT_REPLAYED);
        let (is_stream, is_grpc) = (!is_head && replay::is_stream(&head), grpc::is_grpc(&head.headers));
        let mut received = Self { head, body: BytesMut::new(), trailers: None, rest: Some(body) };
        let mut is_stream_at = None;
        while !is_stream && received.rest.is_some() && received.body.len() <= bytes_max {
            match is_stream_at.filter(|_| received.trailers.is_none()) {
                None => received.read_frame().await?,
                Some(at) => match timeout_at(at, received.read_frame()).await {
                    Ok(result) => result?,
                    Err(_) => break,
                },
            }
            is_stream_at = is_stream_at.or_else(|| is_grpc.then(|| Instant::now() + bounds::GRPC_STREAM_AFTER));
        }
        Ok(received)
    }

    /// Reads the rest for a client that no longer waits. Returns whether the body fits into `bytes_max`.
    pub(super) async fn read_to_end(&mut self, bytes_max: usize) -> Result<bool, Failure> {
        let mut fits = true;
        loop {
            fits &= self.body.len() <= bytes_max;
            if self.rest.is_none() {
                return Ok(fits);
            }
            if !fits {
                self.body.clear();
            }
            self.read_frame().await?;
        }
    }

    async fn read_frame(&mut self) -> Result<(), Failure> {
        let Some(rest) = &mut self.rest else { return Ok(()) };
        match rest.frame().await.transpose().map_err(|error| Failure::Lost(error.to_string()))? {
            None => self.rest = None,
            Some(frame) => match frame.into_data() {
                Ok(data) => self.body.extend_from_slice(&data),
                Err(frame) => self.trailers = frame.into_trailers().ok(),
            },
        }
        Ok(())
    }
}

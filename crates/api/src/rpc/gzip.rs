//! Decompresses gzip-encoded gRPC requests. This runs in front of tonic's decoder so that decompressed bytes count
//! against the connection's memory budget and a corrupt message is reported as the caller's error.

use std::{io::Read, sync::Arc};

use axum::body::Body;
use bytes::{Buf, Bytes, BytesMut};
use flate2::bufread::MultiGzDecoder;
use futures_util::stream;
use http::HeaderMap;
use http_body_util::BodyExt;
use semel_core::{limits::REQUEST_BYTES_MAX, refusal::Refusal};
use semel_runtime::memory_budget::{Account, Share};
use tonic::Status;

use super::{status::status, too_large};
use crate::admission::work;

/// A gRPC message starts with a compression flag and a 32-bit length.
const PREFIX_BYTES: usize = 5;
/// Messages that decompress to more than this are processed one at a time.
const SMALL_BYTES_MAX: usize = 16 << 10;

/// Turns a gzip-encoded request into an uncompressed one. Other requests are left unchanged.
pub(crate) fn decompress(headers: &mut HeaderMap, body: Body, account: &Arc<Account>) -> Body {
    if headers.get("grpc-encoding").is_none_or(|encoding| encoding != "gzip") {
        return body;
    }
    headers.remove("grpc-encoding");
    let messages = Messages { body, buffer: BytesMut::new(), share: account.keep(0) };
    Body::from_stream(stream::try_unfold(messages, |mut messages| async {
        Ok::<_, Status>(messages.next().await?.map(|message| (message, messages)))
    }))
}

struct Messages {
    body: Body,
    buffer: BytesMut,
    share: Share,
}

impl Messages {
    /// The next message, uncompressed and with its prefix.
    async fn next(&mut self) -> Result<Option<Bytes>, Status> {
        loop {
            if let Some(&[flag, ref length @ ..]) = self.buffer.first_chunk::<PREFIX_BYTES>() {
                let length = u32::from_be_bytes(*length) as usize;
                if length > REQUEST_BYTES_MAX {
                    return Err(status(too_large()));
                }
                if self.buffer.len() >= PREFIX_BYTES + length {
                    let message = self.buffer.copy_to_bytes(PREFIX_BYTES + length);
                    // A sender may leave individual messages uncompressed.
                    return Ok(Some(if flag == 1 {
                        inflate(&message[PREFIX_BYTES..]).await.map_err(status)?
                    } else {
                        message
                    }));
                }
            }
            match self.body.frame().await {
                Some(Ok(frame)) => self.buffer.extend_from_slice(&frame.into_data().unwrap_or_default()),
                Some(Err(error)) => return Err(Status::from_error(error.into_inner())),
                None if self.buffer.is_empty() => return Ok(None),
                None => return Err(status(Refusal::invalid("the request ended in the middle of a message"))),
            }
            self.share.raise_to(self.buffer.len());
        }
    }
}

async fn inflate(compressed: &[u8]) -> Result<Bytes, Refusal> {
    if compressed.len() <= SMALL_BYTES_MAX
        && let Some(message) = inflate_up_to(compressed, SMALL_BYTES_MAX)?
    {
        return Ok(message);
    }
    let _turn = work::exclusive().await;
    inflate_up_to(compressed, REQUEST_BYTES_MAX)?.ok_or_else(too_large)
}

/// Returns `None` as soon as the message exceeds `bytes_max`.
fn inflate_up_to(compressed: &[u8], bytes_max: usize) -> Result<Option<Bytes>, Refusal> {
    let mut message = vec![0; PREFIX_BYTES];
    let length = MultiGzDecoder::new(compressed)
        .take(bytes_max as u64 + 1)
        .read_to_end(&mut message)
        .map_err(|_| Refusal::invalid("the message is marked as compressed but is not valid gzip"))?;
    let prefix = u32::try_from(length).expect("the size limit fits 32 bits").to_be_bytes();
    message[1..PREFIX_BYTES].copy_from_slice(&prefix);
    Ok((length <= bytes_max).then(|| message.into()))
}

#[cfg(test)]
mod tests {
    use flate2::{Compression, bufread::GzEncoder};
    use proptest::{collection::vec, prelude::*};

    use super::*;

    fn framed(message: &[u8], compress: bool) -> Vec<u8> {
        let mut bytes = message.to_vec();
        if compress {
            bytes.clear();
            GzEncoder::new(message, Compression::fast()).read_to_end(&mut bytes).unwrap();
        }
        [&[u8::from(compress)][..], &(bytes.len() as u32).to_be_bytes(), &bytes].concat()
    }

    fn decoded(wire: &[u8], chunk_bytes: usize) -> Result<Bytes, Status> {
        let chunks: Vec<Result<_, Status>> = wire.chunks(chunk_bytes).map(|chunk| Ok(chunk.to_vec())).collect();
        let mut headers = HeaderMap::new();
        headers.insert("grpc-encoding", "gzip".parse().unwrap());
        let body = decompress(&mut headers, Body::from_stream(stream::iter(chunks)), &Account::unbounded());
        let runtime = tokio::runtime::Builder::new_current_thread().enable_time().build().unwrap();
        runtime.block_on(body.collect()).map(|body| body.to_bytes()).map_err(|error| Status::from_error(error.into()))
    }

    #[test]
    fn the_size_limit_applies_after_decompression() {
        let zeros = |bytes| decoded(&framed(&vec![0; bytes], true), 1000).map(|message| message.len());
        assert_eq!(zeros(REQUEST_BYTES_MAX).unwrap(), PREFIX_BYTES + REQUEST_BYTES_MAX);
        assert_eq!(zeros(REQUEST_BYTES_MAX + 1).unwrap_err().message(), status(too_large()).message());
    }

    proptest! {
        #[test]
        fn any_chunking_gives_the_same_messages(
            messages in vec((vec(any::<u8>(), 0..200), any::<bool>()), 1..4),
            chunk_bytes in 1..300_usize,
        ) {
            let wire: Vec<u8> = messages.iter().flat_map(|(bytes, compress)| framed(bytes, *compress)).collect();
            let plain: Vec<u8> = messages.iter().flat_map(|(bytes, _)| framed(bytes, false)).collect();
            prop_assert_eq!(decoded(&wire, chunk_bytes).unwrap(), plain);
            prop_assert!(decoded(&wire[..wire.len() - 1], chunk_bytes).is_err());
        }

        #[test]
        fn corruption_is_harmless_or_the_callers_error(message in vec(any::<u8>(), 0..200), at: usize, byte: u8) {
            let mut wire = framed(&message, true);
            let at = 1 + at % (wire.len() - 1);
            wire[at] = byte;
            match decoded(&wire, 64) {
                Ok(plain) => prop_assert_eq!(plain, framed(&message, false)),
                Err(status) => prop_assert_eq!(status.code(), tonic::Code::InvalidArgument),
            }
        }
    }
}

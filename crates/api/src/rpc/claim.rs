//! Serves the unary `Claim` RPC by calling tonic's decoder and encoder directly. Thousands of claims may wait, and the
//! generated server would keep the memory for decoding each one until it is answered, which is more than the claim
//! itself takes.

use std::{future::ready, sync::Arc};

use http::{HeaderMap, Response, header};
use semel_core::limits;
use semel_proto::v1;
use semel_runtime::memory_budget::Account;
use tonic::{
    Status, Streaming,
    body::Body,
    codec::{Codec, EncodeBody},
    metadata::GRPC_CONTENT_TYPE,
};

use super::{
    Api,
    codec::RequestCodec,
    documents::{Documents, in_turn},
    request::needs_method,
    status::status,
};
use crate::{
    auth::Caller,
    service::{
        Calls,
        request::{ClaimRequest, is_traceparent},
    },
};

type ClaimCodec = RequestCodec<v1::ClaimAnswer, v1::ClaimRequest>;

/// Whether a call's messages are not compressed. Others are for the generated server to refuse.
pub(crate) fn is_plain(head: &HeaderMap) -> bool {
    head.get("grpc-encoding").is_none_or(|coding| coding == "identity")
}

/// A copy of a request's `traceparent`, which doesn't keep the buffer that it was read into.
pub(crate) fn traceparent(head: &HeaderMap) -> Option<Box<str>> {
    head.get("traceparent")?.to_str().ok().filter(|text| is_traceparent(text)).map(Box::from)
}

impl<C: Calls> Api<C> {
    /// Answers any of the three methods that claim with this body, which [`is_plain`].
    pub(crate) async fn claim_call(
        self,
        caller: Arc<Caller>,
        account: Arc<Account>,
        body: Body,
        with_options: bool,
        traceparent: Option<Box<str>>,
    ) -> Response<Body> {
        let answer = async {
            // Boxed, so that its room is given back before the claim waits.
            let mut request =
                Box::pin(async { judged(only_message(body, with_options).await?, &account).await }).await?;
            request.set_traceparent(traceparent.as_deref());
            self.judged_claim(&caller, request).await.map_err(status)
        };
        answer.await.map_or_else(Status::into_http, |answer| response(answer.into()))
    }
}

/// The request that a message makes, once it is its turn.
pub(super) fn judged(
    message: v1::ClaimRequest,
    account: &Arc<Account>,
) -> impl Future<Output = Result<Box<ClaimRequest>, Status>> {
    in_turn(Documents::of_claim(&message), account, || ready(message.try_into().map(Box::new)))
}

async fn only_message(body: Body, with_options: bool) -> Result<v1::ClaimRequest, Status> {
    let decoder = ClaimCodec::default().decoder();
    let mut messages = Streaming::new_request(decoder, body, None, Some(limits::REQUEST_BYTES_MAX));
    let message = messages.message().await?;
    // Nothing is claimed for a call that breaks off.
    messages.trailers().await?;
    if !with_options && message.as_ref().is_some_and(v1::ClaimRequest::has_options) {
        return Err(status(needs_method("ClaimWithOptions")));
    }
    message.ok_or_else(super::no_message)
}

fn response(answer: v1::ClaimAnswer) -> Response<Body> {
    let (encoder, messages) = (ClaimCodec::default().encoder(), tokio_stream::once(Ok(answer)));
    let body = Body::new(EncodeBody::new_server(encoder, messages, None, Default::default(), None));
    Response::builder().header(header::CONTENT_TYPE, GRPC_CONTENT_TYPE).body(body).expect("one constant field is valid")
}

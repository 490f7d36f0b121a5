//! The relay for an HTTP dependency: a reverse proxy that buffers each request and its response.

use std::{io, sync::Arc};

use anyhow::Result;
use axum::body::{Body, to_bytes};
use http::{Request, Response, StatusCode, header};
use hyper::{body::Incoming, server::conn::http1, service::service_fn};
use hyper_util::rt::TokioIo;
use tokio::net::TcpStream;

use super::{Decision, Tap, target::Protocol};
use crate::{
    call::Side,
    exchange::{HttpCall, http_label},
    transport::{self, BODY_BYTES_MAX},
};

/// Headers that describe one connection, and are not forwarded.
const HOP_BY_HOP: [&str; 6] = ["connection", "expect", "host", "http2-settings", "transfer-encoding", "upgrade"];

pub(super) async fn serve(client: TcpStream, tap: Arc<Tap>, upstream: reqwest::Client) -> io::Result<()> {
    client.set_nodelay(true)?;
    let service = service_fn(move |request| forward(request, Arc::clone(&tap), upstream.clone()));
    let connection = http1::Builder::new().title_case_headers(true).serve_connection(TokioIo::new(client), service);
    connection.await.map_err(io::Error::other)
}

/// An error closes the connection without a response.
async fn forward(request: Request<Incoming>, tap: Arc<Tap>, upstream: reqwest::Client) -> io::Result<Response<Body>> {
    exchange(request, &tap, &upstream).await.map_err(io::Error::other)
}

async fn exchange(request: Request<Incoming>, tap: &Tap, upstream: &reqwest::Client) -> Result<Response<Body>> {
    let (mut head, body) = request.into_parts();
    let body = to_bytes(Body::new(body), BODY_BYTES_MAX).await?;
    let passage = tap.note(http_label(&head), Some(HttpCall::new(&head, &body)));
    match passage.pass(Side::Before).await? {
        Decision::Deliver => {}
        Decision::Error => return injected_error(StatusCode::SERVICE_UNAVAILABLE),
        Decision::Status(status) => return injected_error(StatusCode::from_u16(status)?),
    }
    let scheme = if tap.target.protocol == Protocol::Https { "https" } else { "http" };
    let path = head.uri.path_and_query().map(|path| path.as_str()).filter(|path| path.starts_with('/'));
    let url = format!("{scheme}://{}{}", tap.target.address, path.unwrap_or("/"));
    for name in HOP_BY_HOP {
        head.headers.remove(name);
    }
    let response = match &passage.refusal {
        Some(refusal) => {
            let head = Response::builder().status(refusal.status).header(header::CONTENT_TYPE, refusal.content_type());
            Ok(head.body(refusal.body.clone().into())?)
        }
        None => transport::fetch(upstream.request(head.method, url).headers(head.headers).body(body)).await,
    };
    let mut response = response.inspect_err(|error| tap.note_failure(error.root_cause()))?;
    passage.update(|exchange| exchange.http.iter_mut().for_each(|call| call.status = Some(response.status().as_u16())));
    if passage.pass(Side::After).await? == Decision::Error {
        return injected_error(StatusCode::BAD_GATEWAY);
    }
    response.headers_mut().remove(header::TRANSFER_ENCODING);
    Ok(response.map(Body::from))
}

fn injected_error(status: StatusCode) -> Result<Response<Body>> {
    let body = r#"{"error": {"type": "api_error", "message": "injected by semel crash-test"}}"#;
    Ok(Response::builder().status(status).header(header::CONTENT_TYPE, "application/json").body(body.into())?)
}

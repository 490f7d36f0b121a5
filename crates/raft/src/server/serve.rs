//! The peer port's accept loop, with a connection limit and HTTP/2 keepalive pings.

use std::{convert::Infallible, future::poll_fn, pin::pin, sync::Arc, time::Duration};

use hyper::{server::conn::http2, service::service_fn};
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use semel_core::limits;
use semel_runtime::net::{Accepted, Listener};
use tokio::{
    sync::{Semaphore, watch},
    task::JoinSet,
};
use tower::Service;

use crate::{server::service::PeerService, transport::peer::generated::peer_server::PeerServer};

/// Serves the peer protocol on `listener` until `stopping` becomes true. Connections are then closed abruptly, so that
/// waiting peers notice immediately.
pub(crate) async fn serve(listener: Box<dyn Listener>, service: PeerService, mut stopping: watch::Receiver<bool>) {
    let service = PeerServer::new(service)
        .max_decoding_message_size(limits::PEER_MESSAGE_BYTES_MAX)
        .max_encoding_message_size(limits::PEER_MESSAGE_BYTES_MAX);
    let slots = Arc::new(Semaphore::new(limits::PEER_CONNECTIONS_MAX));
    let mut connections = JoinSet::new();
    loop {
        let accepted = tokio::select! {
            // A dropped sender also counts as a stop.
            _ = stopping.wait_for(|stopping| *stopping) => return,
            Some(_) = connections.join_next(), if !connections.is_empty() => continue,
            accepted = listener.accepted() => accepted,
        };
        let Accepted { stream, node, retires, .. } = match accepted {
            Ok(accepted) => accepted,
            Err(error) => {
                tracing::warn!(%error, "could not accept a peer connection");
                tokio::time::sleep(Duration::from_millis(limits::ACCEPT_PAUSE_MS)).await;
                continue;
            }
        };
        let Ok(slot) = Arc::clone(&slots).try_acquire_owned() else { continue };
        let service = service.clone();
        let answering = service_fn(move |mut request: http::Request<hyper::body::Incoming>| {
            let mut service = service.clone();
            if let Some(node) = node {
                request.extensions_mut().insert(node);
            }
            async move {
                poll_fn(|cx| Service::<http::Request<hyper::body::Incoming>>::poll_ready(&mut service, cx)).await?;
                service.call(request).await as Result<_, Infallible>
            }
        });
        let connection = http2::Builder::new(TokioExecutor::new())
            .timer(TokioTimer::new())
            .keep_alive_interval(Duration::from_millis(limits::PEER_PING_MS))
            // This only frees the slot: it is the caller that has to notice a dead connection quickly.
            .keep_alive_timeout(crate::transport::peer::link::BULK_PING_TIMEOUT)
            .max_frame_size(limits::PEER_FRAME_BYTES_MAX)
            .max_concurrent_streams(limits::PEER_STREAMS_MAX)
            .initial_stream_window_size(limits::PEER_STREAM_WINDOW_BYTES)
            .initial_connection_window_size(limits::PEER_CONNECTION_WINDOW_BYTES)
            .serve_connection(TokioIo::new(stream), answering);
        connections.spawn(async move {
            let mut connection = pin!(connection);
            if let Some(retires) = retires {
                let served = tokio::time::timeout_at(retires.0, connection.as_mut()).await;
                if served.is_ok() {
                    return drop(slot);
                }
                connection.as_mut().graceful_shutdown();
            }
            // Ignore connection errors. The other node sees them, and reconnects for its next call.
            let _ = connection.await;
            drop(slot);
        });
    }
}

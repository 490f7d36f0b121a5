//! TCP connections to the upstream that notice a close before the next request is written.
//!
//! Tokio reads a socket only after its event loop has reported it ready, and under load that report comes late. hyper would
//! then write a request to a connection that a reloading server has closed already, and the request would count as sent.
//! It tries to read before it takes each request, so an idle connection asks the kernel instead.

use std::{
    io::{self, IoSlice},
    net::SocketAddr,
    pin::Pin,
    task::{Context, Poll, ready},
};

use futures_util::future::BoxFuture;
use rustix::io::Errno;
use semel_runtime::net::{Listener, Net, Stream, TcpNet};
use tokio::{
    io::{AsyncRead, AsyncWrite, ReadBuf},
    net::TcpStream,
};

/// The operating system's network, for connections to an upstream.
#[derive(Clone, Copy, Debug, Default)]
pub struct UpstreamNet;

impl Net for UpstreamNet {
    fn connect<'a>(&'a self, address: &'a str) -> BoxFuture<'a, io::Result<Stream>> {
        Box::pin(async move {
            let stream = semel_runtime::connect::to_any(address, TcpStream::connect).await?;
            Ok(Box::new(Probed { stream, awaits_response: false }) as Stream)
        })
    }

    fn listen(&self, address: SocketAddr) -> BoxFuture<'_, io::Result<Box<dyn Listener>>> {
        Box::pin(async move { TcpNet::default().listen(address).await })
    }
}

struct Probed {
    stream: TcpStream,
    /// The last transfer was a write, so the connection is not idle.
    awaits_response: bool,
}

impl AsyncRead for Probed {
    fn poll_read(mut self: Pin<&mut Self>, context: &mut Context<'_>, into: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let polled = Pin::new(&mut self.stream).poll_read(context, into);
        if polled.is_ready() || self.awaits_response || into.remaining() == 0 {
            self.awaits_response &= polled.is_pending();
            return polled;
        }
        match rustix::io::read(&self.stream, into.initialize_unfilled_to(1)) {
            Ok(count) => into.advance(count),
            Err(Errno::AGAIN | Errno::INTR) => return Poll::Pending,
            Err(error) => return Poll::Ready(Err(error.into())),
        }
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for Probed {
    fn poll_write(self: Pin<&mut Self>, context: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        self.poll_write_vectored(context, &[IoSlice::new(bytes)])
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let written = ready!(Pin::new(&mut self.stream).poll_write_vectored(context, slices));
        self.awaits_response = true;
        Poll::Ready(written)
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(context)
    }
}

#[cfg(test)]
mod tests {
    use std::{io::Write, net::TcpListener, sync::Arc};

    use bytes::Bytes;
    use http::Request;

    use super::*;
    use crate::{
        connect::{Protocol, Server},
        engine::upstream::{Failure, Way},
    };

    #[tokio::test]
    async fn a_request_is_not_written_to_a_connection_that_the_server_has_closed() {
        for last_words in ["", "HTTP/1.1 408 Request Timeout\r\n\r\n"] {
            let listener = TcpListener::bind("127.0.0.1:0").unwrap();
            let server = Server::new(&listener.local_addr().unwrap().to_string(), None, Arc::new(UpstreamNet));
            let connection = Arc::new(server.unwrap()).connect(Protocol::Http1).await.unwrap();
            tokio::task::yield_now().await;
            // The event loop gets no turn between the close and the request.
            listener.accept().unwrap().0.write_all(last_words.as_bytes()).unwrap();
            let failure = connection.send(Request::new(Bytes::new())).await.err();
            assert!(matches!(failure, Some(Failure::NeverSent(_))), "{failure:?}");
        }
    }
}

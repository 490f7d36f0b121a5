//! Happy Eyeballs (RFC 8305): connects to a host name with several addresses, even if the first one doesn't respond.

use std::{io, net::SocketAddr, time::Duration};

use futures_util::{StreamExt, stream::FuturesUnordered};
use tokio::{
    net::{TcpStream, ToSocketAddrs, lookup_host},
    time::sleep,
};

/// How long to wait for one address before trying the next in parallel.
const NEXT_ADDRESS_DELAY: Duration = Duration::from_millis(250);

/// Connects to any address of `name`, and sets `TCP_NODELAY`. `connect` makes one attempt.
///
/// # Errors
/// The DNS error, or the error of the last attempt to fail.
pub async fn to_any<F: Future<Output = io::Result<TcpStream>>>(
    name: impl ToSocketAddrs,
    connect: impl Fn(SocketAddr) -> F,
) -> io::Result<TcpStream> {
    let mut addresses = Vec::from_iter(lookup_host(name).await?).into_iter();
    let mut failed = io::Error::new(io::ErrorKind::NotFound, "the host name does not resolve");
    let mut attempts = FuturesUnordered::new();
    loop {
        attempts.extend(addresses.next().map(&connect));
        tokio::select! {
            attempt = attempts.next() => match attempt {
                Some(Ok(stream)) => return stream.set_nodelay(true).map(|()| stream),
                Some(Err(error)) => failed = error,
                None => return Err(failed),
            },
            () = sleep(NEXT_ADDRESS_DELAY), if addresses.len() > 0 => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use tokio::net::TcpSocket;

    use super::*;

    #[tokio::test]
    async fn a_silent_or_closed_address_does_not_hide_the_next() {
        let bound = || {
            let socket = TcpSocket::new_v4().unwrap();
            socket.bind("127.0.0.1:0".parse().unwrap()).unwrap();
            (socket.local_addr().unwrap(), socket)
        };
        let [(silent, full), (closed, _closed), (open, listener)] = [bound(), bound(), bound()];
        let (_full, _listener) = (full.listen(1).unwrap(), listener.listen(16).unwrap());
        // A listener whose backlog is full drops further attempts without an answer.
        let mut backlog = Vec::new();
        while let Ok(stream) = tokio::time::timeout(NEXT_ADDRESS_DELAY, TcpStream::connect(silent)).await {
            backlog.push(stream.unwrap());
        }
        for addresses in [[silent, open, closed], [closed, silent, open], [silent, silent, open]] {
            let connected =
                tokio::time::timeout(Duration::from_secs(20), to_any(&addresses[..], TcpStream::connect)).await;
            assert_eq!(connected.unwrap().unwrap().peer_addr().unwrap(), open);
        }
        let refused = to_any(&[closed, closed][..], TcpStream::connect).await.unwrap_err();
        assert_eq!(refused.kind(), io::ErrorKind::ConnectionRefused);
    }
}

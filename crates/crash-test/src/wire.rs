//! A TCP forwarder that can refuse connections, and hold back or drop a response.

use std::{io, net::SocketAddr, sync::Arc};

use anyhow::Result;
use parking_lot::Mutex;
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::TcpStream,
    sync::{mpsc, oneshot},
    time::Instant,
};

use super::listener::Listener;

const BUFFER_BYTES: usize = 16 << 10;

/// A call or a response that waits. Dropping this breaks its connection.
pub(super) struct Paused(oneshot::Sender<()>);

impl Paused {
    /// Hands a `Paused` to `trap` and waits. Returns whether to go on, which it also does if nobody listens.
    pub(super) async fn at(trap: Option<oneshot::Sender<Self>>) -> bool {
        let (resume, resumed) = oneshot::channel();
        trap.is_none_or(|trap| trap.send(Self(resume)).is_err()) || resumed.await.is_ok()
    }

    /// Waits until `observer` has seen a call that came `at` this moment.
    pub(super) async fn observe(observer: mpsc::Sender<(Instant, Self)>, at: Instant) {
        let (resume, resumed) = oneshot::channel();
        if observer.send((at, Self(resume))).await.is_ok() {
            let _ = resumed.await;
        }
    }

    pub(super) fn resume(self) {
        // The caller may have left meanwhile.
        let _ = self.0.send(());
    }
}

#[derive(Default)]
struct Traps {
    request: Option<oneshot::Sender<Instant>>,
    response: Option<oneshot::Sender<Paused>>,
}

pub(super) struct Wire {
    pub listener: Listener,
    traps: Arc<Mutex<Traps>>,
}

impl Wire {
    pub(super) async fn new(target: SocketAddr) -> Result<Self> {
        let traps = Arc::default();
        let shared = Arc::clone(&traps);
        Ok(Self { listener: Listener::new(move |client| forward(client, target, Arc::clone(&shared))).await?, traps })
    }

    /// Tells when the next request arrives.
    pub(super) fn on_request(&self) -> oneshot::Receiver<Instant> {
        let (sender, receiver) = oneshot::channel();
        self.traps.lock().request = Some(sender);
        receiver
    }

    /// Pauses the next response before its first byte.
    pub(super) fn on_response(&self) -> oneshot::Receiver<Paused> {
        let (sender, receiver) = oneshot::channel();
        self.traps.lock().response = Some(sender);
        receiver
    }
}

async fn forward(mut client: TcpStream, target: SocketAddr, traps: Arc<Mutex<Traps>>) -> io::Result<()> {
    let mut server = TcpStream::connect(target).await?;
    client.set_nodelay(true).and(server.set_nodelay(true))?;
    let ((mut from_client, mut to_client), (mut from_server, mut to_server)) = (client.split(), server.split());
    let requests = async {
        let mut buffer = vec![0; BUFFER_BYTES];
        while let length @ 1.. = from_client.read(&mut buffer).await? {
            let (trap, at) = (traps.lock().request.take(), Instant::now());
            to_server.write_all(&buffer[..length]).await?;
            trap.map(|trap| trap.send(at));
        }
        to_server.shutdown().await
    };
    let responses = async {
        let mut buffer = vec![0; BUFFER_BYTES];
        while let length @ 1.. = from_server.read(&mut buffer).await? {
            let trap = traps.lock().response.take();
            if !Paused::at(trap).await {
                return Err(io::ErrorKind::ConnectionAborted.into());
            }
            to_client.write_all(&buffer[..length]).await?;
        }
        to_client.shutdown().await
    };
    tokio::try_join!(requests, responses).map(drop)
}

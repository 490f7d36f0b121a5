//! A TCP forwarder that can refuse connections, and hold back or drop a response.

use std::{
    io,
    net::{Ipv4Addr, SocketAddr},
    sync::Arc,
};

use anyhow::{Context, Result};
use parking_lot::Mutex;
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::{TcpListener, TcpStream},
    sync::oneshot,
    task::JoinSet,
    time::Instant,
};

const CONNECTIONS_MAX: usize = 1024;
const BUFFER_BYTES: usize = 16 << 10;

/// A call or a response that waits. Dropping this breaks its connection.
pub(super) struct Paused(oneshot::Sender<()>);

impl Paused {
    /// Hands a `Paused` to `trap` and waits. Returns whether to go on, which it also does if nobody listens.
    pub(super) async fn at(trap: Option<oneshot::Sender<Self>>) -> bool {
        let (resume, resumed) = oneshot::channel();
        trap.is_none_or(|trap| trap.send(Self(resume)).is_err()) || resumed.await.is_ok()
    }

    pub(super) fn resume(self) {
        // The caller may have left meanwhile.
        let _ = self.0.send(());
    }
}

/// A free loopback address. Its port is below those that the system hands out, so it stays free during a restart.
pub(super) fn free_address() -> Result<SocketAddr> {
    const PORTS: std::ops::Range<u16> = 11_000..32_000;
    static TAKEN: Mutex<Vec<u16>> = Mutex::new(Vec::new());
    let mut taken = TAKEN.lock();
    let draw = || PORTS.start + semel_runtime::entropy::up_to(PORTS.len() as u64 - 1) as u16;
    let is_free =
        |port: &u16| !taken.contains(port) && std::net::TcpListener::bind((Ipv4Addr::LOCALHOST, *port)).is_ok();
    let port = std::iter::repeat_with(draw).take(PORTS.len()).find(is_free).context("there is no free port")?;
    taken.push(port);
    Ok((Ipv4Addr::LOCALHOST, port).into())
}

#[derive(Default)]
struct Traps {
    request: Option<oneshot::Sender<Instant>>,
    response: Option<oneshot::Sender<Paused>>,
}

pub(super) struct Wire {
    pub address: SocketAddr,
    target: SocketAddr,
    traps: Arc<Mutex<Traps>>,
    /// Owns the listener and the connections.
    task: JoinSet<()>,
}

impl Wire {
    pub(super) async fn new(target: SocketAddr) -> Result<Self> {
        let mut wire = Self { address: free_address()?, target, traps: Arc::default(), task: JoinSet::new() };
        wire.open().await?;
        Ok(wire)
    }

    pub(super) async fn open(&mut self) -> Result<()> {
        let listener =
            TcpListener::bind(self.address).await.with_context(|| format!("can't listen on {}", self.address))?;
        let (target, traps) = (self.target, Arc::clone(&self.traps));
        self.task.spawn(async move {
            let mut connections = JoinSet::new();
            loop {
                tokio::select! {
                    Some(_) = connections.join_next() => {}
                    accepted = listener.accept(), if connections.len() < CONNECTIONS_MAX => if let Ok((client, _)) = accepted {
                        connections.spawn(forward(client, target, Arc::clone(&traps)));
                    }
                }
            }
        });
        Ok(())
    }

    /// Breaks all connections and refuses new ones, as a server that is down does.
    pub(super) async fn close(&mut self) {
        self.task.shutdown().await;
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

//! A loopback listener that can go down and come back on the same port.

use std::{
    io,
    net::{Ipv4Addr, SocketAddr},
    sync::Arc,
};

use anyhow::{Context, Result};
use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use tokio::{
    net::{TcpListener, TcpStream},
    task::JoinSet,
};

const CONNECTIONS_MAX: usize = 1024;

type Serve = dyn Fn(TcpStream) -> BoxFuture<'static, io::Result<()>> + Send + Sync;

pub(super) struct Listener {
    pub address: SocketAddr,
    serve: Arc<Serve>,
    /// Owns the socket and the connections.
    task: JoinSet<()>,
}

impl Listener {
    pub(super) async fn new<F>(serve: impl Fn(TcpStream) -> F + Send + Sync + 'static) -> Result<Self>
    where
        F: Future<Output = io::Result<()>> + Send + 'static,
    {
        let serve: Arc<Serve> = Arc::new(move |client| Box::pin(serve(client)));
        let mut listener = Self { address: free_address()?, serve, task: JoinSet::new() };
        listener.open().await?;
        Ok(listener)
    }

    pub(super) async fn open(&mut self) -> Result<()> {
        let socket =
            TcpListener::bind(self.address).await.with_context(|| format!("can't listen on {}", self.address))?;
        let serve = Arc::clone(&self.serve);
        self.task.spawn(async move {
            let mut connections = JoinSet::new();
            loop {
                tokio::select! {
                    Some(_) = connections.join_next() => {}
                    accepted = socket.accept(), if connections.len() < CONNECTIONS_MAX => {
                        if let Ok((client, _)) = accepted {
                            connections.spawn(serve(client));
                        }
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

//! The composition root: builds a node from its components, and starts and stops them in order.
//!
//! A node starts by locking its data directory and binding its addresses. It then opens the log and the store, and
//! starts Raft. Under `semel dev` it also forms the cluster. Only then does it serve requests.
//!
//! To stop, it reports that it isn't ready, and hands over the leadership if it has it. It then stops accepting
//! connections, and answers the requests in flight. Finally it stops Raft, flushes the store, closes the log and
//! releases the lock.
#![warn(unreachable_pub)]

mod backlog;
mod backup_actions;
mod backup_calls;
mod backups;
mod calls;
mod claim_results;
mod client_routes;
pub mod config;
mod encryption;
mod founding;
mod incidents;
mod keeper;
mod keys;
mod listeners;
mod observed;
mod operating;
mod operations;
mod quarantine;
mod quarantine_end;
mod receipts;
mod refusals;
mod restores;
mod secure;
mod standing;
mod start;
mod tokens;
mod touch;
mod upgrade;

use std::{io, net::SocketAddr, sync::Arc, time::Duration};

use futures_util::future::BoxFuture;
use semel_api::{
    auth::{Authenticator, KeySetError, TokenFileError},
    service::Calls,
};
#[cfg(feature = "archive")]
use semel_archive::ContinuousBackup;
use semel_core::{id::NodeId, limits};
use semel_raft::{Consensus, FormError, StartError, Status};
use semel_records::data::FEATURE_LEVEL;
use semel_runtime::{
    blocking_pool::{self, DedicatedRuntime},
    clock::{Clock, SystemClock},
    net::{Net, TcpNet},
    tls::TlsError,
};
use semel_storage::{
    disk::{Disk, DiskError, Lock, OsDisk},
    encryption::keychain::KeychainError,
    store::records::{Observer, OpenEngine, Records},
};
use tokio::{sync::watch, task::JoinHandle};

pub use crate::calls::NodeCalls;
use crate::{config::Config, refusals::RefusalsTold, secure::Secure};

/// Why a node did not start.
#[derive(Debug, thiserror::Error)]
pub enum NodeError {
    /// Another process has the directory.
    #[error("the data directory {dir} is in use by another process; stop it, or give this one another directory")]
    InUse {
        /// The directory.
        dir: String,
    },
    /// The directory can't be used.
    #[error("the data directory {dir} can't be used")]
    Directory {
        /// The directory.
        dir: String,
        /// Why.
        #[source]
        source: DiskError,
    },
    /// A listener can't be opened.
    #[error("can't listen on {address} (`{key}`)")]
    Listen {
        /// The key of the configuration.
        key: &'static str,
        /// The address.
        address: SocketAddr,
        /// Why.
        #[source]
        source: io::Error,
    },
    /// The operating system has no thread to give.
    #[error("could not start a thread")]
    Thread(#[source] io::Error),
    /// The token file can't be used.
    #[error(transparent)]
    Tokens(#[from] TokenFileError),
    /// The keys of JSON Web Tokens can't be used.
    #[error("`auth.jwt.jwks_file`: {0}")]
    KeySet(#[from] KeySetError),
    /// Certificates can't be used.
    #[error(transparent)]
    Tls(#[from] TlsError),
    /// The sealing keys are not those that the node's cluster wants.
    #[error(transparent)]
    Keys(#[from] KeychainError),
    /// Consensus can't start.
    #[error(transparent)]
    Start(#[from] StartError),
    /// The cluster of one node can't be formed.
    #[error("the cluster can't be formed")]
    Form(#[from] FormError),
}

/// What a node runs on: the machine's own by default, or what a simulation puts in its place.
#[derive(Clone)]
pub struct World {
    /// Log, snapshots and backups lie on it.
    pub disk: Arc<dyn Disk>,
    /// The clock.
    pub clock: Arc<dyn Clock>,
    /// The way to other nodes, and from clients.
    pub net: Arc<dyn Net>,
    /// Where engines come from, where it is not from the data directory.
    pub engines: Option<Arc<dyn OpenEngine>>,
    /// Who is shown every entry that is applied, where somebody wants to see.
    pub observer: Option<Arc<dyn Observer>>,
    /// The highest feature level that the node understands: that of this release, or of an older one whose part it plays.
    pub feature_level: u32,
    /// What runs in the place of a continuous backup's monitor.
    pub backup_check: Option<BackupCheck>,
}

/// A task that ends the wait of a node's claim gate.
pub type BackupCheck = Arc<dyn Fn(Consensus) -> BoxFuture<'static, ()> + Send + Sync>;

impl World {
    /// The machine that this process runs on.
    pub fn real(config: &Config) -> Self {
        Self {
            disk: Arc::new(OsDisk),
            clock: Arc::new(SystemClock::default()),
            net: Arc::new(TcpNet::beside(config.peer_listen.ip())),
            engines: None,
            observer: None,
            feature_level: FEATURE_LEVEL,
            backup_check: None,
        }
    }
}

/// A running node.
pub struct Node {
    _kept: Kept,
    consensus: Consensus,
    stopping: watch::Sender<bool>,
    /// Ends what other nodes are answered with.
    ended: watch::Sender<bool>,
    listeners: Vec<JoinHandle<()>>,
    others: Vec<JoinHandle<()>>,
    listen: SocketAddr,
    admin_listen: SocketAddr,
    calls: Arc<NodeCalls>,
    auth: Arc<Authenticator>,
    refusals: RefusalsTold,
    #[cfg(feature = "archive")]
    backup: Option<ContinuousBackup>,
    secure: Arc<Secure>,
    /// Where the operators' port is served.
    _aside: DedicatedRuntime,
    // Given back last.
    _lock: Box<dyn Lock>,
}

/// Tells consensus when its node is dropped, stopped or not: a program that embeds a node outlives its directory.
struct Kept(Consensus);

impl Drop for Kept {
    fn drop(&mut self) {
        self.0.abandon();
    }
}

impl Node {
    /// Starts a node. Returns once it answers; whether it takes claims, `/readyz` tells.
    ///
    /// # Errors
    /// What kept it from starting; nothing listens then.
    pub async fn start(config: Config) -> Result<Self, NodeError> {
        let world = World::real(&config);
        Self::start_in(config, world).await
    }

    /// Starts a node in this world, as [`Node::start`] does on this machine.
    ///
    /// # Errors
    /// Those of [`Node::start`].
    // Boxed, and not inlined: the body of an `async fn` is compiled anew by each crate that awaits it, and this is all of a node.
    #[inline(never)]
    pub fn start_in(config: Config, world: World) -> BoxFuture<'static, Result<Self, NodeError>> {
        Box::pin(start::assemble(config, world, client_routes::ConsolePorts::Admin))
    }

    /// Where clients connect.
    pub fn listen(&self) -> SocketAddr {
        self.listen
    }

    /// Returns once the cluster has removed this node: there is nothing left for it to do.
    pub async fn removed(&self) {
        self.consensus.removed().await;
    }

    /// Where operators connect.
    pub fn admin_listen(&self) -> SocketAddr {
        self.admin_listen
    }

    /// What it has applied, for whoever shares the process.
    pub fn records(&self) -> Arc<Records> {
        self.consensus.records()
    }

    /// How it stands in its cluster, for whoever shares the process.
    pub fn status(&self) -> Status {
        self.consensus.status()
    }

    /// The members whose committed log contradicts this node's.
    pub fn diverged_members(&self) -> Vec<NodeId> {
        self.consensus.diverged_members()
    }

    /// The calls, for whoever shares the process.
    pub fn calls(&self) -> &Arc<NodeCalls> {
        &self.calls
    }

    /// Reads anew what is read from files while the node runs: tokens and certificates. What can't be used leaves what was
    /// before in force. Says in the log what came of it.
    pub async fn reload(&self) {
        self.auth.read_again().await;
        self.secure.reload().await;
        let keys = Arc::clone(self.consensus.keys());
        // Where it doesn't end, the runtime does.
        let _ = blocking_pool::run(move || keys.read_again()).await;
    }

    /// Has the audit tell now who was turned away since the last minute.
    pub async fn tell_refusals(&self) {
        self.refusals.tell().await;
    }

    /// Stops in order: no new connections, what is in flight is answered, then the log and the store are closed.
    pub async fn stop(self) {
        // Nobody new should come, and what still does goes to the next leader.
        self.calls.leave();
        let last = Duration::from_millis(limits::REFUSED_LAST_MS);
        // Not in time: the log of this node says so, and nothing waits for it.
        if tokio::time::timeout(last, self.refusals.tell()).await.is_err() {
            tracing::warn!("timed out writing recent authentication failures to the audit log");
        }
        self.consensus.resign().await;
        self.stopping.send_replace(true);
        self.calls.end_waits();
        for listener in self.listeners {
            // A listener that failed has nothing left to answer.
            let _ = listener.await;
        }
        #[cfg(feature = "archive")]
        if let Some(backup) = self.backup {
            backup.stop().await;
        }
        let closed =
            tokio::time::timeout(Duration::from_millis(limits::NODE_CLOSE_MS), self.consensus.shutdown()).await;
        self.ended.send_replace(true);
        for other in &self.others {
            other.abort();
        }
        if closed.is_err() {
            tracing::warn!("timed out closing the log; all acknowledged writes are durable");
        }
    }
}

// Functions, because every public method of `Node` is part of the `semel` crate's API.

/// Starts a node whose client port also serves the console, to browsers that reach it through a TLS load balancer.
#[inline(never)]
pub fn start_with_public_console(config: Config) -> BoxFuture<'static, Result<Node, NodeError>> {
    let world = World::real(&config);
    Box::pin(start::assemble(config, world, client_routes::ConsolePorts::AdminAndClient))
}

/// Returns the id of an encryption key if it turns out that the node should not have started without it.
pub async fn missing_key(node: &Node) -> u32 {
    encryption::missing_key(&node.consensus).await
}

/// Sets the node's zone and its preference for the leader's.
pub fn place(node: &Node, placement: semel_raft::Placement) {
    semel_raft::Topology::place(&node.consensus, placement);
}

/// Names the tenants that share their receipt tables with no other tenant.
pub fn set_tenants_with_own_table(node: &Node, tenants: std::collections::BTreeSet<semel_core::id::Tenant>) {
    node.calls.service.set_tenants_with_own_table(tenants);
}

/// Returns unless the node hangs.
pub async fn ping(node: &Node) {
    node.consensus.ping().await;
}

/// Where this machine reaches a listener: a wildcard becomes loopback.
pub fn local_address(listen: &str) -> String {
    let loopback = if listen.starts_with('[') { "[::1]:0" } else { "127.0.0.1:0" };
    semel_runtime::net::without_wildcard(listen, loopback).expect("loopback is no wildcard")
}

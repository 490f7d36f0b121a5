//! The node's three ports. They are bound before the log is read, and opened after it: until then the system refuses a
//! connection, so its client tries another node instead of waiting.

use std::{net::SocketAddr, time::Duration};

use semel_api::http::serve;
use semel_core::limits;
use semel_runtime::{
    blocking_pool::DedicatedRuntime,
    net::{Listener, Net},
};

use crate::{NodeError, config::Config};

pub(crate) struct Listeners {
    pub clients: Port,
    pub peers: Port,
    pub admins: Port,
}

pub(crate) struct Port {
    /// The configuration key, for errors.
    key: &'static str,
    /// With the port that the system chose, if the configuration says 0.
    pub address: SocketAddr,
    pub listener: Box<dyn Listener>,
}

impl Listeners {
    pub(crate) async fn bind(net: &dyn Net, config: &Config) -> Result<Self, NodeError> {
        Ok(Self {
            clients: Port::bind(net, "listen", config.listen).await?,
            peers: Port::bind(net, "peer_listen", config.peer_listen).await?,
            admins: Port::bind(net, "admin_listen", config.admin_listen).await?,
        })
    }

    /// Starts to accept connections, those of the admin port on the thread `aside`.
    pub(crate) fn open(&self, aside: &DedicatedRuntime) -> Result<(), NodeError> {
        self.clients.open()?;
        self.peers.open()?;
        let _entered = aside.enter();
        self.admins.open()
    }
}

impl Port {
    async fn bind(net: &dyn Net, key: &'static str, address: SocketAddr) -> Result<Self, NodeError> {
        let listener = net.listen(address).await.map_err(|source| NodeError::Listen { key, address, source })?;
        Ok(Self { key, address: listener.local_addr().unwrap_or(address), listener })
    }

    fn open(&self) -> Result<(), NodeError> {
        self.listener.open().map_err(|source| NodeError::Listen { key: self.key, address: self.address, source })
    }

    /// The address that others are told.
    pub(crate) fn advertised(&self, configured: Option<&String>) -> String {
        configured.cloned().unwrap_or_else(|| self.address.to_string())
    }
}

/// The connection limits of the client port or the admin port.
pub(crate) fn bounds(config: &Config, needs_credentials: bool) -> serve::Bounds {
    serve::Bounds {
        connections_max: config.limits.connections_max,
        per_address_max: config.limits.connections_per_address_max,
        heads: config.limits.requests.heads,
        idle: config.limits.idle,
        strangers: if needs_credentials {
            serve::Strangers::End(config.limits.unauthenticated)
        } else {
            serve::Strangers::MakeRoom
        },
        kept_bytes_max: limits::CONNECTIONS_KEPT_BYTES_MAX,
        answers_half_closed: false,
        drain: Duration::from_millis(limits::DRAIN_MS),
    }
}

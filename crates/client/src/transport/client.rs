//! The handle that an application holds. The layers above add their methods to it.

use std::{fmt, sync::Arc, time::Duration};

use semel_core::id::ClusterId;

use super::{cluster::Cluster, connector::Connector, leader::Nodes, link::Link, options::Options};
use crate::{Backlog, Error};

/// A connection to a cluster. Clones are cheap, and share the connection, the retry budget and the background tasks.
#[derive(Clone)]
pub struct Client {
    pub(crate) link: Arc<Link>,
}

impl Client {
    pub(crate) fn start(
        endpoints: &[String],
        plaintext_anywhere: bool,
        connector: Connector,
        cluster_id: Option<ClusterId>,
        options: Options,
    ) -> Result<Self, Error> {
        let nodes = Nodes::new(endpoints, plaintext_anywhere, connector)?;
        let cluster = Arc::new(Cluster::new(cluster_id, options.follow_restores));
        Ok(Self { link: Arc::new(Link::start(nodes, cluster, options)) })
    }

    /// Whether a claim that names no principal gets one from this client.
    #[doc(hidden)]
    pub fn has_default_principal(&self) -> bool {
        self.link.options.principal.as_ref().is_some_and(|name| !name.is_empty())
    }

    /// A client of the same cluster that shares no connection with this one.
    #[cfg(feature = "resolver")]
    pub(crate) fn with_new_connections(&self) -> Self {
        let Link { nodes, cluster, options, .. } = &*self.link;
        let link = Link::start(nodes.with_new_connections(), Arc::clone(cluster), options.clone());
        Self { link: Arc::new(link) }
    }

    pub(crate) async fn reach(&self) -> Result<(), Error> {
        self.link.nodes.reach().await
    }

    /// The service that this client's records belong to. See [`Builder::service`](crate::Builder::service).
    pub fn service(&self) -> Option<&str> {
        self.link.options.service.as_deref()
    }

    /// The id of the trusted cluster, once a call has succeeded.
    pub fn cluster_id(&self) -> Option<ClusterId> {
        self.link.cluster.known()
    }

    /// Trusts this cluster from now on. Call it after [`Error::ClusterChanged`], once you have confirmed that the new
    /// cluster is an intended restore. It knows nothing that happened after its backup.
    pub fn trust_cluster(&self, id: ClusterId) {
        self.link.cluster.trust(id);
    }

    /// For a readiness probe: fails if all nodes that answer within this time belong to a cluster that is refused.
    #[doc(hidden)]
    pub async fn check_cluster(&self, within: Duration) -> Result<(), Error> {
        self.probe(within).await.map(drop)
    }

    /// Like [`check_cluster`](Self::check_cluster), and also returns why no node accepts this client, if none does.
    #[doc(hidden)]
    pub async fn probe(&self, within: Duration) -> Result<Option<Error>, Error> {
        self.link.probe(within).await
    }

    /// The reports that are being sent in the background, for metrics.
    pub fn backlog(&self) -> Backlog {
        self.link.reports.backlog()
    }
}

impl fmt::Debug for Client {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let node = self.link.nodes.current();
        f.debug_struct("Client")
            .field("endpoint", &node.endpoint())
            .field("cluster_id", &self.cluster_id())
            .finish_non_exhaustive()
    }
}

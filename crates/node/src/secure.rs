//! The certificates of a node's three ports: read at the start and again while it runs.

use std::{sync::Arc, time::Duration};

use semel_core::{id::Time, limits};
use semel_runtime::{
    clock::Clock,
    failures::Failures,
    metrics::{Metrics, OfTlsFile, gauge_value},
    net::{Listener, Net},
    tls::{Bounds, Certificates, PeerCas, Role, TlsError, TlsFiles, TlsListener, TlsNet},
};
use semel_storage::backup::manifest::time_text;
use tokio::time::{MissedTickBehavior, interval};

use crate::config::Config;

/// The log warns of a certificate this long before it expires.
const EXPIRY_WARNING_MS: u64 = 28 * DAY_MS;
const DAY_MS: u64 = 86_400_000;
const RENEW: &str = "renew it, for example with `semel setup --renew`";

/// What protects the ports; none where one is not encrypted.
pub(super) struct Secure {
    client: Option<Arc<Certificates>>,
    peer: Option<Arc<Certificates>>,
    admin: Option<Arc<Certificates>>,
    bounds: Bounds,
    clock: Arc<dyn Clock>,
}

impl Secure {
    pub(crate) fn has_client_tls(&self) -> bool {
        self.client.is_some()
    }

    pub(crate) fn peer_cas(&self) -> Option<PeerCas> {
        self.peer.as_ref()?.peer_cas()
    }

    pub(crate) fn read(config: &Config, clock: &Arc<dyn Clock>) -> Result<Self, TlsError> {
        let tls = &config.tls;
        for listener in [&tls.client, &tls.admin].into_iter().flatten() {
            if let Some(peer) = &tls.peer {
                TlsFiles::check_apart(listener, peer)?;
            }
        }
        let read = |files: &Option<TlsFiles>, role: Role| {
            files.clone().map(|files| Certificates::read(files, role, Arc::clone(clock))).transpose()
        };
        let node = Role::Peer { cluster_name: config.cluster_name.clone(), node: config.node_id };
        Ok(Self {
            client: read(&tls.client, Role::Listener)?,
            peer: read(&tls.peer, node)?,
            admin: read(&tls.admin, Role::Listener)?,
            clock: Arc::clone(clock),
            bounds: Bounds {
                handshake: tls.handshake,
                handshakes_max: tls.handshakes_max,
                age_max: tls.age_max,
                grace: Duration::from_secs(limits::CONNECTION_AGE_GRACE_S),
            },
        })
    }

    /// The way to other nodes, over this network.
    pub(crate) fn net(&self, inner: Arc<dyn Net>) -> Arc<dyn Net> {
        match &self.peer {
            Some(certificates) => Arc::new(TlsNet::new(inner, Arc::clone(certificates))),
            None => inner,
        }
    }

    pub(crate) fn clients(
        &self,
        inner: Box<dyn Listener>,
        metrics: &Arc<Metrics>,
        failures: Arc<Failures>,
    ) -> Box<dyn Listener> {
        self.over(inner, self.client.as_ref(), metrics, Some(failures))
    }

    pub(crate) fn peers(&self, inner: Box<dyn Listener>, metrics: &Arc<Metrics>) -> Box<dyn Listener> {
        self.over(inner, self.peer.as_ref(), metrics, None)
    }

    pub(crate) fn admins(&self, inner: Box<dyn Listener>, metrics: &Arc<Metrics>) -> Box<dyn Listener> {
        self.over(inner, self.admin.as_ref(), metrics, None)
    }

    fn over(
        &self,
        inner: Box<dyn Listener>,
        certificates: Option<&Arc<Certificates>>,
        metrics: &Arc<Metrics>,
        failures: Option<Arc<Failures>>,
    ) -> Box<dyn Listener> {
        let Some(certificates) = certificates else { return inner };
        Box::new(
            TlsListener::new(inner, Arc::clone(certificates), self.bounds, Some(Arc::clone(metrics)))
                .with_failures(failures),
        )
    }

    fn all(&self) -> impl Iterator<Item = &Arc<Certificates>> {
        [&self.client, &self.peer, &self.admin].into_iter().flatten()
    }

    /// Updates the metrics of certificate expiry.
    pub(crate) fn report_expiry(&self, metrics: &Metrics) {
        metrics.tls_ports.set(gauge_value(self.all().count() as u64));
        for (of, at) in self.expiries() {
            metrics.tls_expiry.get_or_create(&of).set(gauge_value(at.0 / 1000));
        }
    }

    fn expiries(&self) -> impl Iterator<Item = (OfTlsFile, Time)> {
        let ports = [("client", &self.client), ("peer", &self.peer), ("admin", &self.admin)];
        ports.into_iter().flat_map(|(port, certificates)| {
            let files = certificates.iter().flat_map(|certificates| certificates.expiries());
            files.map(move |(file, at)| (OfTlsFile { port, file }, at))
        })
    }

    /// Puts an expired peer certificate before a problem, because consensus sees only that no peer answers.
    pub(crate) fn explain(&self, problem: String) -> String {
        let now = self.clock.wall();
        match self.expiries().find(|(of, at)| of.port == "peer" && *at <= now) {
            Some((of, at)) => {
                format!(
                    "{}, so this node can't connect to its peers; {RENEW} ({problem})",
                    describe_expiry(&of, at, now)
                )
            }
            None => problem,
        }
    }

    /// How often certificates could not be used when they were read again.
    pub(crate) fn reload_failures(&self) -> u64 {
        self.all().map(|certificates| certificates.reload_failures()).sum()
    }

    /// Reads all of them again. What can't be used is told in the log, and leaves what was before in force.
    pub(crate) async fn reload(&self) {
        for certificates in self.all() {
            let _ = certificates.reload().await;
        }
    }

    /// The same, again and again, for as long as it is polled.
    pub(crate) async fn keep_fresh(self: Arc<Self>, every: Duration) {
        let mut ticks = interval(every);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        // The first tick is at once, and the files were just read.
        ticks.tick().await;
        let (mut logged, mut logged_at) = (Vec::new(), Time::default());
        loop {
            let now = self.clock.wall();
            let soon = self.expiries().filter(|(_, at)| *at < now.plus_ms(EXPIRY_WARNING_MS));
            let warnings: Vec<_> = soon.map(|(of, at)| describe_expiry(&of, at, now)).collect();
            if warnings != logged || now.since_ms(logged_at) >= DAY_MS {
                warnings.iter().for_each(|warning| tracing::warn!("{warning}; {RENEW}"));
                (logged, logged_at) = (warnings, now);
            }
            ticks.tick().await;
            self.reload().await;
        }
    }
}

fn describe_expiry(OfTlsFile { port, file }: &OfTlsFile, at: Time, now: Time) -> String {
    format!("the certificate tls.{port}.{file} {} at {}", if at <= now { "expired" } else { "expires" }, time_text(at))
}

//! `semel proxy`: the Idempotency-Key proxy, with an embedded node or a cluster as its store.

use std::{
    fs,
    net::{Ipv4Addr, SocketAddr, ToSocketAddrs},
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use anyhow::Context;
use clap::Args;
use http::HeaderName;
use semel_client::{Builder, Client, OnFailure};
use semel_node::{
    Node, World,
    config::{Config as NodeConfig, Exposure, Overrides, Purpose, Source, dev_log, serve_log},
};
use semel_proxy::{
    config::{Config, ConfigError, Flags},
    connect::UpstreamNet,
    engine,
    inside::Inside,
    layer::Recovery,
    serving::{Options, Serving},
};
use semel_runtime::{
    net::{Net, TcpNet},
    tls::Trust,
};
use tokio::net::TcpListener;

use crate::cli::{
    operate::node,
    shared::{
        args::{duration_s, url, urls},
        call::secret,
        client::{Hangups, Restores, StopSignals, connect_lazy, read_pem},
        failure::Failure,
        logging::{self, Format, LogFlags},
        systemd,
    },
};

#[derive(Debug, Args)]
#[command(after_help = "Examples:
  semel proxy --dev --upstream http://127.0.0.1:3000 \\
      --credential-headers Authorization --release 401
  semel proxy --dev --upstream http://127.0.0.1:3000 --config proxy.toml \\
      --admin-listen 127.0.0.1:7173
  semel proxy --endpoint http://127.0.0.1:7171 --token @proxy.token \\
      --upstream http://127.0.0.1:3000 --config proxy.toml

Then run this twice: curl -i -H 'Idempotency-Key: order-7' -d '{}' http://127.0.0.1:8080/orders

With --dev the proxy stores keys in an embedded node in ./semel-proxy, which `semel list` and `semel resolve` can reach from \
this machine. SIGTERM and Ctrl-C stop the proxy after in-flight requests finish and are recorded. SIGHUP reloads \
certificates. Set SEMEL_LOG=debug for more logging.")]
pub(crate) struct Proxy {
    /// The service to forward to: an http:// or https:// URL, optionally with a path prefix.
    #[arg(long, value_name = "URL")]
    upstream: String,
    /// CA bundle (PEM) for verifying the upstream, auth_url and resolvers. Default: the system's roots.
    #[arg(long, value_name = "FILE")]
    upstream_ca: Option<PathBuf>,
    /// Address to listen on.
    #[arg(long, default_value = "127.0.0.1:8080", value_name = "HOST:PORT", value_parser = address)]
    listen: SocketAddr,
    /// Configuration file (TOML) with routes and settings.
    #[arg(long, value_name = "FILE")]
    config: Option<PathBuf>,
    /// The headers that identify a caller, separated by commas. A response is replayed only to the same values.
    #[arg(long, alias = "credential-header", value_name = "NAMES", value_delimiter = ',')]
    credential_headers: Option<Vec<String>>,
    /// Replay a response to any caller who sends the same key and request.
    #[arg(long, conflicts_with = "credential_headers")]
    shared: bool,
    /// The statuses that always come before any effect, and so free the key: 401 or 401,403,429, for example.
    #[arg(long, value_name = "STATUSES", value_delimiter = ',')]
    release: Option<Vec<String>>,
    /// After a 5xx, a time-out or a crash: hold the key, resend (the provider deduplicates by the downstream key),
    /// retry (a repeat is harmless), or receipt (the handler commits one). Default: the policy's, else hold.
    #[arg(long, value_name = "METHOD")]
    on_failure: Option<OnFailure>,
    /// With resend: how long the provider remembers a key, less a margin: 23h for a day.
    #[arg(long, value_name = "DURATION", value_parser = duration_s)]
    resend_for: Option<u32>,
    /// The application's name, which tells resolvers whose records these are. Default: derived from the settings.
    #[arg(long, env = "SEMEL_SERVICE", value_name = "NAME")]
    service: Option<String>,
    /// Keep a known caller's request while its key is open, so that a resolver can finish it.
    #[arg(long)]
    keep_request: bool,
    /// Also keep the requests of callers that nobody has authenticated.
    #[arg(long)]
    keep_anonymous: bool,
    /// A further header to keep with the request. Can be repeated.
    #[arg(long, alias = "keep-headers", value_name = "NAME", value_delimiter = ',')]
    keep_header: Vec<HeaderName>,
    /// Store keys in an embedded node.
    #[arg(long)]
    dev: bool,
    /// Data directory of the embedded node.
    #[arg(long, requires = "dev", default_value = "./semel-proxy", value_name = "DIR")]
    data_dir: String,
    /// Address of the embedded node's API. Default: 127.0.0.1:7171, or a free port if that is taken.
    #[arg(long, requires = "dev", value_name = "HOST:PORT", value_parser = address)]
    api_listen: Option<SocketAddr>,
    /// Don't open the embedded node's API, which any user of this machine can call.
    #[arg(long, requires = "dev", conflicts_with = "api_listen")]
    no_api: bool,
    /// Address of the embedded node's admin port: console, metrics and health checks.
    #[arg(long, requires = "dev", value_name = "HOST:PORT", value_parser = address)]
    admin_listen: Option<SocketAddr>,
    /// Address for the proxy's /metrics, /healthz and /readyz.
    #[arg(long, value_name = "HOST:PORT", value_parser = address)]
    metrics_listen: Option<SocketAddr>,
    /// Store keys in this cluster: the URLs of its nodes, separated by commas.
    #[arg(long, env = "SEMEL_ENDPOINT", value_name = "URL")]
    endpoint: Option<String>,
    /// Token for the cluster, or @FILE to read it from a file, again whenever it changes.
    #[arg(long, env = "SEMEL_TOKEN", value_name = "TOKEN|@FILE", hide_env_values = true)]
    token: Option<String>,
    /// CA bundle (PEM) for verifying the cluster's nodes.
    #[arg(long, env = "SEMEL_CA", value_name = "FILE")]
    ca: Option<PathBuf>,
    /// Client certificate (PEM) for the cluster.
    #[arg(long, env = "SEMEL_CERT", value_name = "FILE", requires = "cert_key")]
    cert: Option<PathBuf>,
    /// Private key of the client certificate.
    #[arg(long = "key", env = "SEMEL_KEY", value_name = "FILE", requires = "cert")]
    cert_key: Option<PathBuf>,
    /// Allow sending the token without TLS to a node on another machine.
    #[arg(long)]
    insecure_plaintext_clients: bool,
    #[command(flatten)]
    restores: Restores,
    #[command(flatten)]
    log: LogFlags,
}

impl From<ConfigError> for Failure {
    fn from(error: ConfigError) -> Self {
        Failure::Usage(error.to_string())
    }
}

/// Where the node inside this process listens, where nobody outside can connect.
const INSIDE: [SocketAddr; 3] = [inside(1), inside(2), inside(3)];

const fn inside(port: u16) -> SocketAddr {
    SocketAddr::new(std::net::IpAddr::V4(Ipv4Addr::LOCALHOST), port)
}

/// The port on which the other commands look for a node.
const DEFAULT_API_PORT: u16 = 7171;

/// Also accepts a host name, like `localhost:8080`, and prefers its IPv4 address.
fn address(text: &str) -> Result<SocketAddr, String> {
    let found = text.trim().to_socket_addrs().ok().and_then(|addresses| addresses.min_by_key(SocketAddr::is_ipv6));
    found.ok_or_else(|| "expected HOST:PORT, like 127.0.0.1:8080 or 0.0.0.0:8080".to_owned())
}

/// The bytes of a file that was named.
pub(crate) fn file(path: &Path) -> Result<Vec<u8>, Failure> {
    Ok(fs::read(path).with_context(|| path.display().to_string())?)
}

impl Proxy {
    pub(crate) fn run(mut self) -> Result<(), Failure> {
        if self.upstream.contains(':') {
            self.upstream = url(&self.upstream, self.upstream_ca.is_some());
        }
        if self.config.is_none() && self.resend_for.is_some() != (self.on_failure == Some(OnFailure::Resend)) {
            let text = "resend goes with the time for which the provider remembers a key: --on-failure resend --resend-for 23h";
            return Err(Failure::Usage(text.to_owned()));
        }
        let mut config = Config::load(self.config.as_deref(), &self.flags())?;
        config.set_own_store(self.dev);
        config.default_to_token_tenant();
        if !self.dev && self.endpoint.is_none() {
            let text = "the proxy needs a store for its keys: pass --endpoint URL for a cluster, or --dev for an embedded node";
            return Err(Failure::Usage(text.to_owned()));
        }
        let trust = match &self.upstream_ca {
            None => None,
            Some(path) => {
                Some(Trust::renewing(Some(read_pem(path)?), None).map_err(|error| Failure::Usage(error.to_string()))?)
            }
        };
        let format = self.log.format();
        logging::init(
            &if format == Format::Json { serve_log() } else { dev_log() + ",semel_client::reconcile=info" },
            format,
        );
        node::keep_memory_off_the_disk();
        node::open_many_files();
        let runtime = tokio::runtime::Builder::new_multi_thread().enable_all().build().context("the runtime")?;
        let ended = runtime.block_on(self.serve(config, trust));
        #[cfg(feature = "otel")]
        crate::cli::shared::traces::end();
        // A thread that hangs in the file system must not keep the process.
        runtime.shutdown_background();
        ended
    }

    fn flags(&self) -> Flags {
        Flags {
            recovery: self.recovery(),
            credential_headers: self.credential_headers.clone(),
            shared: self.shared,
            release: self.release.clone(),
        }
    }

    fn recovery(&self) -> Recovery {
        let mut recovery = Recovery::default();
        if let Some(method) = self.on_failure {
            recovery = recovery.on_failure(method);
        }
        if let Some(seconds) = self.resend_for {
            recovery = recovery.resend_for(Duration::from_secs(seconds.into()));
        }
        if let Some(name) = self.service.as_deref().map(str::trim).filter(|name| !name.is_empty()) {
            recovery = recovery.service(name);
        }
        if self.keep_request {
            recovery = recovery.keep_request(true);
        }
        if self.keep_anonymous {
            recovery = recovery.keep_anonymous(true);
        }
        if self.keep_header.is_empty() { recovery } else { recovery.keep_headers(self.keep_header.clone()) }
    }

    /// Binds the embedded node's API if no flag says otherwise. A proxy on any free port takes no fixed one.
    async fn default_api(&self) -> std::io::Result<Option<TcpListener>> {
        if self.no_api || self.api_listen.is_some() {
            return Ok(None);
        }
        let own = [Some(self.listen), self.admin_listen, self.metrics_listen];
        if self.listen.port() != 0
            && own.iter().flatten().all(|address| address.port() != DEFAULT_API_PORT)
            && let Ok(listener) = TcpListener::bind((Ipv4Addr::LOCALHOST, DEFAULT_API_PORT)).await
        {
            return Ok(Some(listener));
        }
        TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await.map(Some)
    }

    /// The settings of the node inside, and the network that it is on.
    async fn node(&self) -> Result<(NodeConfig, Inside), Failure> {
        let bound = self.default_api().await.context("can't open a port for the embedded node's API")?;
        let api_listen = self.api_listen.or_else(|| bound.as_ref()?.local_addr().ok());
        let [api, peers, admin] = INSIDE;
        let (api, admin) = (api_listen.unwrap_or(api), self.admin_listen.unwrap_or(admin));
        let source = Source::default().with(Overrides {
            data_dir: Some(self.data_dir.clone()),
            listen: Some(api.to_string()),
            peer_listen: Some(peers.to_string()),
            admin_listen: Some(admin.to_string()),
            ..Overrides::default()
        });
        let config = super::dev::with_small_log(source.check(Purpose::Dev, Exposure::default())?);
        let outside = [api_listen, self.admin_listen].into_iter().flatten().collect();
        Ok((config, Inside::but_for(outside).with_bound(bound)))
    }

    fn store(&self, node: Option<(&Node, &Inside)>) -> Result<Client, Failure> {
        let mut store: Builder = engine::patience(Client::builder()).follow_restores(self.restores.follow_restores);
        match (node, &self.endpoint) {
            (Some((node, net)), _) => {
                store = store.endpoint(format!("http://{}", node.listen())).net(Arc::new(net.clone()));
            }
            (None, Some(endpoint)) => {
                store = store.endpoints(urls(endpoint, self.ca.is_some()));
                if let Some(token) = &self.token {
                    store = match token.strip_prefix('@') {
                        Some(path) => store.token_file(path),
                        None => store.token(secret(token)?),
                    };
                }
                if let Some(ca) = &self.ca {
                    store = store.ca_file(ca).map_err(anyhow::Error::new)?;
                }
                if let (Some(cert), Some(key)) = (&self.cert, &self.cert_key) {
                    store = store.certificate_files(cert, key).map_err(anyhow::Error::new)?;
                }
                if self.insecure_plaintext_clients {
                    store = store.insecure_plaintext();
                }
            }
            (None, None) => {}
        }
        let client = if node.is_some() { store.connect_lazy() } else { connect_lazy(store) };
        client.map_err(|error| Failure::Usage(error.to_string()))
    }

    async fn serve(&self, config: Config, trust: Option<Trust>) -> Result<(), Failure> {
        let (mut stop, mut hangups) = (StopSignals::install()?, Hangups::install()?);
        let node = if self.dev { Some(self.node().await?) } else { None };
        let net = TcpNet::default();
        let listener = net.listen(self.listen).await.with_context(|| format!("can't listen on {}", self.listen))?;
        let metrics = match self.metrics_listen {
            None => None,
            Some(at) => Some(net.listen(at).await.with_context(|| format!("can't listen on {at}"))?),
        };
        let node = match node {
            None => None,
            Some((config, inside)) => {
                let world = World { net: Arc::new(inside.clone()), ..World::real(&config) };
                Some((Node::start_in(config, world).await.map_err(anyhow::Error::new)?, inside))
            }
        };
        let store = self.store(node.as_ref().map(|(node, inside)| (node, inside)))?;
        let help = node.as_ref().filter(|_| self.admin_listen.is_some());
        let help = help.map(|(node, _)| format!("http://{}/problems/", node.admin_listen()));
        let (isolation, service) = (config.isolation(), config.services(&self.upstream));
        let options = Options {
            listener,
            store,
            config,
            upstream: self.upstream.clone(),
            trust,
            net: Arc::new(UpstreamNet),
            metrics,
            help,
        };
        let serving = match Serving::start(options) {
            Ok(serving) => serving,
            Err(error) => {
                // In order, so that the next start finds nothing half written.
                if let Some((node, _)) = node {
                    node.stop().await;
                }
                return Err(Failure::Usage(error.to_string()));
            }
        };
        self.welcome(&serving, &isolation, &service, node.as_ref().map(|(node, _)| node));
        let status = format!("listening on {}", serving.listen());
        tokio::select! {
            _ = stop.next() => {}
            () = hangups.reload_with(async || serving.reload().await) => {}
            never = systemd::supervise(&status, async || {}) => match never {},
        }
        systemd::stopping();
        if !serving.stop().await {
            tracing::warn!(
                "some requests were not finished and recorded within drain_timeout_s; their outcomes are unknown"
            );
        }
        if let Some((node, _)) = node {
            node.stop().await;
        }
        Ok(())
    }

    fn welcome(&self, serving: &Serving, isolation: &str, service: &str, node: Option<&Node>) {
        if self.log.format() == Format::Json {
            let metrics = serving.metrics_listen().map(tracing::field::display);
            let api = node.filter(|_| !self.no_api).map(|node| tracing::field::display(node.listen()));
            return tracing::info!(listen = %serving.listen(), upstream = self.upstream, isolation, service, metrics, api, "serving");
        }
        println!("semel proxy: {}://{} forwarding to {}", serving.scheme(), serving.listen(), self.upstream);
        println!("  store      {}", self.endpoint.as_ref().filter(|_| node.is_none()).unwrap_or(&self.data_dir));
        println!("  isolation  {isolation}");
        if node.is_none() || !service.starts_with("proxy:") {
            println!("  service    {service}");
        }
        if let Some(metrics) = serving.metrics_listen() {
            println!("  metrics    http://{metrics}/metrics");
        }
        if let Some(node) = node {
            if !self.no_api {
                println!("  clients    http://{} (the --endpoint for `semel list` and `semel resolve`)", node.listen());
            }
            if self.admin_listen.is_some() {
                println!("  console    http://{}/console", node.admin_listen());
            } else {
                println!("  console    off; enable it with --admin-listen 127.0.0.1:7173");
            }
        }
        println!("Ctrl-C stops it after in-flight requests finish.");
    }
}

//! A proxy that runs: its port, and its end.

use std::{io, net::SocketAddr, sync::Arc, time::Duration};

use axum::body::Body;
use http::{HeaderValue, Method, Request, Response, StatusCode, header};
use hyper::body::Incoming;
use semel_client::Client;
use semel_core::{limits, problems};
use semel_runtime::{
    clock::SystemClock,
    failures::Cause,
    listener::{self, Bounds},
    metrics,
    net::{Listener, Net},
    task::spawn,
    tls::{self, Certificates, TlsError, TlsListener, Trust},
};
use tokio::{
    sync::{Semaphore, watch},
    task::JoinHandle,
    time::{Instant, sleep},
};

use crate::{
    engine::{Door, Resolve, Settings, results::store_cause},
    protocol::{problem::Naming, recovery::Recovery, who::Source},
    server::{
        authorize::Authorizer,
        config::{Config, review},
        connect::{Server, UrlError},
        proxy::Proxy,
        resolvers::Resolvers,
    },
};

/// How long `/readyz` waits for the nodes: less than the default time-out of a Kubernetes probe.
const READY_CHECK: Duration = Duration::from_millis(750);

/// What a proxy is started with.
pub struct Options {
    /// What it listens on.
    pub listener: Box<dyn Listener>,
    /// Where keys are remembered; see [`patience`](crate::engine::patience).
    pub store: Client,
    /// What its file says.
    pub config: Config,
    /// Where requests go.
    pub upstream: String,
    /// Whose certificates are taken from an `https://` upstream.
    pub trust: Option<Trust>,
    /// The way to the upstream.
    pub net: Arc<dyn Net>,
    /// Where metrics are shown, if anywhere.
    pub metrics: Option<Box<dyn Listener>>,
    /// Where problems are explained, if callers can reach it; their names are put behind it.
    pub help: Option<String>,
}

/// Why a proxy did not start.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    /// The upstream's URL.
    #[error("invalid upstream URL: {0}")]
    Upstream(#[source] UrlError),
    /// That of whoever authorizes.
    #[error("invalid `auth_url`: {0}")]
    AuthUrl(#[source] UrlError),
    /// The certificates of the port.
    #[error(transparent)]
    Tls(#[from] TlsError),
    /// A port is somebody else's by now.
    #[error("could not start: {0}")]
    Listen(#[from] io::Error),
}

/// What a port with certificates bears: as a node's does by default.
fn handshakes() -> tls::Bounds {
    tls::Bounds {
        handshake: Duration::from_millis(limits::HANDSHAKE_TIMEOUT_MS_DEFAULT),
        handshakes_max: usize::try_from(limits::HANDSHAKES_DEFAULT).unwrap_or(usize::MAX),
        age_max: Duration::from_secs(limits::CONNECTION_AGE_S_DEFAULT),
        grace: Duration::from_secs(limits::CONNECTION_AGE_GRACE_S),
    }
}

/// The status and text of `/readyz`. A load balancer acts on the status, so trouble with the store leaves it at 200 where
/// requests without a key would otherwise be cut off, and shows in the text.
async fn readiness(proxy: &Proxy) -> (StatusCode, String) {
    let error = match proxy.engine.store().probe(READY_CHECK).await {
        Ok(None) => {
            let failing = proxy.engine.results().prevailing_cause();
            let text = failing.map(|cause| format!("most requests with a key fail ({})\n", cause.as_str()));
            return (StatusCode::OK, text.unwrap_or_else(|| "ok\n".to_owned()));
        }
        Ok(Some(error)) => error,
        Err(refused) => return (StatusCode::SERVICE_UNAVAILABLE, format!("{refused}\n")),
    };
    let cause = store_cause(&error);
    let is_useless = matches!(cause, Cause::Unauthenticated | Cause::Forbidden)
        && proxy.engine.results().keyless.report().served == 0;
    let status = if is_useless { StatusCode::SERVICE_UNAVAILABLE } else { StatusCode::OK };
    (status, format!("requests with a key fail ({}): {error}\n", cause.as_str()))
}

/// What the port of metrics answers.
async fn shown(proxy: &Proxy, certificates: Option<&Certificates>, request: &Request<Incoming>) -> Response<Body> {
    let (status, kind, text) = match (request.method(), request.uri().path()) {
        (&Method::GET | &Method::HEAD, "/metrics") => {
            let expiry = certificates.into_iter().flat_map(Certificates::expiries).map(|(_, at)| at.0 / 1000).min();
            proxy.metrics.tls_expiry.set(metrics::gauge_value(expiry.unwrap_or(0)));
            (StatusCode::OK, metrics::CONTENT_TYPE, proxy.measured())
        }
        (&Method::GET | &Method::HEAD, "/healthz") => (StatusCode::OK, "text/plain", "ok\n".to_owned()),
        (&Method::GET | &Method::HEAD, "/readyz") => {
            let (status, text) = readiness(proxy).await;
            (status, "text/plain", text)
        }
        _ => (StatusCode::NOT_FOUND, "text/plain", "not found; try /metrics, /healthz or /readyz\n".to_owned()),
    };
    let mut response = Response::new(Body::from(text));
    *response.status_mut() = status;
    response.headers_mut().insert(header::CONTENT_TYPE, HeaderValue::from_static(kind));
    response
}

async fn keep_fresh(certificates: Arc<Certificates>) {
    loop {
        sleep(Duration::from_secs(limits::RELOAD_S_DEFAULT)).await;
        // What can't be used is told in the log, and leaves what was before in force.
        let _ = certificates.reload().await;
    }
}

/// A proxy that runs.
pub struct Serving {
    listen: SocketAddr,
    engine: Door,
    stopping: watch::Sender<bool>,
    ending: watch::Sender<bool>,
    port: JoinHandle<()>,
    /// Where metrics are shown.
    metrics: Option<(SocketAddr, JoinHandle<()>)>,
    /// Reads certificates again.
    fresh: Option<JoinHandle<()>>,
    certificates: Option<Arc<Certificates>>,
    drain: Duration,
}

impl Serving {
    /// Starts it.
    ///
    /// # Errors
    /// What kept it from starting.
    pub fn start(options: Options) -> Result<Self, StartError> {
        let Options { listener, store, mut config, upstream, trust, net, metrics, help } = options;
        config.routes.inherit(&Recovery { service: store.service().map(str::to_owned), ..Recovery::default() });
        let listen = listener.local_addr()?;
        // Whoever is told that it runs can connect.
        listener.open()?;
        review::warnings(&config).iter().for_each(|warning| tracing::warn!("{warning}"));
        let ownership = config.ownership(&upstream);
        let base = config.problem_base.unwrap_or_else(|| problems::BASE.to_owned());
        let settings = Settings { naming: Naming { base, help }, outcome_bytes_max: config.outcome_bytes_max };
        let counters = Arc::default();
        let resolvers = Resolvers::new(store.clone(), &config.routes, ownership, trust.as_ref(), Arc::clone(&counters));
        let resolvers = resolvers.map_err(|why| io::Error::other(format!("`resolver_url`: {why}")))?;
        for (_, rules) in config.routes.iter() {
            match config.who.tenant_of(&config.routes.server, rules) {
                Some(Source::Fixed(tenant)) => resolvers.watch(Some(tenant)),
                None => resolvers.watch(None),
                Some(_) => {}
            }
        }
        let sizes = &config.routes.server;
        let engine =
            Door::for_proxy(store, settings, sizes.buffer_bytes_max, resolvers.ownership(), Box::new(resolvers));
        let heads = semel_runtime::listener::Heads {
            bytes_max: sizes.header_bytes_max,
            fields_max: sizes.header_count_max,
            ..Default::default()
        };
        let server = Server::new(&upstream, trust.clone(), Arc::clone(&net)).map_err(StartError::Upstream)?;
        let server = server.speaking(config.upstream);
        let certificates = config.tls.map(|files| Certificates::read_for_proxy(files, Arc::<SystemClock>::default()));
        let certificates = certificates.transpose()?;
        let scheme = if certificates.is_some() { "https" } else { "http" };
        let listener = match &certificates {
            None => listener,
            Some(certificates) => Box::new(TlsListener::new(listener, Arc::clone(certificates), handshakes(), None)),
        };
        let authorizer = config.auth_url.map(|url| Server::new(&url, trust, net).map(Authorizer::new));
        let (stopping, stopped) = watch::channel(false);
        let (ending, ends) = watch::channel(false);
        let proxy = Arc::new(Proxy {
            engine: engine.clone(),
            routes: config.routes,
            server: Arc::new(server),
            who: config.who,
            authorizer: authorizer.transpose().map_err(StartError::AuthUrl)?,
            scheme,
            metrics: counters,
            tunnels: Arc::new(Semaphore::new(limits::PROXY_TUNNELS_MAX)),
            ending: ends,
        });
        let (measured, shown_certificates) = (Arc::clone(&proxy), certificates.clone());
        let answer = move |request, from| Arc::clone(&proxy).answer(request, from);
        let count = |most: u64| usize::try_from(most).unwrap_or(usize::MAX);
        let bounds = Bounds {
            connections_max: count(limits::CONNECTIONS_DEFAULT),
            per_address_max: count(limits::CONNECTIONS_PER_ADDRESS_DEFAULT),
            heads,
            idle: Duration::from_secs(limits::IDLE_TIMEOUT_S_DEFAULT),
            // Callers of the service behind it: what they show is that service's affair.
            strangers: listener::Strangers::Welcome,
            // No end of a client's, however it comes, ends what it has asked for.
            kept_bytes_max: limits::CONNECTIONS_KEPT_BYTES_MAX,
            answers_half_closed: true,
            drain: config.drain_timeout,
        };
        let metrics = metrics.map(|listener| -> Result<_, StartError> {
            let address = listener.local_addr()?;
            listener.open()?;
            let show = move |request: Request<Incoming>, _| {
                let (proxy, certificates) = (Arc::clone(&measured), shown_certificates.clone());
                async move { shown(&proxy, certificates.as_deref(), &request).await }
            };
            let bounds = Bounds { connections_max: limits::PROXY_METRICS_CONNECTIONS_MAX, ..bounds };
            Ok((address, spawn(listener::serve::<(), _, _>(listener, bounds, None, show, stopped.clone()))))
        });
        let metrics = metrics.transpose()?;
        let port = spawn(listener::serve::<(), _, _>(listener, bounds, None, answer, stopped));
        let fresh = certificates.clone().map(|certificates| spawn(keep_fresh(certificates)));
        Ok(Self { listen, engine, stopping, ending, port, metrics, fresh, certificates, drain: config.drain_timeout })
    }

    /// Where it listens.
    pub fn listen(&self) -> SocketAddr {
        self.listen
    }

    /// Where it shows metrics, if it does.
    pub fn metrics_listen(&self) -> Option<SocketAddr> {
        self.metrics.as_ref().map(|(address, _)| *address)
    }

    /// `https` where its port has certificates.
    pub fn scheme(&self) -> &'static str {
        if self.fresh.is_some() { "https" } else { "http" }
    }

    /// Reads the certificates of its port again. If they can't be used, that is logged and the previous ones stay.
    pub async fn reload(&self) {
        if let Some(certificates) = &self.certificates {
            let _ = certificates.reload().await;
        }
    }

    /// Stops in order: no new connections, what is in flight is answered, and what nobody waits for any more is finished, for
    /// as long as the configuration says. Says whether everything was.
    pub async fn stop(mut self) -> bool {
        let began = Instant::now();
        self.stopping.send_replace(true);
        // A port that failed has nothing left to answer.
        let _ = (&mut self.port).await;
        self.ending.send_replace(true);
        if let Some(fresh) = &self.fresh {
            fresh.abort();
        }
        self.engine
            .drain(self.drain.saturating_sub(began.elapsed()).max(Duration::from_millis(limits::PROXY_SETTLE_MS)))
            .await
    }
}

//! The routes' resolvers: asked when a retry meets an indeterminate key, and in the background.

use std::{
    collections::{BTreeSet, HashMap},
    sync::Arc,
    time::Duration,
};

use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use semel_client::{
    Client, Unresolved,
    resolver::{HttpResolver, Options, Report, Settler},
};
use semel_core::limits;
use semel_proto::v1;
use semel_runtime::tls::Trust;
use tokio::{
    task::JoinSet,
    time::{sleep, timeout},
};

use crate::{
    engine::{Resolve, ownership::Ownership},
    protocol::{fingerprint, route::Route, route_rules::Rules, router::Routes},
    server::metrics::ProxyMetrics,
    server::throttle::Throttle,
};

/// Background loops: one for each resolver, service and tenant. Further tenants are settled when their clients retry.
const LOOPS_MAX: usize = 256;
/// How long a retry is held while the resolver is asked.
const RETRY_WAIT: Duration = Duration::from_secs(10);
/// Pause before a background loop that the store refused starts again.
const RESTART_PAUSE: Duration = Duration::from_secs(30);

pub(crate) struct Resolvers {
    store: Client,
    routes: Arc<Routes>,
    endpoints: Vec<Arc<HttpResolver>>,
    scopes: BTreeSet<Scope>,
    ownership: Arc<Ownership>,
    metrics: Arc<ProxyMetrics>,
    running: Mutex<Running>,
}

/// A resolver's index, and the configured service that it answers for.
type Scope = (usize, Option<String>);

fn scope(rules: &Rules) -> Option<Scope> {
    Some((rules.resolver?, rules.recovery.service.clone()))
}

#[derive(Default)]
struct Running {
    settlers: HashMap<(Scope, Option<String>), Arc<Settler>>,
    loops: JoinSet<()>,
}

impl Resolvers {
    pub(crate) fn new(
        store: Client,
        routes: &Routes,
        ownership: Ownership,
        trust: Option<&Trust>,
        metrics: Arc<ProxyMetrics>,
    ) -> Result<Self, String> {
        let endpoints = routes.server.resolvers.iter();
        let endpoints =
            endpoints.map(|one| HttpResolver::new(&one.url, one.secret.clone(), trust.cloned()).map(Arc::new));
        let endpoints = endpoints.collect::<Result<_, _>>()?;
        let scopes = routes.iter().filter_map(|(_, rules)| scope(rules)).collect();
        Ok(Self {
            store,
            routes: Arc::new(routes.clone()),
            endpoints,
            scopes,
            ownership: Arc::new(ownership),
            metrics,
            running: Mutex::default(),
        })
    }

    pub(crate) fn ownership(&self) -> Arc<Ownership> {
        Arc::clone(&self.ownership)
    }

    fn settler(&self, own: &Scope, tenant: Option<&str>) -> Arc<Settler> {
        let name = (own.clone(), tenant.map(str::to_owned));
        let mut running = self.running.lock();
        if let Some(settler) = running.settlers.get(&name) {
            return settler.clone();
        }
        let (routes, metrics) = (Arc::clone(&self.routes), Arc::clone(&self.metrics));
        let options = Options {
            actor: "semel proxy".to_owned(),
            tenant: name.1.clone(),
            observer: Some(Arc::new(move |report: &Report| {
                metrics.resolved(report.result.as_ref().map_or("store_error", |settled| settled.as_str()));
            })),
            ..Options::default()
        };
        let services = own.1.iter().cloned().chain(["proxy:*".to_owned()]).collect();
        let settler = Settler::new(&self.store, self.endpoints[own.0].clone(), options).services(services, true);
        let (own, ownership) = (own.clone(), self.ownership());
        let settler = Arc::new(settler.resend(true).owning(move |record| {
            let route = route_of(&routes, record).filter(|(_, rules)| scope(rules).as_ref() == Some(&own));
            route.is_some_and(|(route, _)| match &own.1 {
                Some(service) => record.service() == Some(service),
                None => ownership.owns(record, route),
            })
        }));
        if running.settlers.len() < LOOPS_MAX {
            running.settlers.insert(name, settler.clone());
            running.loops.spawn(keep_running(settler.clone()));
        }
        settler
    }
}

impl Resolve for Resolvers {
    fn watch(&self, tenant: Option<&str>) {
        for scope in &self.scopes {
            self.settler(scope, tenant);
        }
    }

    fn stop(&self) {
        self.running.lock().loops.abort_all();
    }

    fn settle<'a>(&'a self, rules: &'a Rules, record: &'a v1::RecordId) -> BoxFuture<'a, bool> {
        static LOG: Throttle = Throttle::new();
        Box::pin(async move {
            let Some(scope) = scope(rules) else { return false };
            let settler = self.settler(&scope, record.tenant.as_deref());
            match timeout(RETRY_WAIT, settler.settle(record.clone())).await {
                Ok(Ok(settled)) => settled.claim_again(),
                Ok(Err(error)) if LOG.allows() => {
                    tracing::warn!(%error, operation = record.operation, "could not settle a key with its resolver");
                    false
                }
                _ => false,
            }
        })
    }
}

async fn keep_running(settler: Arc<Settler>) {
    loop {
        let Err(error) = settler.run().await;
        tracing::error!(%error, "can't settle keys in the background; resolver_url needs a token with the reconcile permission");
        sleep(RESTART_PAUSE).await;
    }
}

/// The route that made this record. A resolver would answer `no_effect` for a record that it has never
/// heard of, so one whose route is uncertain gets none.
fn route_of<'a>(routes: &'a Routes, record: &Unresolved) -> Option<(&'a Route, &'a Rules)> {
    let operation = &record.operation;
    let is_from_proxy = record.fingerprints.iter().any(|one| one.scheme() == fingerprint::SCHEME);
    let (method, path) = match (record.labels.get("method"), record.labels.get("path")) {
        (Some(method), Some(path)) if is_from_proxy => (method.as_str(), path.as_str()),
        _ => {
            let mut named = routes.iter().filter(|(route, _)| route.operation.as_ref() == Some(operation));
            if let Some(first) = named.next() {
                return named.all(|(_, other)| scope(other) == scope(first.1)).then_some(first);
            }
            let is_shortened = |path: &str| path.as_bytes().get(limits::PROXY_OPERATION_PATH_BYTES) == Some(&b'~');
            operation.split_once(' ').filter(|(_, path)| !is_shortened(path))?
        }
    };
    let selection = routes.select_path(&method.parse().ok()?, path);
    let is_its =
        selection.route.operation.as_ref().map_or_else(|| operation.contains(" /"), |named| named == operation)
            || selection.rules.formerly.contains(operation);
    (is_its && (is_from_proxy || selection.route.pattern.is_some())).then_some((selection.route, selection.rules))
}

//! The metrics of `semel reconcile`, and the port that serves them.

use std::{
    net::SocketAddr,
    sync::Arc,
    time::{Duration, SystemTime, UNIX_EPOCH},
};

use anyhow::Context;
use axum::response::IntoResponse;
use http::{Request, StatusCode, header::CONTENT_TYPE};
use hyper::body::Incoming;
use prometheus_client::metrics::{
    counter::Counter,
    family::Family,
    gauge::Gauge,
    histogram::{Histogram, exponential_buckets},
};
use semel_api::http::serve::{Bounds, Strangers, serve};
use semel_client::resolver::{Report, Settled};
use semel_core::limits;
use semel_runtime::{
    metrics,
    metrics::gauge_value,
    net::{Net, TcpNet},
};
use tokio::sync::watch;

use crate::cli::shared::failure::Failure;

/// The result of an attempt in which a call to Semel failed.
const ERROR: &str = "error";

semel_runtime::declare_metrics! {
    "All metrics of a reconciler" ReconcileMetrics;

    attempts: Family<[(&'static str, &'static str); 1], Counter> = Family::default(),
        "semel_reconcile_attempts_total", "Attempts to settle a record, by result: completed, no_effect, already_settled, owner_may_act, unknown, resolver_failed, busy or error";
    resolver_seconds: Histogram = Histogram::new(exponential_buckets(0.001, 2.0, 16)),
        "semel_reconcile_resolver_seconds", "Time that the resolver took for a question";
    open_records: Gauge = Gauge::default(),
        "semel_reconcile_open_records", "Records with an unknown outcome, and abandoned ones, found by the last complete scan";
    last_scan: Gauge = Gauge::default(),
        "semel_reconcile_last_scan_timestamp_seconds", "Unix time at which the last complete scan ended";
}

pub(super) fn result_name(report: &Report) -> &'static str {
    report.result.as_ref().map_or(ERROR, |settled| settled.as_str())
}

fn result_names() -> impl Iterator<Item = &'static str> {
    Settled::ALL.into_iter().map(Settled::as_str).chain([ERROR])
}

impl ReconcileMetrics {
    /// With every series present, so that `rate()` sees its first increase.
    pub(super) fn zeroed() -> Arc<Self> {
        let metrics = Self::default();
        for result in result_names() {
            metrics.counter(result);
        }
        Arc::new(metrics)
    }

    fn counter(&self, result: &'static str) -> Counter {
        self.attempts.get_or_create(&[("result", result)]).clone()
    }

    pub(super) fn observe(&self, report: &Report) {
        self.counter(result_name(report)).inc();
        if let Some(duration) = report.asked_for {
            self.resolver_seconds.observe(duration.as_secs_f64());
        }
    }

    pub(super) fn listed(&self, open: u64) {
        self.open_records.set(gauge_value(open));
        self.last_scan.set(gauge_value(SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_secs()));
    }

    pub(super) fn errors(&self) -> u64 {
        self.counter(ERROR).get()
    }

    /// Such as "3 completed, 1 unknown".
    pub(super) fn totals(&self) -> String {
        let counts = result_names().map(|result| (self.counter(result).get(), result)).filter(|(count, _)| *count > 0);
        let parts: Vec<String> = counts.map(|(count, result)| format!("{count} {result}")).collect();
        if parts.is_empty() { "nothing to settle".to_owned() } else { parts.join(", ") }
    }
}

/// Serves `/metrics` and `/healthz` until it is dropped.
pub(super) struct Server {
    pub(super) address: SocketAddr,
    stop: watch::Sender<bool>,
}

impl Server {
    pub(super) async fn start(address: &str, measured: Arc<ReconcileMetrics>) -> Result<Self, Failure> {
        let resolved = tokio::net::lookup_host(address).await.ok().and_then(|all| all.min_by_key(SocketAddr::is_ipv6));
        let address = resolved
            .ok_or_else(|| Failure::Usage("--metrics-listen: expected HOST:PORT, such as 127.0.0.1:9171".into()))?;
        let context = || format!("could not listen on {address}");
        let listener = TcpNet::default().listen(address).await.with_context(context)?;
        let address = listener.open().and_then(|()| listener.local_addr()).with_context(context)?;
        let answer = move |request: Request<Incoming>, _| {
            std::future::ready(match request.uri().path() {
                "/metrics" => ([(CONTENT_TYPE, metrics::CONTENT_TYPE)], measured.encode()).into_response(),
                "/healthz" => "ok\n".into_response(),
                _ => (StatusCode::NOT_FOUND, "this port serves /metrics and /healthz\n").into_response(),
            })
        };
        let bounds = Bounds {
            connections_max: limits::PROXY_METRICS_CONNECTIONS_MAX,
            per_address_max: limits::PROXY_METRICS_CONNECTIONS_MAX,
            heads: Default::default(),
            idle: Duration::from_secs(limits::IDLE_TIMEOUT_S_DEFAULT),
            strangers: Strangers::Welcome,
            kept_bytes_max: limits::CONNECTIONS_KEPT_BYTES_MAX,
            answers_half_closed: true,
            drain: Duration::ZERO,
        };
        let (stop, stopped) = watch::channel(false);
        tokio::spawn(serve(listener, bounds, None, answer, stopped));
        Ok(Self { address, stop })
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        self.stop.send_replace(true);
    }
}

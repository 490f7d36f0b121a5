//! What the proxy shows of itself at `--metrics-listen`. Labels are words of closed sets, as a node's are.

use std::{sync::atomic::Ordering, time::Duration};

use http::{Response, StatusCode};
use prometheus_client::{
    encoding::EncodeLabelSet,
    metrics::{
        counter::Counter,
        family::Family,
        gauge::Gauge,
        histogram::{Histogram, exponential_buckets},
    },
};
use semel_runtime::{
    metrics::{OfCause, OfResult, export_failures, gauge_value},
    traces,
};

use crate::{
    engine::Door,
    protocol::{body::Body, problem::Problem, replay::IDEMPOTENT_REPLAYED},
};

/// How a request was answered.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
pub struct Answered {
    answer: &'static str,
}

/// What became of a request with a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
pub struct Became {
    record: &'static str,
}

/// What came of asking a resolver.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
pub struct Resolved {
    result: &'static str,
}

type Seconds = Family<Answered, Histogram>;

/// 0.5 ms to 131 s: from a replay to the longest that services take.
fn seconds() -> Histogram {
    Histogram::new(exponential_buckets(500e-6, 2.0, 19))
}

semel_runtime::declare_metrics! {
    "All metrics of a proxy" ProxyMetrics;

    requests: Family<Answered, Counter> = Family::default(),
        "semel_door_requests_total", "Requests by result: first, replayed, passed, upgraded, unauthorized, or an error code";
    request_seconds: Seconds = Family::new_with_constructor(seconds),
        "semel_door_request_seconds", "Time from request headers to response headers, by result";
    keyed: Counter = Counter::default(),
        "semel_door_claims_total", "Requests with a key that were served or failed, without rejections and answers of in_progress";
    failures: Family<OfCause, Counter> = Family::default(),
        "semel_door_claim_failures_total", "Requests with a key that were refused, timed out or got a server error";
    rejections: Family<OfCause, Counter> = Family::default(),
        "semel_door_claim_rejections_total", "Requests with a key refused for a cause that one client can repeat at will";
    recent: Family<OfResult, Gauge> = Family::default(),
        "semel_door_recent_claims", "The last 100 requests with a key within five minutes, as served or by a cause that persists; read by semel doctor";
    tls_expiry: Gauge = Gauge::default(),
        "semel_door_tls_expiry_timestamp_seconds", "Unix time at which the listener's certificate or CA bundle expires, or 0 without TLS";
    records: Family<Became, Counter> = Family::default(),
        "semel_door_records_total", "First attempts with a key, by the final state of their record: completed, released or indeterminate";
    unkept: Counter = Counter::default(),
        "semel_door_answers_not_stored_total", "Responses that were too large to be recorded with their body";
    late: Gauge = Gauge::default(),
        "semel_door_answers_late", "Responses that are queued until the store takes them";
    refused: Counter = Counter::default(),
        "semel_door_answers_refused_total", "Queued responses that the store refused to record, as after a restore";
    reports: Gauge = Gauge::default(),
        "semel_door_reports_queued", "Queued responses, releases and suspensions; at 10,000 new claims are refused";
    report_bytes: Gauge = Gauge::default(),
        "semel_door_reports_queued_bytes", "Size of the queued reports; at 64 MiB new claims are refused";
    at_work: Gauge = Gauge::default(),
        "semel_door_requests_at_work", "Requests with a key that are in progress";
    held_bytes: Gauge = Gauge::default(),
        "semel_door_held_bytes", "Memory reserved for buffered bodies";
    tunnels: Gauge = Gauge::default(),
        "semel_door_tunnels", "Connections that were upgraded to another protocol";
    guessable_keys: Counter = Counter::default(),
        "semel_door_guessable_keys_total", "New idempotency keys that look guessable, such as order-1234";
    resolutions: Family<Resolved, Counter> = Family::default(),
        "semel_door_resolutions_total", "Attempts to settle an unknown outcome with a route's resolver, by result";
}

/// Says of an answer that whoever authorizes gave it.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Unauthorized;

impl ProxyMetrics {
    /// Counts an answer, to a request with a key or without.
    pub(crate) fn answered(&self, response: &Response<Body>, has_key: bool, after: Duration) {
        let extensions = response.extensions();
        let answer = match extensions.get::<Problem>() {
            Some(problem) => problem.code().as_str(),
            None if extensions.get::<Unauthorized>().is_some() => "unauthorized",
            None if response.headers().contains_key(IDEMPOTENT_REPLAYED) => "replayed",
            None if response.status() == StatusCode::SWITCHING_PROTOCOLS => "upgraded",
            None if has_key => "first",
            None => "passed",
        };
        traces::answered(answer);
        self.requests.get_or_create(&Answered { answer }).inc();
        self.request_seconds.get_or_create(&Answered { answer }).observe(after.as_secs_f64());
    }

    pub(crate) fn resolved(&self, result: &'static str) {
        self.resolutions.get_or_create(&Resolved { result }).inc();
    }

    /// Takes over what the engine has counted, and how many tunnels are open.
    pub(crate) fn take(&self, engine: &Door, tunnels: usize) {
        let doings = engine.doings();
        export_failures(
            &engine.results().keyed.report(),
            &self.keyed,
            [&self.failures, &self.rejections],
            &self.recent,
        );
        self.guessable_keys.inner().store(engine.counts().guessable_keys.load(Ordering::Relaxed), Ordering::Relaxed);
        let records =
            [("completed", doings.completed), ("released", doings.released), ("indeterminate", doings.indeterminate)];
        for (record, count) in records {
            self.records.get_or_create(&Became { record }).inner().store(count, Ordering::Relaxed);
        }
        self.unkept.inner().store(doings.unkept, Ordering::Relaxed);
        self.late.set(gauge_value(doings.late));
        let backlog = engine.store().backlog();
        self.refused.inner().store(backlog.outcomes_refused, Ordering::Relaxed);
        self.reports.set(gauge_value(backlog.reports as u64));
        self.report_bytes.set(gauge_value(backlog.bytes as u64));
        self.at_work.set(gauge_value(doings.at_work));
        self.held_bytes.set(gauge_value(doings.held_bytes));
        self.tunnels.set(gauge_value(tunnels as u64));
    }
}

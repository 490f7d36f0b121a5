//! Checks of what callers experience: whether the nodes and the proxies serve their latest requests.

use std::{collections::BTreeMap, thread, time::Duration};

use bytes::Bytes;
use http::{HeaderMap, Method};
use semel_core::id::Time;
use semel_runtime::failures::Cause;

use super::{
    finding::{
        Finding,
        Status::{Critical, Warning},
        or_ok, span,
    },
    gauges::{missing_metric, on_every_node},
    samples::Samples,
    survey::{ADDRESSES_MAX, Survey, call_timeout},
};
use crate::cli::shared::{
    args::url,
    call::{Node, Written, run},
    failure::Failure,
};

/// Fewer failures than this may be an accident.
const FAILURES_MIN: f64 = 3.0;
/// How much of a proxy's `/readyz` is quoted.
const QUOTED_CHARS_MAX: usize = 300;
const SERVED: &str = "served";

/// The latest requests, by result.
#[derive(Default)]
struct Recent {
    served: f64,
    failed: BTreeMap<Cause, f64>,
}

impl Recent {
    fn add(&mut self, metrics: &Samples, metric: &str, is_ignored: impl Fn(Cause) -> bool) {
        for sample in metrics.all(metric).filter(|sample| sample.value > 0.0) {
            match Cause::ALL.iter().find(|cause| cause.as_str() == sample.label("result")) {
                Some(cause) if !is_ignored(*cause) => *self.failed.entry(*cause).or_default() += sample.value,
                None if sample.label("result") == SERVED => self.served += sample.value,
                _ => {}
            }
        }
    }

    /// The sum, and the most frequent cause.
    fn sum(&self, of_rejections: bool) -> Option<(f64, Cause)> {
        let counts = self.failed.iter().filter(|(cause, _)| cause.is_rejection() == of_rejections);
        let (cause, _) = counts.clone().max_by(|a, b| a.1.total_cmp(b.1))?;
        Some((counts.map(|(_, count)| count).sum(), *cause)).filter(|(sum, _)| *sum >= FAILURES_MIN)
    }

    fn problem(&self, requests: &str) -> Option<Finding> {
        if let Some((failed, cause)) = self.sum(false).filter(|(failed, _)| *failed > self.served) {
            let total = failed + self.served;
            let summary = format!("{failed} of the last {total} {requests} failed, mostly with {}", cause.as_str());
            return Some(Finding::new(Critical, summary, advice(cause)));
        }
        // Such a client never recovers, however many others are served.
        if let Some(refused) = self.failed.get(&Cause::ClusterChanged).filter(|count| **count >= FAILURES_MIN) {
            let summary = format!("{refused} recent {requests} were meant for another cluster (cluster_changed)");
            return Some(Finding::new(Warning, summary, advice(Cause::ClusterChanged)));
        }
        let (rejected, cause) = self.sum(true).filter(|_| self.served == 0.0)?;
        let summary = format!("{rejected} {requests} were rejected, mostly with {}, and none served", cause.as_str());
        Some(Finding::new(Warning, summary, advice(cause)))
    }
}

fn advice(cause: Cause) -> &'static str {
    match cause {
        Cause::TokenRevoked | Cause::TokenExpired | Cause::Unauthenticated => {
            "Give the caller a new token from `semel token create`. The nodes' logs name the refused one."
        }
        Cause::UnknownCredential => "Check the caller's token. If you expect no caller, restrict access to the port.",
        Cause::Forbidden => "Give the caller a token with the `claim` permission for its tenant and operations.",
        Cause::TenantClosed => "The caller's tenant is closed for good. Stop the caller, or give it another tenant.",
        Cause::Quarantine => "Keys are held after a restore or rollback. Follow docs/operations/restore.md.",
        Cause::QuotaExceeded => "Raise records_max or bytes_max with `semel policy set`.",
        Cause::IndeterminateMax => "Settle held requests, or raise `indeterminate_max` with `semel policy set`.",
        Cause::KeyHeld => "Run `semel list --needs-person`, and settle those requests with `semel resolve`.",
        Cause::RateLimited | Cause::Overloaded => "Look for a retry loop, or raise the limit that the log names.",
        Cause::HandlerFailed => "Check the application and its providers, then `semel list --needs-person`.",
        Cause::UpstreamUnreachable => "Check the upstream and auth_url. The proxy's log has the error.",
        Cause::StoreUnreachable => "Check the nodes, the network, and the proxy's --endpoint and --ca.",
        Cause::ClusterChanged => {
            "The caller expects another cluster, so check its endpoint. After an intended restore, restart the \
             application or proxy; with SEMEL_FOLLOW_RESTORES=true it follows the next one by itself."
        }
        Cause::Tls => "Check the callers' CA bundle and client certificates. The nodes' logs have the error.",
        Cause::TimedOut => "Callers give up before the answer. Check the upstream's latency and the nodes' disks.",
        Cause::SettingRefused | Cause::InvalidRequest => "Correct the request, route or policy that the log names.",
        Cause::DiskFull | Cause::MissingKey | Cause::NoQuorum | Cause::ClusterInactive | Cause::Unavailable => {
            "See the checks of the cluster, and search the log for `are failing`."
        }
    }
}

/// Clients leave a node that fails, so no later success there shows that such a cause has ended.
fn ends_with_readiness(cause: Cause) -> bool {
    use Cause::{ClusterInactive, DiskFull, MissingKey, NoQuorum, TimedOut, Unavailable};
    matches!(cause, DiskFull | MissingKey | NoQuorum | ClusterInactive | Unavailable | TimedOut)
}

pub(super) fn of_cluster(survey: &Survey) -> Vec<Finding> {
    let mut recent = Recent::default();
    for node in &survey.nodes {
        if let Ok(metrics) = &node.metrics {
            recent.add(metrics, "semel_recent_claims", |cause| survey.has_quorum() && ends_with_readiness(cause));
        }
    }
    match recent.problem("claims") {
        Some(problem) => vec![problem],
        None if !survey.has_quorum() => vec![Finding::blocked("no node accepts claims")],
        None => on_every_node(survey, "callers are not being refused", |_, metrics, _| {
            metrics.get("semel_claims_total").map(drop)
        }),
    }
}

/// The metrics port of a proxy. It takes no credential, so it is sent none.
pub(super) struct Proxy {
    address: String,
}

impl Proxy {
    pub(super) fn all(addresses: &[String]) -> Result<Vec<Self>, Failure> {
        if addresses.len() > ADDRESSES_MAX {
            return Err(Failure::Usage(format!("--proxy takes at most {ADDRESSES_MAX} addresses")));
        }
        let proxies: Vec<_> = addresses.iter().map(|address| Self { address: address.clone() }).collect();
        proxies.iter().try_for_each(|proxy| proxy.client(Duration::ZERO).map(drop))?;
        Ok(proxies)
    }

    fn client(&self, timeout: Duration) -> Result<Node, Failure> {
        Node::plain(&url(&self.address, false), None, None, timeout)
    }

    /// The body, whatever the status.
    fn get(&self, path: &str, timeout: Duration) -> Result<String, Failure> {
        let (client, written) = (self.client(timeout)?, Written::Http1 { title_case: false });
        let response = run(client.exchange(Method::GET, path, HeaderMap::new(), Bytes::new(), written))?;
        Ok(String::from_utf8_lossy(response.body()).into_owned())
    }

    fn check(&self, timeout: Duration, now: Time, warning_s: f64) -> Result<Vec<Finding>, Failure> {
        let name = format!("proxy {}", self.address);
        // Anything else on this port might be an application, so it gets no second request.
        let metrics = Samples(self.get("/metrics", timeout)?);
        if metrics.get("semel_door_tunnels").is_err() {
            return Err(Failure::Unreachable("this is not a proxy's metrics port".to_owned()));
        }
        let Ok(expiry) = metrics.get("semel_door_tls_expiry_timestamp_seconds") else {
            return Ok(vec![missing_metric(&name, "semel_door_recent_claims")]);
        };
        let mut found = Vec::new();
        let ready: String = self.get("/readyz", timeout)?.trim().chars().take(QUOTED_CHARS_MAX).collect();
        let mut recent = Recent::default();
        recent.add(&metrics, "semel_door_recent_claims", |_| false);
        // The metrics say more than the second text.
        if ready == "ok" || ready.starts_with("most requests") {
            found.extend(recent.problem(&format!("requests with a key at {name}")));
        } else {
            let cause = Cause::ALL.iter().find(|cause| ready.contains(&format!("({})", cause.as_str())));
            let advice = advice(cause.copied().unwrap_or(Cause::ClusterChanged));
            found.push(Finding::new(Critical, format!("{name}: {ready}"), advice));
        }
        if let Some(late) = metrics.get("semel_door_answers_late").ok().filter(|late| *late > 0.0) {
            let advice = "Don't restart it: they are only in its memory. Restore its access to the cluster.";
            found.push(Finding::new(Critical, format!("{name} holds {late} responses that are not recorded"), advice));
        }
        let (left, renew) = (expiry - now.0 as f64 / 1000.0, "Replace the files. The proxy reloads them.");
        if expiry > 0.0 && left <= 0.0 {
            found.push(Finding::new(Critical, format!("a certificate of {name} expired {} ago", span(left)), renew));
        } else if expiry > 0.0 && left < warning_s {
            found.push(Finding::new(Warning, format!("a certificate of {name} expires in {}", span(left)), renew));
        }
        Ok(or_ok(found, &format!("{name} reaches the cluster, and its callers are not being refused")))
    }
}

pub(super) fn of_proxies(proxies: &[Proxy], survey: &Survey, now: Time, warning_s: f64) -> Vec<Finding> {
    let timeout = call_timeout(&survey.connection);
    let check = |proxy: &Proxy| {
        proxy.check(timeout, now, warning_s).unwrap_or_else(|failure| {
            let advice = "Check that the proxy runs, and pass its --metrics-listen address.";
            vec![Finding::new(Critical, format!("proxy {}: {}", proxy.address, failure.summary()), advice)]
        })
    };
    thread::scope(|scope| {
        let checks: Vec<_> = proxies.iter().map(|proxy| scope.spawn(|| check(proxy))).collect();
        checks.into_iter().flat_map(|check| check.join().expect("a check does not panic")).collect()
    })
}

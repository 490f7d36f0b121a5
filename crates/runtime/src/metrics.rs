//! Prometheus metrics. The table in this module declares the name and help text of everything that `/metrics` exports.
//!
//! To bound cardinality, label values come from fixed sets, such as methods, answers and error codes. An idempotency
//! key is never a label: it is the caller's data, and there is no limit on how many exist. Tenants and operations are
//! labels only if the configuration enables that, and their number is capped.

use std::{fmt, sync::atomic::Ordering, time::Duration};

use prometheus_client::{
    encoding::{EncodeLabelSet, prometheus_text},
    metrics::{
        counter::Counter,
        family::Family,
        gauge::Gauge,
        histogram::{Histogram, exponential_buckets},
    },
};
use semel_core::refusal::Code;

use crate::failures::{Cause, Report};

/// The content type of [`Metrics::encode`].
pub const CONTENT_TYPE: &str = prometheus_text::CONTENT_TYPE;

/// Labels: a request's method and result.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
pub struct Ended {
    method: &'static str,
    /// An answer (`new`, `completed`, …), `ok`, or the code of a refusal.
    answer: &'static str,
}

/// Label: a request's method.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
pub struct Called {
    method: &'static str,
}

/// Label: why a connection or a piece of work was rejected.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
pub struct Why {
    reason: &'static str,
}

/// Why a request with a key failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
pub struct OfCause {
    cause: &'static str,
}

/// `served`, or why a request with a key failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
pub struct OfResult {
    result: &'static str,
}

/// Copies a report into the metrics of a node or proxy. Every cause is exported from the start, because Prometheus
/// can't see the increase that creates a series.
pub fn export_failures(
    report: &Report,
    requests: &Counter,
    [failures, rejections]: [&Family<OfCause, Counter>; 2],
    recent: &Family<OfResult, Gauge>,
) {
    // Two scrapes may overlap, and a counter that goes down would read as a restart.
    let raise = |counter: &Counter, to: u64| counter.inner().fetch_max(to, Ordering::Relaxed);
    raise(requests, report.requests);
    recent.get_or_create(&OfResult { result: "served" }).set(gauge_value(report.recently_served));
    for cause in Cause::ALL {
        let family = if cause.is_rejection() { rejections } else { failures };
        let [total, lately] = [&report.failed, &report.recently_failed].map(|all| all.get(cause).map_or(0, |n| *n));
        raise(&family.get_or_create(&OfCause { cause: cause.as_str() }), total);
        recent.get_or_create(&OfResult { result: cause.as_str() }).set(gauge_value(lately));
    }
}

/// An identity provider, by its name in the configuration.
#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
pub struct OfIssuer {
    /// The provider's name.
    pub issuer: String,
}

/// Whose JWT was rejected, and why.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, EncodeLabelSet)]
pub struct JwtRejection {
    /// The provider's name.
    pub issuer: String,
    /// The check that failed.
    pub reason: &'static str,
}

/// Labels: this process's version and storage engine.
#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
pub struct Build {
    version: &'static str,
    store: &'static str,
}

/// A certificate file of a port.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
pub struct OfTlsFile {
    /// `client`, `peer` or `admin`.
    pub port: &'static str,
    /// `cert` or `ca`.
    pub file: &'static str,
}

/// A member of the cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
pub struct OfMember {
    node: u64,
}

impl OfMember {
    /// The label for this node id.
    pub fn new(node: u64) -> Self {
        Self { node }
    }
}

/// A node's zone.
#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
pub struct OfZone {
    /// Its name.
    pub zone: String,
}

/// A tenant.
#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
pub struct OfTenant {
    tenant: String,
}

impl OfTenant {
    /// The label for this tenant.
    pub fn new(tenant: &str) -> Self {
        Self { tenant: tenant.to_owned() }
    }
}

/// A tenant's operation. Both labels are empty in the series that sums all operations without a series of their own.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, EncodeLabelSet)]
pub struct OfOperation {
    /// The tenant.
    pub tenant: String,
    /// The operation.
    pub operation: String,
}

type Decimal = Gauge<f64, std::sync::atomic::AtomicU64>;
type Seconds = Family<Called, Histogram>;

/// Latency buckets that double from 50 µs to 13 s: from a fast fsync to the slowest request that isn't a long poll.
fn seconds() -> Histogram {
    Histogram::new(exponential_buckets(50e-6, 2.0, 19))
}

/// Declares a struct of metrics from one table of fields, metric names and help texts.
#[macro_export]
macro_rules! declare_metrics {
    ($about:literal $Name:ident; $($field:ident: $Type:ty = $new:expr, $name:literal, $help:literal;)*) => {
        #[doc = concat!($about, ". Shared; every field can be changed from anywhere.")]
        pub struct $Name {
            registry: prometheus_client::registry::Registry,
            $(#[doc = concat!("`", $name, "`: ", $help, ".")] pub $field: $Type,)*
        }

        impl Default for $Name {
            fn default() -> Self {
                let mut registry = prometheus_client::registry::Registry::default();
                $(
                    let $field: $Type = $new;
                    // The encoder appends `_total` to the names of counters.
                    registry.register($name.trim_end_matches("_total"), $help, $field.clone());
                )*
                Self { registry, $($field,)* }
            }
        }

        impl $Name {
            /// Encodes all metrics in the Prometheus text format.
            pub fn encode(&self) -> String {
                let mut text = String::new();
                prometheus_client::encoding::prometheus_text::encode(&mut text, &self.registry)
                    .expect("writing to a string does not fail");
                text
            }
        }

        /// Every metric's name and help text, in the table's order.
        pub const NAMES: &[(&str, &str)] = &[$(($name, $help),)*];
    };
}

declare_metrics! {
    "All metrics of a node" Metrics;

    build: Family<Build, Gauge> = Family::default(),
        "semel_build_info", "Version and engine of this process; the value is always 1";

    // Requests.
    requests: Family<Ended, Counter> = Family::default(),
        "semel_requests_total", "Requests by method and by answer or error code; each item of a batch or session counts separately";
    request_seconds: Seconds = Family::new_with_constructor(seconds),
        "semel_request_seconds", "Request latency by method, including time spent waiting";
    claims: Counter = Counter::default(),
        "semel_claims_total", "Claims that were served or failed, without rejections and answers of in_progress";
    claim_failures: Family<OfCause, Counter> = Family::default(),
        "semel_claim_failures_total", "Claims that were refused or timed out, or whose handler failed";
    claim_rejections: Family<OfCause, Counter> = Family::default(),
        "semel_claim_rejections_total", "Claims and connections refused for a cause that a scanner or one stuck client can repeat at will";
    recent_claims: Family<OfResult, Gauge> = Family::default(),
        "semel_recent_claims", "The last 100 claims within five minutes, as served or by a cause that persists; read by semel doctor";
    connections: Gauge = Gauge::default(),
        "semel_connections", "Open client connections";
    refused_connections: Family<Why, Counter> = Family::default(),
        "semel_refused_connections_total", "Connections closed because of a limit before sending a request";
    sessions: Gauge = Gauge::default(),
        "semel_sessions", "Open sessions";
    watchers: Gauge = Gauge::default(),
        "semel_watchers", "Open watches of indeterminate records";
    slowed_requests: Counter = Counter::default(),
        "semel_slowed_requests_total", "Requests delayed by the tenant throttle to protect other tenants";
    waiters: Gauge = Gauge::default(),
        "semel_waiters", "Claims waiting for a record to change";
    waiting_workers: Gauge = Gauge::default(),
        "semel_waiting_workers", "Workers waiting for a due call";
    guessable_keys: Counter = Counter::default(),
        "semel_guessable_keys_total", "Claims whose idempotency key looks guessable, whether accepted or rejected";
    authentication_failures: Counter = Counter::default(),
        "semel_authentication_failures_total", "Requests without a valid credential";
    jwt_rejections: Family<JwtRejection, Counter> = Family::default(),
        "semel_jwt_rejections_total", "Rejected JWTs; the issuer is empty if the token names none that is configured";
    jwks_keys: Family<OfIssuer, Gauge> = Family::default(),
        "semel_jwks_keys", "Usable signing keys of an identity provider; at 0, none of its tokens is accepted";
    jwks_age_seconds: Family<OfIssuer, Gauge> = Family::default(),
        "semel_jwks_age_seconds", "Time since the keys of an identity provider were last fetched, or since start-up";
    jwks_fetch_failures: Family<OfIssuer, Counter> = Family::default(),
        "semel_jwks_fetch_failures_total", "Failed fetches of the keys of an identity provider";
    token_file_failures: Counter = Counter::default(),
        "semel_token_file_reload_failures_total", "Failed reloads of the token file or JWKS file; the previous contents stay in use";
    token_expiry: Gauge = Gauge::default(),
        "semel_token_expiry_timestamp_seconds", "Unix time at which the next active token of semel token create expires, or 0 if none will";
    tls_reload_failures: Counter = Counter::default(),
        "semel_tls_reload_failures_total", "Failed reloads of TLS certificates; the previous certificates stay in use";
    tls_ports: Gauge = Gauge::default(),
        "semel_tls_ports", "Ports of this node that use TLS";
    tls_expiry: Family<OfTlsFile, Gauge> = Family::default(),
        "semel_tls_expiry_timestamp_seconds", "Unix time at which a port's certificate or CA bundle expires";
    unreadable_fields: Counter = Counter::default(),
        "semel_unreadable_fields_total", "Stored fields that could not be decrypted because they are damaged or their key is missing";

    // Proposals.
    queued_commands: Gauge = Gauge::default(),
        "semel_queued_commands", "Commands in the proposal queue";
    queued_bytes: Gauge = Gauge::default(),
        "semel_queued_bytes", "Size of the commands in the proposal queue";
    proposals: Counter = Counter::default(),
        "semel_proposals_total", "Entries proposed to the log";
    proposed_commands: Counter = Counter::default(),
        "semel_proposed_commands_total", "Commands in proposed log entries";
    proposal_seconds: Histogram = seconds(),
        "semel_proposal_seconds", "Time from proposing a log entry to applying it";

    // Consensus.
    term: Gauge = Gauge::default(),
        "semel_term", "Current Raft term";
    is_leader: Gauge = Gauge::default(),
        "semel_is_leader", "1 if this node is the leader, otherwise 0";
    last_log: Gauge = Gauge::default(),
        "semel_last_log_index", "Index of the last entry in the log";
    committed: Gauge = Gauge::default(),
        "semel_committed_index", "Index of the last committed entry that this node knows of";
    applied: Gauge = Gauge::default(),
        "semel_applied_index", "Index of the last applied entry";
    purged: Gauge = Gauge::default(),
        "semel_purged_index", "Index of the last entry that was purged from the log";
    position: Gauge = Gauge::default(),
        "semel_position", "Position of the replicated state";
    clock_offset_seconds: Gauge<f64, std::sync::atomic::AtomicU64> = Gauge::default(),
        "semel_clock_offset_seconds", "This node's wall clock minus cluster time";
    clock_steps: Counter = Counter::default(),
        "semel_clock_steps_total", "Wall clock steps that this node, as leader, kept out of cluster time";
    time_unconfirmed: Gauge = Gauge::default(),
        "semel_time_unconfirmed", "1 on a leader that refuses all calls because the clocks show a long stop";
    time_rate: Decimal = Gauge::default(),
        "semel_cluster_time_rate", "Speed of cluster time relative to the leader's monotonic clock: 1 normally, 0.5 to 1.05 while adjusting; 0 on followers";

    // Cluster members.
    leader_changes: Counter = Counter::default(),
        "semel_leader_changes_total", "Leader changes seen by this node";
    forwarded_commands: Counter = Counter::default(),
        "semel_forwarded_commands_total", "Commands forwarded to the leader";
    forwarded_messages: Counter = Counter::default(),
        "semel_forwarded_messages_total", "Batches of commands forwarded to the leader";
    member_reachable: Family<OfMember, Gauge> = Family::default(),
        "semel_member_reachable", "1 if the other member answers at its address and has reported its status within the maximum election timeout, otherwise 0";
    member_is_learner: Family<OfMember, Gauge> = Family::default(),
        "semel_member_is_learner", "1 if the other member has no vote, otherwise 0";
    members_with_other_secrets: Gauge = Gauge::default(),
        "semel_members_with_other_secrets", "Reachable members whose static tokens or encryption keys differ from this node's";
    diverged_members: Gauge = Gauge::default(),
        "semel_diverged_members", "Members whose committed log contradicts this node's, because a disk was rolled back";
    in_quarantine: Gauge = Gauge::default(),
        "semel_in_doubt", "1 during the quarantine after a restore or a disk rollback, otherwise 0";
    quarantine_gap_seconds: Decimal = Decimal::default(),
        "semel_quarantine_gap_seconds", "Length of the period whose writes may be lost; -1 if unknown, 0 outside a quarantine";
    quarantine_age_seconds: Gauge = Gauge::default(),
        "semel_quarantine_age_seconds", "Time since the end of the period whose writes may be lost; 0 outside a quarantine";
    quarantine_held_claims: Counter = Counter::default(),
        "semel_quarantine_held_claims_total", "Claims answered indeterminate because of a restore or a disk rollback";
    member_lag: Family<OfMember, Gauge> = Family::default(),
        "semel_member_lag_entries", "Log entries by which a member trails the leader; reported by the leader only";
    member_round_trip_seconds: Family<OfMember, Decimal> = Family::default(),
        "semel_member_round_trip_seconds", "Round-trip time to a member that responds: the shortest of the last five status polls";
    zone: Family<OfZone, Gauge> = Family::default(),
        "semel_zone_info", "This node's placement.zone, if it is set; the value is always 1";
    leader_misplaced: Gauge = Gauge::default(),
        "semel_leader_misplaced", "1 if this node leads although a reachable voter is in a more preferred zone";
    member_clock_offset_seconds: Family<OfMember, Decimal> = Family::default(),
        "semel_member_clock_offset_seconds", "A member's wall clock minus cluster time";

    // Records, over all tenants.
    records: Gauge = Gauge::default(),
        "semel_records", "Records in all states, excluding the history of freed keys";
    record_bytes: Gauge = Gauge::default(),
        "semel_record_bytes", "Size of records and their history, as counted for quotas";
    in_progress: Gauge = Gauge::default(),
        "semel_in_progress", "Records in progress";
    indeterminate: Gauge = Gauge::default(),
        "semel_indeterminate", "Indeterminate records: it is unknown whether their effect happened";
    oldest_indeterminate_seconds: Gauge = Gauge::default(),
        "semel_oldest_indeterminate_age_seconds", "Age of the oldest indeterminate record, or 0 if there is none";
    held_requests: Gauge = Gauge::default(),
        "semel_held_requests", "Requests that need a person or a resolver. A request and its steps count once";
    held_requests_recounting: Gauge = Gauge::default(),
        "semel_held_requests_recounting", "1 while the node counts those anew, as after a start, a restore or a change of policy";
    oldest_held_seconds: Gauge = Gauge::default(),
        "semel_oldest_held_request_age_seconds", "Age of the oldest request that needs a person or a resolver, or 0 if there is none";
    oldest_due_seconds: Gauge = Gauge::default(),
        "semel_oldest_due_age_seconds", "Longest time that a due call of a durable function has waited for a worker, or 0 if none is due";
    oldest_progress_seconds: Gauge = Gauge::default(),
        "semel_oldest_call_progress_age_seconds", "Longest time that a running call of a durable function has gone without starting or ending a step, or 0 if none runs";
    waiting_calls: Gauge = Gauge::default(),
        "semel_waiting_calls", "Calls of durable functions that wait for an outcome. They don't count as indeterminate";

    // Records, by tenant.
    tenant_records: Family<OfTenant, Gauge> = Family::default(),
        "semel_tenant_records", "A tenant's records in all states, excluding the history of freed keys; requires metrics.tenant_labels";
    tenant_record_bytes: Family<OfTenant, Gauge> = Family::default(),
        "semel_tenant_record_bytes", "Size of a tenant's records and their history, as counted for quotas; requires metrics.tenant_labels";
    tenant_in_progress: Family<OfTenant, Gauge> = Family::default(),
        "semel_tenant_in_progress", "A tenant's records in progress; requires metrics.tenant_labels";
    tenant_indeterminate: Family<OfTenant, Gauge> = Family::default(),
        "semel_tenant_indeterminate", "A tenant's indeterminate records; requires metrics.tenant_labels";
    operation_held_requests: Family<OfOperation, Gauge> = Family::default(),
        "semel_operation_held_requests", "Requests that need a person, for the 100 functions or operations with the most, and with empty labels for all others; requires metrics.tenant_labels";

    // Storage.
    disk_free_bytes: Gauge = Gauge::default(),
        "semel_disk_free_bytes", "Free space on the data directory's disk";
    disk_reserve_bytes: Gauge = Gauge::default(),
        "semel_disk_reserve_bytes", "Reserved disk space; writes are rejected while less than this is free";
    disk_is_full: Gauge = Gauge::default(),
        "semel_disk_is_full", "1 while writes are rejected for lack of disk space, otherwise 0";
    wal_fsyncs: Counter = Counter::default(),
        "semel_wal_fsyncs_total", "Fsync calls on the write-ahead log";
    wal_fsync_seconds: Histogram = seconds(),
        "semel_wal_fsync_seconds", "Fsync latency of the write-ahead log";
    wal_bytes: Counter = Counter::default(),
        "semel_wal_written_bytes_total", "Bytes written to the write-ahead log";
    wal_stall_seconds: Decimal = Decimal::default(),
        "semel_wal_stall_seconds", "Age of the oldest log write that is still waiting for the disk";
    wal_segments: Gauge = Gauge::default(),
        "semel_wal_segments", "Segment files in the write-ahead log";
    scrubbed_bytes: Counter = Counter::default(),
        "semel_scrubbed_bytes_total", "Bytes of the log and snapshots checked for corruption";
    scrub_passes: Counter = Counter::default(),
        "semel_scrub_passes_total", "Full corruption checks of the log and snapshots since the node started";
    overlay_bytes: Gauge = Gauge::default(),
        "semel_overlay_bytes", "Size of applied changes not yet flushed to the store";
    store_flushes: Counter = Counter::default(),
        "semel_store_flushes_total", "Batches flushed to the store";
    store_flush_seconds: Histogram = seconds(),
        "semel_store_flush_seconds", "Time to flush a batch to the store";
    store_flush_rows: Counter = Counter::default(),
        "semel_store_flushed_rows_total", "Rows flushed to the store";
    store_bytes: Gauge = Gauge::default(),
        "semel_store_bytes", "Size of the store on disk";
    snapshots: Counter = Counter::default(),
        "semel_snapshots_total", "Snapshots that were written, read back and verified";
    snapshot_failures: Counter = Counter::default(),
        "semel_snapshot_failures_total", "Failed snapshots";
    snapshot_seconds: Gauge<f64, std::sync::atomic::AtomicU64> = Gauge::default(),
        "semel_snapshot_seconds", "Duration of the last snapshot";
    snapshot_bytes: Gauge = Gauge::default(),
        "semel_snapshot_bytes", "Size of the last snapshot";
    snapshot_position: Gauge = Gauge::default(),
        "semel_snapshot_position", "Position of the last snapshot";

    // Continuous backup.
    backup_enabled: Gauge = Gauge::default(),
        "semel_backup_enabled", "1 if continuous backup is configured on this node";
    backup_age_seconds: Gauge = Gauge::default(),
        "semel_backup_age_seconds", "Time since the backup last held every acknowledged write, or since this node became leader if that is later; 0 on followers";
    backup_snapshot_age_seconds: Gauge = Gauge::default(),
        "semel_backup_snapshot_age_seconds", "Age of the backup's newest verified snapshot; 0 on followers and before the first";
    backup_check_age_seconds: Gauge = Gauge::default(),
        "semel_backup_check_age_seconds", "Time since this node last checked the backup for a rollback or a successor, or since it started";
    backup_diverged: Gauge = Gauge::default(),
        "semel_backup_diverged", "1 if the backup has writes that this cluster lost in a disk rollback";
    backup_damaged: Gauge = Gauge::default(),
        "semel_backup_damaged", "1 from when the leader finds the newest point unrestorable until it is repaired";
    backup_corrupt_objects: Counter = Counter::default(),
        "semel_backup_corrupt_objects_total", "Backup objects that failed their checksum when the leader read them back";
    backup_maintenance_failing: Gauge = Gauge::default(),
        "semel_backup_maintenance_failing", "1 if the last backup snapshot, scrub or deletion failed; 0 on followers";
    cluster_inactive: Gauge = Gauge::default(),
        "semel_cluster_inactive", "1 if this cluster refuses claims because it was superseded, or is a copy of a running cluster";
    backup_failures: Counter = Counter::default(),
        "semel_backup_failures_total", "Failed attempts to check the backup, upload the log, take a backup snapshot or apply retention";
    backup_uploaded_bytes: Counter = Counter::default(),
        "semel_backup_uploaded_bytes_total", "Bytes of log segments and snapshots uploaded to the backup";
}

impl fmt::Debug for Metrics {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Metrics({} names)", NAMES.len())
    }
}

impl Metrics {
    /// Creates the metrics of a node that uses this storage engine.
    pub fn new(store: &'static str) -> Self {
        let metrics = Self::default();
        metrics.build.get_or_create(&Build { version: env!("CARGO_PKG_VERSION"), store }).set(1);
        metrics
    }

    /// Counts a successful request. `answer` is its kind, such as `new`, or `ok` if the method has only one.
    pub fn answered(&self, method: impl Into<&'static str>, answer: &'static str, took: Duration) {
        self.ended(method, answer, took);
    }

    /// Counts a call that was refused.
    pub fn refused(&self, method: impl Into<&'static str>, code: Code, took: Duration) {
        if code == Code::Unauthenticated {
            self.authentication_failures.inc();
        }
        self.ended(method, code.as_str(), took);
    }

    fn ended(&self, method: impl Into<&'static str>, answer: &'static str, took: Duration) {
        let method = method.into();
        self.requests.get_or_create(&Ended { method, answer }).inc();
        self.request_seconds.get_or_create(&Called { method }).observe(took.as_secs_f64());
    }

    /// Counts a connection that was closed at a limit.
    pub fn refused_connection(&self, reason: &'static str) {
        self.refused_connections.get_or_create(&Why { reason }).inc();
    }
}

/// Converts a position, index or count to a gauge's `i64`, saturating.
pub fn gauge_value(value: u64) -> i64 {
    i64::try_from(value).unwrap_or(i64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_metric_is_exported_with_its_help_text() {
        let metrics = Metrics::new("fjall");
        metrics.answered("Claim", "new", Duration::from_millis(3));
        metrics.refused_connection("connections_max");
        metrics.tls_expiry.get_or_create(&OfTlsFile { port: "peer", file: "cert" }).set(1);
        let issuer = OfIssuer { issuer: "https://issuer.example".to_owned() };
        metrics.jwks_keys.get_or_create(&issuer).set(1);
        metrics.jwks_age_seconds.get_or_create(&issuer).set(1);
        metrics.jwks_fetch_failures.get_or_create(&issuer).inc();
        metrics.jwt_rejections.get_or_create(&JwtRejection { issuer: issuer.issuer, reason: "expired" }).inc();
        let other = OfMember::new(2);
        metrics.member_reachable.get_or_create(&other).set(1);
        metrics.member_is_learner.get_or_create(&other).set(0);
        metrics.member_round_trip_seconds.get_or_create(&other).set(0.1);
        metrics.zone.get_or_create(&OfZone { zone: "eu".to_owned() }).set(1);
        metrics.member_lag.get_or_create(&other).set(0);
        metrics.member_clock_offset_seconds.get_or_create(&other).set(0.0);
        let acme = OfTenant::new("acme");
        for family in [
            &metrics.tenant_records,
            &metrics.tenant_record_bytes,
            &metrics.tenant_in_progress,
            &metrics.tenant_indeterminate,
        ] {
            family.get_or_create(&acme).set(0);
        }
        let checkout = OfOperation { tenant: "acme".to_owned(), operation: "checkout".to_owned() };
        metrics.operation_held_requests.get_or_create(&checkout).set(0);
        let families = [&metrics.claim_failures, &metrics.claim_rejections];
        export_failures(&Report::default(), &metrics.claims, families, &metrics.recent_claims);
        let text = metrics.encode();
        for (name, help) in NAMES {
            assert!(text.contains(&format!("# HELP {name} {help}")), "{name}\n{text}");
            assert!(text.lines().any(|line| line.starts_with(name) && !line.contains('#')), "{name}\n{text}");
        }
        assert!(text.contains("semel_requests_total{method=\"Claim\",answer=\"new\"} 1"), "{text}");
        assert!(text.contains("semel_request_seconds_count{method=\"Claim\"} 1"), "{text}");
    }

    #[test]
    fn metric_names_follow_the_naming_convention() {
        let mut seen = std::collections::BTreeSet::new();
        for (name, help) in NAMES {
            assert!(seen.insert(name), "{name} twice");
            assert!(name.starts_with("semel_") && name.bytes().all(|b| b.is_ascii_lowercase() || b == b'_'), "{name}");
            assert!(!name.ends_with("_ms"), "{name}: times are in seconds");
            assert!(!help.ends_with('.') && help.starts_with(|c: char| c.is_uppercase() || c.is_numeric()), "{name}");
        }
    }

    #[test]
    fn refusals_are_counted_by_their_code() {
        let metrics = Metrics::default();
        metrics.refused("Claim", Code::Unauthenticated, Duration::ZERO);
        metrics.refused("Complete", Code::StaleFence, Duration::ZERO);
        assert_eq!(metrics.authentication_failures.get(), 1);
        assert!(metrics.encode().contains("semel_requests_total{method=\"Complete\",answer=\"stale_fence\"} 1"));
    }
}

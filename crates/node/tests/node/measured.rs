//! Fails if a declared metric is never set.

use std::time::Duration;

use semel_proto::v1;
use semel_runtime::metrics::NAMES;
use tokio::time::timeout;
use tokio_stream::StreamExt;

use super::node::Running;

/// What one node at rest on loopback, with nothing wrong, rightly shows as nothing.
const NOTHING: &[(&str, &str)] = &[
    ("semel_refused_connections_total", "no limit was met"),
    ("semel_slowed_requests_total", "nobody floods"),
    ("semel_waiters", "nobody waits for long"),
    ("semel_waiting_workers", "there is no worker"),
    ("semel_unreadable_fields_total", "every field opens"),
    ("semel_authentication_failures_total", "development mode asks for no credential"),
    ("semel_token_expiry_timestamp_seconds", "there is no token"),
    ("semel_token_file_reload_failures_total", "there is no token file"),
    ("semel_tls_reload_failures_total", "certificates that can't be used"),
    ("semel_queued_commands", "the proposer keeps up"),
    ("semel_queued_bytes", "the proposer keeps up"),
    ("semel_purged_index", "the log is short"),
    ("semel_clock_offset_seconds", "the one clock there is agrees with itself"),
    ("semel_clock_steps_total", "the clock is not stepped"),
    ("semel_forwarded_commands_total", "nobody else leads"),
    ("semel_forwarded_messages_total", "nobody else leads"),
    ("semel_member_reachable", "there is no other member"),
    ("semel_member_is_learner", "there is no other member"),
    ("semel_members_with_other_secrets", "there is no other member"),
    ("semel_member_round_trip_seconds", "there is no other member"),
    ("semel_leader_misplaced", "there is no other member"),
    ("semel_zone_info", "no zone is set"),
    ("semel_member_lag_entries", "there is no other member"),
    ("semel_member_clock_offset_seconds", "there is no other member"),
    ("semel_tenant_records", "no tenant is told by name"),
    ("semel_tenant_record_bytes", "no tenant is told by name"),
    ("semel_tenant_in_progress", "no tenant is told by name"),
    ("semel_tenant_indeterminate", "no tenant is told by name"),
    ("semel_operation_held_requests", "no tenant is told by name"),
    ("semel_oldest_call_progress_age_seconds", "tests/api/test_backlog.py lets a call hang"),
    ("semel_in_progress", "everything is completed or indeterminate"),
    ("semel_disk_is_full", "there is room"),
    ("semel_overlay_bytes", "a flush may just have been"),
    ("semel_scrubbed_bytes_total", "a scrub comes once in hours"),
    ("semel_scrub_passes_total", "a scrub comes once in hours"),
    ("semel_snapshots_total", "the log is short"),
    ("semel_snapshot_failures_total", "the log is short"),
    ("semel_snapshot_seconds", "the log is short"),
    ("semel_snapshot_bytes", "the log is short"),
    ("semel_snapshot_position", "the log is short"),
    ("semel_oldest_due_age_seconds", "tests/api/test_functions.py lets a call wait"),
    ("semel_waiting_calls", "tests/api/test_waiting_is_quiet.py lets a call wait"),
    ("semel_held_requests_recounting", "few records are counted at once"),
    ("semel_oldest_held_request_age_seconds", "it is younger than a second"),
    ("semel_oldest_indeterminate_age_seconds", "it is younger than a second"),
    ("semel_jwt_rejections_total", "there is no identity provider"),
    ("semel_jwks_keys", "there is no identity provider"),
    ("semel_jwks_age_seconds", "there is no identity provider"),
    ("semel_jwks_fetch_failures_total", "there is no identity provider"),
    ("semel_tls_ports", "TLS is off"),
    ("semel_tls_expiry_timestamp_seconds", "TLS is off"),
    ("semel_diverged_members", "no disk was rolled back or restored"),
    ("semel_quarantine_gap_seconds", "there is no quarantine"),
    ("semel_quarantine_age_seconds", "there is no quarantine"),
    ("semel_quarantine_held_claims_total", "there is no quarantine"),
    ("semel_in_doubt", "no disk was rolled back or restored"),
    ("semel_wal_stall_seconds", "the disk keeps up"),
    ("semel_backup_enabled", "continuous backup is off"),
    ("semel_backup_age_seconds", "continuous backup is off"),
    ("semel_backup_snapshot_age_seconds", "continuous backup is off"),
    ("semel_backup_check_age_seconds", "continuous backup is off"),
    ("semel_backup_diverged", "continuous backup is off"),
    ("semel_backup_damaged", "continuous backup is off"),
    ("semel_backup_corrupt_objects_total", "continuous backup is off"),
    ("semel_backup_maintenance_failing", "continuous backup is off"),
    ("semel_time_unconfirmed", "the cluster was not stopped"),
    ("semel_cluster_inactive", "continuous backup is off"),
    ("semel_backup_failures_total", "continuous backup is off"),
    ("semel_backup_uploaded_bytes_total", "continuous backup is off"),
];

/// The sum over all series of a name; of a histogram, its count.
fn shown(text: &str, name: &str) -> Option<f64> {
    let of = |line: &&str| {
        let rest = line.strip_prefix(name)?;
        let rest = rest.strip_prefix("_count").unwrap_or(rest);
        let value = match rest.chars().next() {
            Some('{') => rest.rsplit('}').next()?,
            Some(' ') => rest,
            _ => return None,
        };
        value.trim().parse::<f64>().ok()
    };
    let values: Vec<f64> = text.lines().filter_map(|line| of(&line)).collect();
    (!values.is_empty()).then(|| values.iter().sum())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_metric_is_set_by_somebody() {
    let running = Running::start().await;
    let claim = r#"{"record":{"operation":"op","key":"k"},"request":1,"staged":false}"#;
    let (_, new) = running.post("/v1/claim", claim).await;
    let fence = new.member("fence").and_then(semel_core::json::Json::as_str).unwrap().to_owned();
    let indeterminate = format!(r#"{{"record":{{"operation":"op","key":"k"}},"fence":"{fence}"}}"#);
    assert_eq!(running.post("/v1/suspend", &indeterminate).await.0, 200);
    // Another claim of the held key counts as a rejection.
    assert_eq!(running.post("/v1/claim", claim).await.0, 200);
    // A session and a watch stay open until the metrics are read.
    let item = v1::Item {
        command: Some(v1::item::Command::Get(v1::GetRequest {
            record: Some(v1::RecordId { operation: "op".into(), key: "k".into(), ..Default::default() }),
            with_outcome: None,
        })),
    };
    let frame = v1::SessionRequest { items: vec![v1::SessionItem { id: 1, item: Some(item), traceparent: None }] };
    let frames = tokio_stream::iter([frame]).chain(tokio_stream::pending());
    let mut records = running.records.clone();
    let mut session = records.session(frames).await.unwrap().into_inner();
    assert_eq!(session.message().await.unwrap().unwrap().items.len(), 1);
    let watched = v1::WatchRequest::default();
    let mut watch = records.watch_indeterminate(watched).await.unwrap().into_inner();
    watch.message().await.unwrap().unwrap();

    let mut silent = Vec::new();
    let told = async {
        loop {
            let (_, text) = running.node.admin("/metrics").await;
            let is_silent = |name: &&str| shown(&text, name).is_none_or(|value| value == 0.0);
            silent = NAMES.iter().map(|(name, _)| *name).filter(is_silent).collect::<Vec<_>>();
            silent.retain(|name| NOTHING.iter().all(|(expected, _)| expected != name));
            // A flush comes within a second.
            if silent.is_empty() {
                break;
            }
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    };
    let told = timeout(Duration::from_secs(20), told).await;
    assert!(told.is_ok(), "nobody sets {silent:?}");
    drop((session, watch));
    running.node.stop().await;
}

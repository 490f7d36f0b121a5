//! Checks that compare metrics with thresholds.

use semel_core::{id::Time, json::Json};

use super::{
    finding::{
        Finding,
        Status::{Critical, Unknown, Warning},
        or_ok, span,
    },
    samples::Samples,
    survey::Survey,
};
use crate::cli::shared::show;

const CLOCK_OFFSET_S_MAX: f64 = 1.0;
/// Cluster time may be this far ahead of the machine that runs the check, whose own clock is often less exact.
const CLUSTER_AHEAD_S_MAX: f64 = 300.0;
/// A disk is short of space with less than this many reserves free.
const DISK_RESERVES_MIN: f64 = 3.0;
const WRITE_STALL_S_MAX: f64 = 2.0;
/// Signing keys are fetched at least hourly.
const JWKS_AGE_S_MAX: f64 = 3900.0;
/// Nodes check their backup every second.
const BACKUP_CHECK_S: f64 = 2.0;
/// Workers take a due call at once.
const DUE_AGE_S_MAX: f64 = 300.0;
const NEEDS_LEADER: &str = "it needs the metrics of a working leader";

/// The error is the name of a metric that a node lacks.
type Checked = Result<(), &'static str>;

pub(super) fn missing_metric(node: &str, metric: &str) -> Finding {
    Finding::new(Unknown, format!("not checked: {node} does not report {metric}"), "Upgrade it to this release.")
}

pub(super) fn is_set(metrics: &Samples, name: &'static str) -> bool {
    metrics.get(name).is_ok_and(|value| value > 0.0)
}

/// Runs `check` on each node's name and metrics. Passes only if every member could be checked.
pub(super) fn on_every_node(
    survey: &Survey,
    passed: &str,
    check: impl Fn(&str, &Samples, &mut Vec<Finding>) -> Checked,
) -> Vec<Finding> {
    let (mut found, mut unchecked) = (Vec::new(), Vec::new());
    for node in &survey.nodes {
        match node.metrics.as_ref().map(|metrics| check(&node.name(), metrics, &mut found)) {
            Ok(Ok(())) => {}
            Ok(Err(metric)) => found.push(missing_metric(&node.name(), metric)),
            Err(_) => unchecked.push(node.name()),
        }
    }
    if !unchecked.is_empty() {
        found.push(Finding::blocked(&format!("no metrics from {}", unchecked.join(", "))));
    } else if survey.members.is_empty() {
        found.push(Finding::blocked("there may be other nodes, because the member list is not available"));
    }
    let mut distinct = Vec::new();
    for finding in found {
        if !distinct.contains(&finding) {
            distinct.push(finding);
        }
    }
    or_ok(distinct, passed)
}

pub(super) fn lag(survey: &Survey, max: f64) -> Vec<Finding> {
    let Some(leader) = survey.leader_metrics() else { return vec![Finding::blocked(NEEDS_LEADER)] };
    let behind = leader.all("semel_member_lag_entries").filter(|lag| lag.value > max).map(|lag| {
        let advice = "Wait if the number is falling. Otherwise check the node's disk, network and CPU.";
        Finding::new(Warning, format!("node {} is {} entries behind", lag.label("node"), lag.value), advice)
    });
    or_ok(behind.collect(), &format!("no member is more than {max} entries behind"))
}

pub(super) fn recovery(survey: &Survey) -> Vec<Finding> {
    on_every_node(survey, "no rolled-back disk or unfinished restore", |node, metrics, found| {
        if is_set(metrics, "semel_cluster_inactive") {
            let summary = "this cluster refuses claims: it was superseded, or is a copy of a running cluster";
            let advice = "Use the cluster that /readyz names, and stop these nodes. If this one should serve, run \
                          `semel cluster take-over`, then restart the clients that used the other.";
            found.push(Finding::new(Critical, summary, advice));
        }
        if is_set(metrics, "semel_backup_diverged") {
            let summary =
                "the disks were rolled back: the backup has writes that the cluster lost, and uploads have stopped";
            let advice = "Restore from the backup, or give the cluster a new `backup.url` \
                          (docs/operations/rolled-back-disk.md#all-disks-were-rolled-back).";
            found.push(Finding::new(Critical, summary, advice));
        }
        if metrics.get("semel_diverged_members")? > 0.0 {
            let advice = "Keep every data directory, and follow docs/operations/rolled-back-disk.md.";
            found.push(Finding::new(Critical, format!("{node} has detected a rolled-back disk"), advice));
        }
        if metrics.get("semel_in_doubt")? > 0.0 {
            found.push(quarantine(survey));
        }
        Ok(())
    })
}

fn quarantine(survey: &Survey) -> Finding {
    let what = "the cluster is in quarantine after a restore or rollback";
    let mut shown = survey.nodes.iter().filter_map(|node| node.status.as_ref().ok()?.member("quarantine"));
    let Some(details) = shown.find(|details| **details != Json::Null) else {
        let advice = "Reconcile the writes that may be missing (docs/operations/restore.md), then run `semel cluster end-quarantine`.";
        return Finding::new(Warning, what, advice);
    };
    let metrics = survey.nodes.iter().filter_map(|node| node.metrics.as_ref().ok());
    let held: f64 = metrics.filter_map(|metrics| metrics.get("semel_quarantine_held_claims_total").ok()).sum();
    let what = format!("{what}. {} Claims held since the nodes started: {held}", show::member(details, "summary"));
    let advice = format!("{} {}", show::member(details, "advice"), show::member(details, "receipts"));
    Finding::new(Warning, what, advice.trim_end().to_owned())
}

/// What the leader says while it waits for a confirmation of the time.
pub(super) fn unconfirmed_time(survey: &Survey) -> Option<String> {
    let waits = |metrics| is_set(metrics, "semel_time_unconfirmed");
    let leader = survey.nodes.iter().find(|node| node.metrics.as_ref().is_ok_and(waits))?;
    let problem = Some(leader.field("problem")).filter(|problem| !problem.is_empty());
    problem.or_else(|| leader.ready.clone().err())
}

pub(super) fn clocks(survey: &Survey) -> Vec<Finding> {
    if let Some(why) = unconfirmed_time(survey) {
        let advice = "Check the date against another machine first: a confirmed time can't be taken back \
                      (docs/operations/runbook.md#semeltimeunconfirmed).";
        return vec![Finding::new(Critical, why, advice)];
    }
    if !survey.has_quorum() {
        return vec![Finding::blocked("cluster time needs a ready node")];
    }
    let findings =
        on_every_node(survey, &format!("within {CLOCK_OFFSET_S_MAX}s of cluster time"), |node, metrics, found| {
            let offset = metrics.get("semel_clock_offset_seconds")?;
            if offset.abs() > CLOCK_OFFSET_S_MAX {
                let direction = if offset > 0.0 { "ahead of" } else { "behind" };
                let advice =
                    "Fix NTP before you restart any node: a restart can follow the clock, and expire records early.";
                found.push(Finding::new(
                    Warning,
                    format!("{node} is {} {direction} cluster time", span(offset)),
                    advice,
                ));
            }
            Ok(())
        });
    let Some(ahead) = cluster_ahead(survey) else { return findings };
    findings.into_iter().filter(|finding| finding.advice.is_some()).chain([ahead]).collect()
}

/// Nodes that started with equally wrong clocks agree with each other, so only another machine can tell.
fn cluster_ahead(survey: &Survey) -> Option<Finding> {
    let ahead_s = survey.nodes.iter().filter(|node| node.ready.is_ok()).find_map(|node| {
        Some(node.clock_ahead_s? as f64 - node.metrics.as_ref().ok()?.get("semel_clock_offset_seconds").ok()?)
    })?;
    let advice = "If this machine is right, records have expired early and their keys can run again. Stop your \
                  applications, fix NTP on the nodes, and restore a backup from before they started.";
    let summary = format!("cluster time is {} ahead of this machine's clock", span(ahead_s));
    (ahead_s > CLUSTER_AHEAD_S_MAX).then(|| Finding::new(Warning, summary, advice))
}

pub(super) fn disks(survey: &Survey) -> Vec<Finding> {
    on_every_node(survey, "enough free space, and no stalled write", |node, metrics, found| {
        let (free, reserve) = (metrics.get("semel_disk_free_bytes")?, metrics.get("semel_disk_reserve_bytes")?);
        let space = format!("{:.0} MB free, {:.0} MB reserved", free / 1e6, reserve / 1e6);
        let advice = "Grow the disk or delete other files. Don't delete anything in the data directory.";
        if reserve == 0.0 {
            found.push(Finding::blocked(&format!("{node} measures its disk only as an active member")));
        } else if metrics.get("semel_disk_is_full")? > 0.0 {
            found.push(Finding::new(Critical, format!("{node} has a full disk and rejects writes: {space}"), advice));
        } else if free < DISK_RESERVES_MIN * reserve {
            found.push(Finding::new(Warning, format!("{node} is short of space: {space}"), advice));
        }
        let stall = metrics.get("semel_wal_stall_seconds")?;
        if stall > WRITE_STALL_S_MAX {
            let advice = "Check the volume. If this node leads, run `semel cluster transfer N` for another node.";
            found.push(Finding::new(Critical, format!("{node} has waited {} for a log write", span(stall)), advice));
        }
        Ok(())
    })
}

pub(super) fn certificates(survey: &Survey, now: Time, warning_s: f64) -> Vec<Finding> {
    let is_plaintext = survey.nodes.iter().flat_map(|node| &node.metrics).all(|m| m.get("semel_tls_ports") == Ok(0.0));
    let passed =
        if is_plaintext { "no port uses TLS".into() } else { format!("none expires within {}", span(warning_s)) };
    on_every_node(survey, &passed, |node, metrics, found| {
        // Without it, a node that reports no expiry times can't be told from one without certificates.
        metrics.get("semel_tls_ports")?;
        for expiry in metrics.all("semel_tls_expiry_timestamp_seconds") {
            let left = expiry.value - now.0 as f64 / 1000.0;
            let file = format!("tls.{}.{} of {node}", expiry.label("port"), expiry.label("file"));
            let advice = match expiry.label("file") {
                "ca" => "Add a new CA to every bundle, then issue new certificates from it.",
                _ => {
                    "Replace the files, for example with `semel setup --renew` or `semel certs --renew`. Nodes reload them."
                }
            };
            if left <= 0.0 {
                found.push(Finding::new(Critical, format!("{file} expired {} ago", span(left)), advice));
            } else if left < warning_s {
                found.push(Finding::new(Warning, format!("{file} expires in {}", span(left)), advice));
            }
        }
        Ok(())
    })
}

pub(super) fn issuers(survey: &Survey) -> Vec<Finding> {
    on_every_node(survey, "no identity provider's keys are missing or stale", |node, metrics, found| {
        let advice = "The node's log says why it can't fetch them. Check the issuer's URL, CA bundle and network.";
        for keys in metrics.all("semel_jwks_keys").filter(|keys| keys.value == 0.0) {
            let summary = format!("{node} has no keys of {} and rejects its tokens", keys.label("issuer"));
            found.push(Finding::new(Critical, summary, advice));
        }
        for age in metrics.all("semel_jwks_age_seconds").filter(|age| age.value > JWKS_AGE_S_MAX) {
            let summary = format!("{node} has not fetched the keys of {} for {}", age.label("issuer"), span(age.value));
            found.push(Finding::new(Warning, summary, advice));
        }
        Ok(())
    })
}

pub(super) fn backup(survey: &Survey, max_s: f64) -> Vec<Finding> {
    let mut found = on_every_node(survey, &format!("at most {} behind", span(max_s)), |node, metrics, found| {
        let is_enabled = metrics.get("semel_backup_enabled")? > 0.0;
        if !is_enabled {
            let advice = "Set [backup] url on every node. If you back up in another way, pass --skip backup.";
            found.push(Finding::new(Warning, format!("continuous backup is off on {node}"), advice));
        }
        let advice =
            &format!("Search the log of {node} for `continuous backup`; check the storage and its credentials.");
        if is_set(metrics, "semel_backup_damaged") {
            found.push(Finding::new(Critical, "the backup is damaged and not repaired yet", advice));
        } else if is_set(metrics, "semel_backup_maintenance_failing") {
            found.push(Finding::new(Warning, "backup snapshots, scrubbing or deletions are failing", advice));
        }
        // The check needs the cluster's state, so the storage is not to blame.
        let lacks_state = survey
            .nodes
            .iter()
            .any(|one| one.name() == node && one.status.is_ok() && one.field("cluster_id").is_empty());
        if let Some(age) =
            metrics.get("semel_backup_check_age_seconds").ok().filter(|age| *age > max_s.max(BACKUP_CHECK_S))
            && !lacks_state
        {
            let summary = format!("{node} has not checked the backup for a rollback or a successor for {}", span(age));
            found.push(Finding::new(Warning, summary, advice));
        }
        let age = metrics.get("semel_backup_age_seconds")?;
        if is_set(metrics, "semel_backup_diverged") {
            found.push(Finding::new(Critical, "uploads have stopped after a rollback", "See the `recovery` check."));
        } else if age > max_s {
            found.push(Finding::new(Critical, format!("the continuous backup is {} behind", span(age)), advice));
        } else if is_enabled
            && metrics.get("semel_is_leader")? > 0.0
            && metrics.get("semel_backup_snapshot_age_seconds")? == 0.0
        {
            // The age starts at 0 with each election, even if the storage has never worked.
            let summary = format!("{node} has not confirmed a snapshot in the backup yet");
            found.push(Finding::new(Unknown, summary, "Try again shortly, or search its log for `continuous backup`."));
        }
        Ok(())
    });
    // Followers report an age of 0.
    if survey.leader_metrics().is_none() {
        found.retain(|finding| finding.status > Unknown);
        found.push(Finding::blocked(NEEDS_LEADER));
    }
    found
}

pub(super) fn indeterminate(survey: &Survey, max_s: f64) -> Vec<Finding> {
    let Some(metrics) = survey.current_metrics().next() else {
        return vec![Finding::blocked("it needs the metrics of a ready node")];
    };
    let due = metrics.get("semel_oldest_due_age_seconds").ok().filter(|age| *age > max_s.min(DUE_AGE_S_MAX)).map(|age| {
        let advice = "`semel list --state indeterminate` shows the function. Start a worker that knows it, with the same \
                      service and a token that has the `finish` permission. If workers are busy, add more.";
        Finding::new(Warning, format!("a call of a durable function has waited {} for a worker", span(age)), advice)
    });
    let (count, age) = (metrics.get("semel_held_requests"), metrics.get("semel_oldest_held_request_age_seconds"));
    let is_whole = !is_set(metrics, "semel_held_requests_recounting");
    let held = match (count, age) {
        (Err(metric), _) | (_, Err(metric)) => missing_metric("a node", metric),
        (Ok(0.0), _) if is_whole => Finding::ok("no request needs a person"),
        (Ok(0.0), Ok(age)) if age <= max_s => Finding::blocked("the node has not counted all open requests"),
        (Ok(count), Ok(age)) => {
            let requests = match count {
                _ if !is_whole => "or more requests need",
                1.0 => "request needs",
                _ => "requests need",
            };
            let summary = format!("{count} {requests} a person, the oldest for {}", span(age));
            let advice = "Open the console's queue, or run `semel list --needs-person`.";
            if age > max_s { Finding::new(Warning, summary, advice) } else { Finding::ok(summary) }
        }
    };
    due.into_iter().chain([held]).collect()
}

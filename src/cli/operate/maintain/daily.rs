//! The daily job: verifies the continuous backup as `semel verify` does, and then exports the audit logs.

use std::path::Path;

use anyhow::{Context, anyhow};
use semel_archive::{Catalog, S3Options, Store, keyring};
use semel_core::{
    id::{ClusterId, Tenant, Time},
    json::Json,
};
use semel_runtime::clock::{Clock, SystemClock};
use serde::{Deserialize, Serialize};

use super::{Target, audit};
use crate::cli::{
    operate::{
        backup::source::location,
        doctor::{Check, Finding, Row, Samples, Status},
    },
    shared::{call::Node, failure::Failure, show::member},
    tools::verify::continuous,
};

const INTERVAL_MS: u64 = 24 * 3_600_000;
const RETRY_INTERVAL_MS: u64 = 3_600_000;
/// A store that is being rebuilt can be this many times its final size.
const SCRATCH_STORES: u64 = 2;

#[derive(Clone, Serialize, Deserialize)]
pub(super) struct LastRun {
    at_ms: u64,
    error: Option<String>,
}

impl LastRun {
    fn now(error: Option<String>) -> Self {
        Self { at_ms: SystemClock::default().wall().0, error }
    }

    pub(super) fn interrupted() -> Self {
        Self::now(Some("it was interrupted, by a restart or a lack of memory".to_owned()))
    }

    pub(super) fn is_due(&self, now: Time) -> bool {
        now.0.abs_diff(self.at_ms) >= if self.error.is_some() { RETRY_INTERVAL_MS } else { INTERVAL_MS }
    }

    pub(super) fn problem(&self) -> Option<Row> {
        let cause = self.error.as_ref()?.lines().next().unwrap_or_default();
        let summary = format!("the daily verification and audit export failed: {cause}");
        let advice = "It is repeated hourly. After damage, check the storage and run `semel backup --now`.";
        Some(Row { check: Check::Backup, finding: Finding::new(Status::Warning, summary, advice) })
    }
}

pub(super) struct Daily<'a> {
    target: &'a Target,
    url: &'a str,
}

impl<'a> Daily<'a> {
    /// Returns none until the backup has a snapshot. `semel doctor` reports that case.
    pub(super) fn of(target: &'a Target) -> Option<Self> {
        let url = target.settings.backup.url.as_deref()?;
        let metrics = Samples(Node::of(&target.admin).ok()?.get_text("/metrics").ok()?);
        (metrics.get("semel_backup_snapshot_age_seconds").ok()? > 0.0).then_some(Self { target, url })
    }

    pub(super) fn run(&self) -> LastRun {
        // Retention can delete an object while the first attempt reads it.
        let verified = self.verify().or_else(|_| self.verify());
        let rows = verified.and_then(|(catalog, tenants)| audit::export(&self.target.client, &catalog, &tenants));
        if let Ok(rows) = rows {
            eprintln!("semel: verified the backup, and exported {rows} audit rows");
        }
        LastRun::now(rows.err().map(|failure| failure.summary()))
    }

    fn verify(&self) -> Result<(Catalog, Vec<Tenant>), Failure> {
        let status = Node::of(&self.target.admin)?.get("/v1/status")?.json;
        check_space(&status)?;
        let cluster_id = ClusterId::parse(&member(&status, "cluster_id")).context("the node is in no cluster")?;
        let backup = &self.target.settings.backup;
        let s3 = S3Options {
            s3_endpoint: backup.endpoint.clone(),
            s3_region: backup.region.clone(),
            instance_credentials: backup.instance_credentials,
        };
        let store = Store::open(&location("backup.url", Path::new(self.url.trim()))?, &s3)?;
        let catalog = Catalog::select(&store, Some(cluster_id))?;
        let ring = backup.keyring_url.as_deref().map(|url| location("backup.keyring_url", Path::new(url.trim())));
        let ring = ring.transpose()?.map(|url| keyring::load(&url, &s3, cluster_id)).transpose()?;
        let tenants = continuous::check(&catalog, ring.as_ref())?.tenants;
        Ok((catalog, tenants))
    }
}

/// The scratch directory often shares the node's disk, and must never fill it.
fn check_space(status: &Json) -> Result<(), Failure> {
    let bytes = |name| member(status, name).parse::<u64>().unwrap_or(0);
    let needed = SCRATCH_STORES * bytes("disk_bytes") + bytes("disk_reserve_bytes");
    let directory = std::env::temp_dir();
    let space = rustix::fs::statvfs(&directory).with_context(|| format!("TMPDIR {}", directory.display()))?;
    if space.f_bavail.saturating_mul(space.f_frsize) < needed {
        let (directory, needed) = (directory.display(), needed / 1_000_000);
        return Err(anyhow!("{directory} needs {needed} MB of free space; grow it, or set TMPDIR").into());
    }
    Ok(())
}

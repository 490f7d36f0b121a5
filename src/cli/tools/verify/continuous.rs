//! `semel verify` of a continuous backup: reads every object, then rebuilds the newest state as a restore would.

use std::path::Path;

use anyhow::anyhow;
use semel_archive::{Catalog, Scratch, replay, verify};
use semel_core::{
    id::{Tenant, Time},
    json::Json,
};
use semel_records::rules::State;
use semel_storage::backup::{manifest::time_text, ring::Ring};

use crate::cli::{operate::backup::source::SourceArgs, shared::failure::Failure};

/// What an intact backup holds.
pub(crate) struct Verified {
    summary: Json,
    /// The tenants that are not shredded.
    pub(crate) tenants: Vec<Tenant>,
}

pub(super) fn verify(catalog: &Catalog, source: &SourceArgs, keyring: Option<&Path>) -> Result<(), Failure> {
    let ring = keyring.map(|keyring| source.ring(keyring, catalog.cluster_id)).transpose()?;
    println!("{}", check(catalog, ring.as_ref())?.summary.to_text());
    Ok(())
}

pub(crate) fn check(catalog: &Catalog, ring: Option<&Ring>) -> Result<Verified, Failure> {
    let mut report = verify::check(catalog);
    let failed = |damage: &[String]| Failure::from(anyhow!("{}", damage.join("\n")));
    if !report.damage.is_empty() {
        return Err(failed(&report.damage));
    }
    let scratch = Scratch::new()?;
    let records = replay::rebuild(catalog, None, &scratch, &mut |problem| report.damage.push(problem))?;
    let state = records.read();
    let (globals, keys) = (state.globals(), state.key_table());
    if let Some(ring) = ring {
        let listed: std::collections::BTreeSet<_> = ring.entries.iter().map(|entry| &entry.tenant).collect();
        let missing = keys.ring.keys().filter(|tenant| !listed.contains(tenant)).count();
        if globals.formed.as_ref().is_none_or(|formed| formed.lineage_id != ring.lineage_id) {
            report.damage.push("the key ring belongs to a different cluster".to_owned());
        } else if missing > 0 {
            report.damage.push(format!("the key ring lacks {missing} of the backup's keys; use a newer one"));
        }
    } else if keys.sealing.is_some() {
        eprintln!("semel: the backup is encrypted; pass --keyring to check its key ring too");
    }
    if !report.damage.is_empty() {
        return Err(failed(&report.damage));
    }
    for pair in report.windows.windows(2).filter(|pair| pair[0].1 < pair[1].0) {
        let (from, to) = (time_text(pair[0].1), time_text(pair[1].0));
        eprintln!("semel: no log was uploaded between {from} and {to}; times in that gap can't be restored");
    }
    let time = |time: Time| Json::String(time_text(time));
    let windows = report.windows.iter().map(|(from, to)| Json::object([("from", time(*from)), ("to", time(*to))]));
    let summary = Json::object([
        ("cluster_id", Json::String(catalog.cluster_id.to_string())),
        ("position", Json::u64_text(globals.position.0)),
        ("cluster_time", time(globals.time)),
        ("records", Json::u64_text(globals.total.records)),
        ("snapshots", Json::u64_text(report.snapshots as u64)),
        ("segments", Json::u64_text(report.segments as u64)),
        ("windows", Json::Array(windows.collect())),
    ]);
    let tenants = state.tenants().filter(|(_, opened)| !opened.closed).map(|(tenant, _)| tenant.clone()).collect();
    Ok(Verified { summary, tenants })
}

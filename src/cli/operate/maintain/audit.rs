//! Exports new audit rows to the backup's storage, in files that `semel verify audit` reads.
//!
//! Encrypted fields stay encrypted, so the storage learns no more than from the backup, and shredding covers the files.

use anyhow::{Context, anyhow};
use semel_archive::{
    Catalog,
    audit::{Exports, LastRow},
};
use semel_core::{id::Tenant, json::Json};

use crate::cli::{
    access::audit::page,
    shared::{args::Connection, call::Node, failure::Failure, show::member},
    tools::verify::audit::with_fields,
};

/// Returns the number of new rows. A log that fails does not hold up the others.
pub(super) fn export(connection: &Connection, catalog: &Catalog, tenants: &[Tenant]) -> Result<usize, Failure> {
    let node = Node::of(connection)?;
    let logs = std::iter::once(None).chain(tenants.iter().map(Some));
    let counts: Vec<_> = logs.map(|tenant| export_log(&node, tenant, &Exports::of(catalog, tenant))).collect();
    counts.into_iter().sum()
}

fn export_log(node: &Node, tenant: Option<&Tenant>, exports: &Exports) -> Result<usize, Failure> {
    let (mut last, mut count) = (exports.last()?, 0);
    let mut next = Some(last.as_ref().map_or(1, |last| last.seq.saturating_add(1)));
    while let Some(from_seq) = next {
        let page = page(node, tenant.map(Tenant::as_str), from_seq)?;
        next = member(&page, "next_seq").parse().ok();
        let (Some(Json::Array(rows)), Some(head @ Json::Object(_))) = (page.member("events"), page.member("head"))
        else {
            break;
        };
        if last.as_ref().is_some_and(|last| !continues(last, rows.first(), head)) {
            let text =
                "does not match the audit log, which was rolled back or changed; move it elsewhere to start anew";
            return Err(anyhow!("{exports} {text}").into());
        }
        let Some(row) = rows.last() else { continue };
        let end = LastRow { seq: seq(row).context("an audit row has no number")?, hash: member(row, "hash") };
        exports.add(&end, file(rows, row, head).map_err(anyhow::Error::msg)?)?;
        (last, count) = (Some(end), count + rows.len());
    }
    Ok(count)
}

fn seq(row: &Json) -> Option<u64> {
    member(row, "seq").parse().ok()
}

/// Whether the log still has the history that was exported. Rows that have expired since can't be compared.
fn continues(last: &LastRow, first: Option<&Json>, head: &Json) -> bool {
    match first {
        Some(row) if seq(row) == last.seq.checked_add(1) => member(row, "previous") == last.hash,
        _ => seq(head) > Some(last.seq) || member(head, "hash") == last.hash,
    }
}

/// The rows, and a head that names the last of them.
fn file(rows: &[Json], last: &Json, head: &Json) -> Result<String, String> {
    let fields = [("tenant", head), ("seq", last), ("hash", last), ("at", last), ("data_keys", head)];
    let head = Json::object(fields.into_iter().filter_map(|(name, from)| Some((name, from.member(name)?.clone()))));
    let lines = rows.iter().map(|row| with_fields(row, None)).chain([Ok(Json::object([("head", head)]))]);
    lines.map(|line| Ok(line?.to_text() + "\n")).collect()
}

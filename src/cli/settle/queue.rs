//! The filters that `list` and `resolve --file` share, and reading all records that pass them.

use std::collections::BTreeMap;

use anyhow::Context;
use clap::Args;
use semel_api::settle::{self, Held, Quarantine, Selection, parse_time};
use semel_core::{
    id::{Operation, Time},
    json::Json,
    limits,
};

use crate::cli::shared::{
    answer::records_of,
    args::{Members, pair},
    call::Node,
    failure::Failure,
    show,
};

/// Filters that are applied here, because the `List` call does not have them.
#[derive(Debug, Args)]
pub(crate) struct Filters {
    /// Only records that are held for this reason, such as restored. A trailing * matches any suffix. Can be repeated.
    #[arg(long, value_name = "REASON")]
    reason: Vec<String>,
    /// Only records with this label. Can be repeated.
    #[arg(long, value_name = "NAME=VALUE", value_parser = pair)]
    label: Vec<(String, String)>,
    /// Only records that entered their state at or after this time (RFC 3339).
    #[arg(long, value_name = "TIME", value_parser = parse_time)]
    since: Option<Time>,
    /// Only records that entered their state before this time (RFC 3339).
    #[arg(long, value_name = "TIME", value_parser = parse_time)]
    until: Option<Time>,
}

impl Filters {
    pub(crate) fn selection(&self) -> Selection {
        Selection {
            reasons: self.reason.clone(),
            labels: self.label.clone(),
            since: self.since,
            until: self.until,
            step_of: None,
        }
    }
}

impl From<settle::Error> for Failure {
    fn from(error: settle::Error) -> Self {
        Failure::Usage(error.to_string())
    }
}

pub(crate) fn operation(name: Option<&str>) -> Result<Option<Operation>, Failure> {
    name.map(Operation::parse).transpose().map_err(|error| Failure::Usage(format!("--operation: {error}")))
}

pub(crate) fn held(record: &Json) -> Result<Held, Failure> {
    Ok(Held::from_json(record).context("the node listed a record that this version of semel can't read")?)
}

/// One page of the largest size, and the next cursor. `query` has neither a page size nor a cursor.
pub(crate) fn page(
    node: &Node,
    mut query: Members,
    cursor: Option<&str>,
) -> Result<(Vec<Held>, Option<String>), Failure> {
    query.number("page_size", limits::PAGE_SIZE_MAX);
    query.opt_text("cursor", cursor);
    let answer = node.post("/v1/list", &query.json(), 0)?.json;
    let records = records_of(&answer).iter().map(held).collect::<Result<_, _>>()?;
    Ok((records, answer.member("cursor").and_then(Json::as_str).map(str::to_owned)))
}

/// The cluster's quarantine, if it is in one. `query` is any that the token may list.
pub(crate) fn quarantine(node: &Node, mut query: Members) -> Result<Option<Quarantine>, Failure> {
    query.number("page_size", 1_u32);
    let answer = node.post("/v1/list", &query.json(), 0)?.json;
    let gap_start = answer.member("gap_start").and_then(Json::as_str).map(parse_time).transpose()?;
    Ok((answer.member("in_quarantine") == Some(&Json::Bool(true))).then_some(Quarantine { gap_start }))
}

fn for_each(
    node: &Node,
    query: impl Fn() -> Members,
    is_wanted: impl Fn(&Held) -> bool,
    mut take: impl FnMut(Held) -> Result<(), Failure>,
) -> Result<(), Failure> {
    let mut cursor = None;
    loop {
        let (records, next) = page(node, query(), cursor.as_deref())?;
        records.into_iter().filter(&is_wanted).try_for_each(&mut take)?;
        cursor = next;
        if cursor.is_none() {
            return Ok(());
        }
    }
}

pub(crate) fn all(
    node: &Node,
    query: impl Fn() -> Members,
    is_wanted: impl Fn(&Held) -> bool,
) -> Result<Vec<Held>, Failure> {
    let mut records = Vec::new();
    for_each(node, query, is_wanted, |record| {
        records.push(record);
        if records.len() > settle::RECORDS_MAX { Err(settle::Error::too_many_records().into()) } else { Ok(()) }
    })?;
    Ok(records)
}

/// Prints as JSON how many records there are of each operation, service and reason.
pub(crate) fn count(node: &Node, query: impl Fn() -> Members, selection: &Selection) -> Result<(), Failure> {
    /// Owners word their own reasons, so each record may have another.
    const GROUPS_MAX: usize = 200;
    let mut counts: BTreeMap<[String; 3], u32> = BTreeMap::new();
    let is_wanted = |record: &Held| selection.includes(record);
    for_each(node, query, is_wanted, |record| {
        let group = record.group();
        let mut names = [group.operation.to_string(), group.service, record.reason().to_owned()];
        if counts.len() >= GROUPS_MAX && !counts.contains_key(&names) {
            names = ["(others)".to_owned(), String::new(), String::new()];
        }
        *counts.entry(names).or_default() += 1;
        Ok(())
    })?;
    let total: u32 = counts.values().sum();
    let mut counts: Vec<_> = counts.into_iter().collect();
    counts.sort_by_key(|(_, count)| std::cmp::Reverse(*count));
    let groups = counts.into_iter().map(|(names, count)| {
        let names = ["operation", "service", "reason"].into_iter().zip(names.map(Json::String));
        Json::object(names.chain([("count", count.into())]))
    });
    let answer = Json::object([("total", total.into()), ("groups", Json::Array(groups.collect()))]);
    println!("{}", show::json(&answer.to_text()));
    Ok(())
}

//! The check for open requests with steps that earlier releases have stored outside a durable function.

use std::cmp::Reverse;

use semel_core::{json::Json, limits};

use super::{
    finding::{
        Finding,
        Status::{Unknown, Warning},
        or_ok,
    },
    membership::PASS_TOKEN,
    survey::{Probe, Survey, client, items},
};
use semel_api::service::describe::advice::quoted;

use crate::cli::shared::{args::Members, failure::Failure, given, show::member};

/// Further groups of requests are only counted.
const NAMED_MAX: usize = 20;
const END_REQUESTS: &str = "No worker takes them. Settle each open step with `semel resolve --step`, perform the \
    missing ones by hand, and then settle the request.";

pub(super) fn check(survey: &Survey) -> Vec<Finding> {
    let status = match status(survey) {
        Ok(status) => status,
        Err(finding) => return vec![finding],
    };
    let mut found = requests(items(&status, "requests_with_steps"));
    if member(&status, "partial") == "true" {
        let advice = "For each route or function that has `steps`, run `semel list --operation OP --state STATE` with \
                      `indeterminate` and `in_progress`. Then pass `--skip upgrade`.";
        found.push(Finding::new(Unknown, "the store is too large to search at once, so there may be more", advice));
    }
    or_ok(found, "only durable functions have open steps")
}

/// Asks the ready nodes in turn, until one answers.
fn status(survey: &Survey) -> Result<Json, Finding> {
    let ask = |node: &Probe| {
        let node = client(&node.endpoint, &survey.connection)?;
        node.post("/v1/admin/upgrade/status", &Members::default().json(), limits::UPGRADE_SEARCH_MS)
    };
    let mut finding = Finding::blocked("no node is ready");
    for node in survey.nodes.iter().filter(|node| node.ready.is_ok()) {
        let failure = match ask(node) {
            Ok(answer) => return Ok(answer.json),
            Err(failure) => failure,
        };
        let code =
            if let Failure::Refused { problem, .. } = &failure { member(problem, "code") } else { String::new() };
        let advice = match code.as_str() {
            "unauthenticated" | "forbidden" => PASS_TOKEN,
            _ => "Run this again once the other checks pass.",
        };
        finding =
            Finding::new(Unknown, format!("not checked: {}", given::summary(&failure, &survey.connection)), advice);
    }
    Err(finding)
}

/// The flags that name the tenant and the operation of a group.
fn flags(subject: &Json) -> String {
    let flag = |name| Some(format!("--{name}={}", quoted(subject.member(name)?.as_str()?)));
    ["tenant", "operation"].into_iter().filter_map(flag).collect::<Vec<_>>().join(" ")
}

fn requests(groups: &[Json]) -> Vec<Finding> {
    let count = |group: &Json| member(group, "count").parse::<u64>().unwrap_or_default();
    let mut groups: Vec<_> = groups.iter().collect();
    groups.sort_by_key(|group| Reverse(count(group)));
    let sum = |groups: &[&Json]| groups.iter().map(|group| count(group)).sum::<u64>();
    let (named, rest) = groups.split_at(groups.len().min(NAMED_MAX));
    let describe = |group: &&Json| {
        format!("{} of them: `semel list {} --state={} --all`", count(group), flags(group), member(group, "state"))
    };
    let total =
        (!groups.is_empty()).then(|| format!("open requests with steps outside durable functions: {}", sum(&groups)));
    let rest = (!rest.is_empty()).then(|| format!("{} of them are in smaller groups", sum(rest)));
    let summaries = total.into_iter().chain(named.iter().map(describe)).chain(rest);
    summaries.map(|summary| Finding::new(Warning, summary, END_REQUESTS)).collect()
}

//! The check for calls of durable functions that keep their lease and make no progress.

use semel_core::json::Json;

use super::{
    finding::{Finding, Status::Warning, span},
    survey::{Survey, client, items},
};
use semel_api::service::describe::advice::quoted;

use crate::cli::shared::{args::Members, show::member};

/// The most functions that are named.
const NAMED_MAX: usize = 10;
const CAUSE: &str =
    "Each takes up a place in a worker. Restart the process that runs them, and give their steps a timeout.";

pub(super) fn check(survey: &Survey, max_s: u32) -> Vec<Finding> {
    let age = survey.current_metrics().next().and_then(|it| it.get("semel_oldest_call_progress_age_seconds").ok());
    let Some(age) = age.filter(|age| *age > max_s.into()) else { return Vec::new() };
    let answer = functions(survey, max_s).unwrap_or(Json::Null);
    let named: Vec<_> = items(&answer, "functions").iter().take(NAMED_MAX).map(finding).collect();
    if !named.is_empty() {
        return named;
    }
    let advice = format!("{CAUSE} `semel list --state in_progress` shows them.");
    vec![Finding::new(Warning, format!("a running call has made no progress for {}", span(age)), advice)]
}

fn functions(survey: &Survey, max_s: u32) -> Option<Json> {
    let mut request = Members::default();
    request.number("for_s", max_s);
    let request = request.json();
    survey.nodes.iter().filter(|node| node.ready.is_ok()).find_map(|node| {
        Some(client(&node.endpoint, &survey.connection).ok()?.post("/v1/admin/calls/hung", &request, 0).ok()?.json)
    })
}

fn finding(function: &Json) -> Finding {
    let [tenant, operation, count, age] = ["tenant", "operation", "count", "age_s"].map(|name| member(function, name));
    let calls = if count == "1" { "call" } else { "calls" };
    let (tenant, operation, age) = (quoted(&tenant), quoted(&operation), span(age.parse().unwrap_or_default()));
    Finding::new(
        Warning,
        format!("{count} running {calls} of {operation} (tenant {tenant}) made no progress, for up to {age}"),
        format!("{CAUSE} `semel list --state in_progress --tenant={tenant} --operation={operation}` shows them."),
    )
}

//! Looks up and records the requests that a restore has lost. [`Recording`] decides each call.

use anyhow::Context;
use semel_api::settle::{Lost, Recording, Status};
use semel_core::json::Json;

use super::plan_file;
use crate::cli::shared::{args::Members, call::Node, failure::Failure, show};

/// Keys that go through the three calls together. Few enough that each is cancelled right after it was asked about.
const KEYS_MAX: usize = 256;

/// `tenant` counts if no record has shown the tenant.
pub(super) fn name(lost: &Lost, tenant: Option<&str>) -> Json {
    let mut members = Members::default();
    members.opt_text("tenant", lost.tenant.as_ref().map(|tenant| tenant.as_str()).or(tenant));
    members.text("principal", &lost.principal);
    members.text("operation", lost.operation.as_str());
    members.text("key", lost.key.as_str());
    members.json()
}

/// A person may have copied a hashed id from a record.
fn naming(record: Json) -> [(&'static str, Json); 2] {
    [("record", record), ("stored_principal", Json::Bool(true))]
}

/// Each call's answer, or the problem of its refusal.
fn ask(node: &Node, path: &str, requests: &[Json]) -> Result<Vec<Result<Status, Json>>, Failure> {
    let mut answers = Vec::new();
    node.post_all(path, requests, |_, answer| {
        answers.push(answer.map(|answer| Status::from_json(&answer.json)).transpose());
    })?;
    let answers = answers.into_iter().collect::<Option<_>>();
    Ok(answers.context("the node gave a key's status that this version of semel can't read")?)
}

pub(super) fn look_up(
    node: &Node,
    tenant: Option<&str>,
    keys: &[Lost],
) -> Result<Vec<Result<Status, String>>, Failure> {
    let requests: Vec<Json> = keys.iter().map(|key| Json::object(naming(name(key, tenant)))).collect();
    let answers = ask(node, "/v1/key-status", &requests)?.into_iter();
    Ok(answers.map(|answer| answer.map_err(|problem| show::member(&problem, "detail"))).collect())
}

/// Records the plan's lines that have no version, and passes on each one's result.
pub(super) fn record(
    node: &Node,
    lines: &[Json],
    mut take: impl FnMut(&Json, Result<(), Json>),
) -> Result<(), Failure> {
    let member = |line: &Json, name| line.member(name).cloned().unwrap_or(Json::Null);
    for lines in lines.chunks(KEYS_MAX) {
        let mut next = vec![Ok(Recording::Ask); lines.len()];
        for (call, path) in [(Recording::Ask, "/v1/key-status"), (Recording::Cancel, "/v1/cancel")] {
            let due: Vec<usize> = (0..lines.len()).filter(|at| next[*at].as_ref() == Ok(&call)).collect();
            let requests = due.iter().map(|at| {
                let reason = (call == Recording::Cancel).then(|| ("reason", member(&lines[*at], "evidence")));
                Json::object(naming(member(&lines[*at], "record")).into_iter().chain(reason))
            });
            for (at, answer) in due.iter().zip(ask(node, path, &requests.collect::<Vec<_>>())?) {
                next[*at] = answer.map(|status| call.after(status));
            }
        }
        let mut verdicts = Vec::new();
        for (line, next) in lines.iter().zip(next) {
            match next {
                Ok(Recording::Resolve(id, version)) => {
                    let found = [("record", plan_file::record(&id)), ("version", Json::u64_text(version.0))];
                    let planned = ["verdict", "outcome", "evidence", "request_id", "actor"];
                    verdicts
                        .push(Json::object(found.into_iter().chain(planned.map(|name| (name, member(line, name))))));
                }
                Ok(Recording::Done) => take(line, Ok(())),
                Ok(Recording::Refused(why)) => {
                    take(line, Err(Json::object([("code", "wrong_state".into()), ("detail", why.into())])));
                }
                Ok(Recording::Ask | Recording::Cancel) => unreachable!("no answer leads back to an earlier call"),
                Err(problem) => take(line, Err(problem)),
            }
        }
        node.post_all("/v1/resolve", &verdicts, |verdict, answer| take(verdict, answer.map(drop)))?;
    }
    Ok(())
}

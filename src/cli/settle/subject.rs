//! Names a record the way a person knows it: a request by one of its labels, and a step by its name.

use std::collections::BTreeSet;

use anyhow::anyhow;
use clap::Args;
use semel_api::service::{
    describe::advice::quoted,
    identity::step_names::{id_hashes, is_for_id, step_name},
    read::search::FOUND_MAX,
};
use semel_core::json::Json;

use super::{requests::name_of, support, view};
use crate::cli::shared::{
    args::{Connection, Members, RecordName},
    call::Node,
    failure::Failure,
    show::{elements, member},
    stored_name,
};

/// The most candidates that an error names.
const NAMED_MAX: usize = 10;
/// The most pages of a search that are read for a label that is not in the index.
const PAGES_MAX: usize = 8;

#[derive(Debug, Args)]
pub(crate) struct Subject {
    /// The operation, e.g. "POST /v1/charges". Without KEY: a label of the request, e.g. order=1234.
    #[arg(value_name = "OP|LABEL")]
    pub(crate) operation: String,
    /// The idempotency key.
    #[arg(value_name = "KEY")]
    pub(crate) key: Option<String>,
    /// Tenant. Default: the token's tenant, or `default` without authentication.
    #[arg(long, env = "SEMEL_TENANT")]
    pub(crate) tenant: Option<String>,
    /// The end user or account that the key belongs to.
    #[arg(long)]
    pub(crate) principal: Option<String>,
}

impl Subject {
    /// The stored name of the record, or of its step.
    pub(crate) fn find(self, connection: &Connection, step: Option<&str>) -> Result<RecordName, Failure> {
        let request = stored_name::find(connection, self.name(connection)?)?;
        let Some(step) = step else { return Ok(request) };
        let node = Node::of(connection)?;
        let get = |name: &RecordName| node.post("/v1/get", &Members::of(name).json(), 0).map(|answer| answer.json);
        let request = get(&request)?;
        let mut named = steps_named(&request, step, &get);
        // The name may be the step's own already, as in a row of `semel list --operation STEP`.
        if named.is_empty()
            && request.member("step_of").is_some()
            && (is_named(&request, step) || member(&request, "record.operation") == step)
        {
            named.push(name_of(&request, "record"));
        }
        let view = if named.len() == 1 { None } else { view::of(&node, &request)? };
        if named.is_empty() {
            let entries = view.iter().flat_map(|view| elements(view, "entries"));
            for inner in entries.filter(|entry| member(entry, "kind") == "call") {
                named.extend(steps_named(&get(&name_of(inner, "record"))?, step, &get));
            }
        }
        if named.len() == 1 {
            return Ok(named.remove(0));
        }
        let entries = view.iter().flat_map(|view| elements(view, "entries")).collect::<Vec<_>>();
        if let Some(choices) = choices(&entries, &named) {
            return Err(anyhow!("several inner calls have the step `{step}`; name one of them: {choices}").into());
        }
        let all = view.map(|view| member(&view, "steps")).filter(|all| !all.is_empty());
        Err(anyhow!(
            "--step must name exactly one of the request's steps, which are: {}",
            all.as_deref().unwrap_or("none")
        )
        .into())
    }

    /// The name as it was given, or that of the only request with the label.
    pub(crate) fn name(self, connection: &Connection) -> Result<RecordName, Failure> {
        let Self { operation, key, tenant, principal } = self;
        if let Some(key) = key {
            return Ok(RecordName { operation, key, tenant, principal });
        }
        let Some((name, value)) = operation.split_once('=').filter(|_| principal.is_none()) else {
            return Err(Failure::Usage("give an operation and a key, or only a label, such as order=1234".into()));
        };
        let (records, is_whole) = support::search(&Node::of(connection)?, value, tenant.as_deref(), None, PAGES_MAX)?;
        let has_label = |one: &&Json| one.member("labels").and_then(|all| all.member(name)?.as_str()) == Some(value);
        let mut found: Vec<_> = records.iter().filter(has_label).collect();
        // An order's label names the order, also if the calls inside it have that label too.
        let names: Vec<_> = found.iter().filter_map(|one| one.member("record")).collect();
        let inner = found.iter().flat_map(|one| elements(one, "steps")).filter_map(|step| step.member("call"));
        let inner: Vec<_> = inner.collect();
        found.retain(|one| {
            !one.member("record").is_some_and(|own| inner.contains(&own))
                && !one.member("outer_call").is_some_and(|outer| names.contains(&outer))
        });
        match found[..] {
            [only] if is_whole && records.len() < FOUND_MAX => Ok(name_of(only, "record")),
            [] => Err(anyhow!("no request was found with exactly the label {operation}; try `semel find`").into()),
            _ => {
                found.sort_by_key(|one| member(one, "waits_for") != "person");
                let names: Vec<_> = found.iter().take(NAMED_MAX).map(|one| arguments(one)).collect();
                Err(anyhow!("the label {operation} may name several requests; name one of them: {}", names.join("; "))
                    .into())
            }
        }
    }
}

/// The inner calls that have these steps, each with its arguments. None unless there are several.
fn choices(entries: &[&Json], steps: &[RecordName]) -> Option<String> {
    let has_one = |call: &&&Json| steps.iter().any(|step| step.key.starts_with(&member(call, "downstream_key")));
    let calls = entries.iter().filter(|entry| member(entry, "kind") == "call").filter(has_one);
    let calls: Vec<_> =
        calls.take(NAMED_MAX).map(|it| format!("{} is {}", member(it, "title"), arguments(it))).collect();
    (calls.len() > 1).then(|| calls.join("; "))
}

/// Whether a step goes by this name, which may have its id or the start of that id's hash.
fn is_named(step: &Json, name: &str) -> bool {
    let (operation, key) = (member(step, "record.operation"), member(step, "record.key"));
    let id = name.strip_prefix(&operation).and_then(|rest| rest.strip_prefix('/'));
    step_name(&operation, &key) == name || id.is_some_and(|id| is_for_id(&key, id))
}

/// The steps of a request with this name, else those of a loop with it, else the items with it.
fn steps_named(request: &Json, name: &str, get: &impl Fn(&RecordName) -> Result<Json, Failure>) -> Vec<RecordName> {
    let steps = elements(request, "steps");
    let mut named: Vec<_> = steps.iter().filter(|step| is_named(step, name)).collect();
    if named.is_empty() {
        named.extend(steps.iter().filter(|step| member(step, "record.operation") == name));
    }
    let mut named: Vec<_> = named.into_iter().map(|step| name_of(step, "record")).collect();
    for step in steps.iter().take(if named.is_empty() { steps.len() } else { 0 }) {
        let Some(id) = name.strip_prefix(&(member(step, "record.operation") + "/")) else { continue };
        let keys = BTreeSet::from(id_hashes(id).map(|hash| format!("{}/{hash}", member(step, "downstream_key"))));
        let items = keys.into_iter().map(|key| RecordName { key, ..name_of(step, "record") });
        named.extend(items.filter(|item| get(item).is_ok()));
    }
    named
}

/// A record's full name, as arguments for a shell.
pub(crate) fn arguments(record: &Json) -> String {
    let RecordName { operation, key, principal, .. } = name_of(record, "record");
    let principal = principal.map(|id| format!("--principal={} ", quoted(&id))).unwrap_or_default();
    // A caller chooses the key, so it must not pass for an option.
    let end_of_options = if operation.starts_with('-') || key.starts_with('-') { "-- " } else { "" };
    format!("{principal}{end_of_options}{} {}", quoted(&operation), quoted(&key))
}

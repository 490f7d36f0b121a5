//! Names a record the way a person knows it: a request by one of its labels, and a step by its name.

use anyhow::anyhow;
use clap::Args;
use semel_api::service::read::search::FOUND_MAX;
use semel_core::json::Json;

use super::{
    args::{Connection, Members, RecordName},
    call::Node,
    failure::Failure,
    requests::{self, Part, name_of, step_name, steps_of},
    show, stored_name, support,
};

/// The most candidates that an error names.
const NAMED_MAX: usize = 10;
/// The most pages of a search that are read for a label that is not in the index.
const PAGES_MAX: usize = 8;

#[derive(Debug, Args)]
pub(super) struct Subject {
    /// The operation, e.g. "POST /v1/charges". Without KEY: a label of the request, e.g. order=1234.
    #[arg(value_name = "OP|LABEL")]
    pub(super) operation: String,
    /// The idempotency key.
    #[arg(value_name = "KEY")]
    pub(super) key: Option<String>,
    /// Tenant. Default: the token's tenant, or `default` without authentication.
    #[arg(long, env = "SEMEL_TENANT")]
    pub(super) tenant: Option<String>,
    /// The end user or account that the key belongs to.
    #[arg(long)]
    pub(super) principal: Option<String>,
}

impl Subject {
    /// The stored name of the record, or of its step.
    pub(super) fn find(self, connection: &Connection, step: Option<&str>) -> Result<RecordName, Failure> {
        let request = stored_name::find(connection, self.name(connection)?)?;
        let Some(step) = step else { return Ok(request) };
        let request = Node::of(connection)?.post("/v1/get", &Members::of(&request).json(), 0)?.json;
        let mut named: Vec<_> = steps_of(&request).iter().filter(|one| step_name(one) == step).collect();
        if named.is_empty() {
            named.extend(steps_of(&request).iter().filter(|one| show::member(one, "record.operation") == step));
        }
        // The name may be the step's own already, as in a row of `semel list --operation STEP`.
        let is_named = step_name(&request) == step || show::member(&request, "record.operation") == step;
        if named.is_empty() && request.member("step_of").is_some() && is_named {
            named.push(&request);
        }
        if let [only] = named[..] {
            return Ok(name_of(only, "record"));
        }
        let all = if steps_of(&request).is_empty() { "none".to_owned() } else { requests::glance(&request) };
        Err(anyhow!("--step must name exactly one of the request's steps, which are: {all}").into())
    }

    /// The name as it was given, or that of the only request with the label.
    pub(super) fn name(self, connection: &Connection) -> Result<RecordName, Failure> {
        let Self { operation, key, tenant, principal } = self;
        if let Some(key) = key {
            return Ok(RecordName { operation, key, tenant, principal });
        }
        let Some((name, value)) = operation.split_once('=').filter(|_| principal.is_none()) else {
            return Err(Failure::Usage("give an operation and a key, or only a label, such as order=1234".into()));
        };
        let (records, is_whole) = support::search(&Node::of(connection)?, value, tenant.as_deref(), None, PAGES_MAX)?;
        let has_label = |one: &&Json| one.member("labels").and_then(|all| all.member(name)?.as_str()) == Some(value);
        let found: Vec<_> = records.iter().filter(has_label).collect();
        match found[..] {
            [only] if is_whole && records.len() < FOUND_MAX => Ok(name_of(only, "record")),
            [] => Err(anyhow!("no request was found with exactly the label {operation}; try `semel find`").into()),
            _ => {
                let mut found = found;
                found.sort_by_key(|one| Part::of(one));
                let names: Vec<_> = found.iter().take(NAMED_MAX).map(|one| arguments(one)).collect();
                Err(anyhow!("the label {operation} may name several requests; name one of them: {}", names.join("; "))
                    .into())
            }
        }
    }
}

/// A record's full name, as arguments for a shell.
pub(super) fn arguments(record: &Json) -> String {
    let RecordName { operation, key, principal, .. } = name_of(record, "record");
    let principal = principal.map(|id| format!("--principal={} ", quoted(&id))).unwrap_or_default();
    // A caller chooses the key, so it must not pass for an option.
    let end_of_options = if operation.starts_with('-') || key.starts_with('-') { "-- " } else { "" };
    format!("{principal}{end_of_options}{} {}", quoted(&operation), quoted(&key))
}

/// One word of a POSIX shell.
pub(super) fn quoted(text: &str) -> String {
    let is_plain = text.starts_with(|c: char| c.is_ascii_alphanumeric())
        && text.chars().all(|c| c.is_ascii_alphanumeric() || "-_=./:@".contains(c));
    if is_plain { text.to_owned() } else { format!("'{}'", text.replace('\'', r"'\''")) }
}

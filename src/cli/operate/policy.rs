//! Policies of a tenant and of its operations.

use clap::{Args, Subcommand};
use semel_core::json::{Json, Number};
use semel_runtime::duration::Unit;

use crate::cli::shared::{
    answer::ask,
    args::{Connection, Members, pair},
    failure::Failure,
};

/// Fields that are 64-bit numbers, which JSON carries as strings.
const LONG: [&str; 3] = ["records_max", "bytes_max", "indeterminate_max"];

#[derive(Debug, Subcommand)]
pub(crate) enum PolicyCommand {
    /// Show the effective policy and the overrides of a tenant or operation.
    #[command(after_help = "Example: semel policy get --operation 'POST /v1/charges'")]
    Get {
        #[command(flatten)]
        level: Level,
        #[command(flatten)]
        connection: Connection,
    },
    /// Set policy fields. Other fields keep their values.
    #[command(after_help = "Examples:
  semel policy set replay_s=86400 evidence_s=2592000
  semel policy set --operation charge on_failure=resend resend_for_s=23h
  semel policy set --operation sync on_failure=retry attempts_max=5
  semel policy set --operation 'POST /v1/charges' records_max=500
  # remove an override
  semel policy set --operation 'POST /v1/charges' records_max=null")]
    Set {
        #[command(flatten)]
        level: Level,
        /// Fields to set. Durations may have units, as in replay_s=24h. The value null removes an override.
        #[arg(required = true, value_name = "FIELD=VALUE", value_parser = field)]
        fields: Vec<(String, String)>,
        #[command(flatten)]
        connection: Connection,
    },
}

#[derive(Debug, Args)]
pub(crate) struct Level {
    /// Tenant. Default: the token's tenant, or `default` without authentication.
    #[arg(long, env = "SEMEL_TENANT")]
    tenant: Option<String>,
    /// Operation that the policy applies to. Default: the whole tenant.
    #[arg(long, value_name = "OP")]
    operation: Option<String>,
}

impl Level {
    fn members(&self) -> Members {
        let mut members = Members::default();
        members.opt_text("tenant", self.tenant.as_deref());
        members.opt_text("operation", self.operation.as_deref());
        members
    }
}

impl PolicyCommand {
    pub(crate) fn run(self) -> Result<(), Failure> {
        match self {
            PolicyCommand::Get { level, connection } => ask(&connection, "/v1/policy/get", &level.members().json()),
            PolicyCommand::Set { level, fields, connection } => {
                let mut members = level.members();
                let mut seen: Vec<&str> = Vec::new();
                for (name, _) in &fields {
                    if seen.contains(&name.as_str()) {
                        return Err(Failure::Usage(format!("{name} is given twice")));
                    }
                    seen.push(name);
                }
                members.value(
                    "policy",
                    Json::object(fields.iter().map(|(name, value)| (name.as_str(), typed(name, value)))),
                );
                ask(&connection, "/v1/policy/set", &members.json())
            }
        }
    }
}

/// `FIELD=VALUE`, with a duration like `24h` converted to the field's unit.
fn field(text: &str) -> Result<(String, String), String> {
    let (name, value) = pair(text)?;
    // The flags, the proxy and the SDKs call it `resend_for`, and always with a unit.
    if name == "resend_for" {
        let seconds = if value == "null" { value } else { Unit::SECONDS.parse(&value)?.to_string() };
        return Ok(("resend_for_s".to_owned(), seconds));
    }
    match Unit::of_key(&name) {
        Some(unit) if value != "null" && Number::parse(&value).is_none() => Ok((name, unit.parse(&value)?.to_string())),
        _ => Ok((name, value)),
    }
}

/// A value as the field wants it; whether the field exists is the service's to say.
pub(crate) fn typed(name: &str, value: &str) -> Json {
    match Number::parse(value) {
        _ if value == "null" => Json::Null,
        _ if name == "key_time" => value.to_lowercase().parse().map_or_else(|_| value.into(), Json::Bool),
        Some(number) if !LONG.contains(&name) => Json::Number(number),
        _ => Json::String(value.to_owned()),
    }
}

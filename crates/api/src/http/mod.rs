//! The HTTP servers: the JSON API, which shares the client port and its calls with gRPC, and the admin port.
//!
//! [`serve`] accepts connections for both ports. [`client`] handles the client port. On the admin port, [`admin`]
//! serves health, status and metrics, and [`operations`] serves the operators' commands. `announced` reads the lengths
//! that a gRPC stream's messages declare, because the decoder allocates that much memory at once.
//!
//! A JSON request passes these stages: `body` reads it within the size limits, `read` parses it into a protobuf
//! message, and the service checks and runs that as it does for gRPC. `write` then serializes the response, or
//! `problem` the error.

pub mod admin;
mod announced;
mod body;
mod calls;
pub mod client;
mod cluster_pin;
mod envelope;
pub mod operations;
pub mod problem;
mod read;
pub mod serve;
pub mod standing;
pub(crate) mod syntax;
mod uploads;
mod watch;
mod write;

pub use body::Lingering;
#[cfg(feature = "test-util")]
pub use write::ToJson;

/// A time as JSON carries it.
pub fn moment_text(time: semel_core::id::Time) -> String {
    semel_proto::json::field::Rfc3339::text(&crate::rpc::answer::time(time))
}

/// A policy as rows: the name of a rule, what is in force, and what was set for exactly this tenant or operation.
pub fn policy_rows(answer: crate::service::answer::PolicyAnswer) -> Vec<(String, String, String)> {
    use write::ToJson;
    let json = semel_proto::v1::PolicyAnswer::from(answer).to_json();
    let (policy, overrides) = (json.member("policy"), json.member("overrides"));
    let text = |value: Option<&semel_core::json::Json>| match value {
        None | Some(semel_core::json::Json::Null) => String::new(),
        Some(semel_core::json::Json::String(text)) => text.clone(),
        Some(other) => other.to_text(),
    };
    let Some(semel_core::json::Json::Object(rules)) = policy else { return Vec::new() };
    let own = |name: &str| overrides.and_then(|overrides| overrides.member(name));
    rules.iter().map(|(name, value)| (name.clone(), text(Some(value)), text(own(name)))).collect()
}

/// A row of an audit chain as it is exported.
#[cfg(any(test, feature = "test-util"))]
pub fn audit_line(seq: u64, row: &semel_records::data::AuditRow) -> String {
    write::audit_event(&crate::service::audit_event(seq, row)).to_text()
}

#[cfg(test)]
mod tests;

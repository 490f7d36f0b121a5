//! The HTTP API: JSON over the same calls as the gRPC API, on one port with it; and the operators' port.
//!
//! [`client`] is the clients' port, [`admin`] and [`operations`] the operators', [`serve`] accepts connections for either,
//! `announced` knows what is to come.
//! A body is read within bounds (`body`), its JSON becomes a message (`read`), the message is judged and asked as at the gRPC API, the
//! answer becomes JSON (`write`), a refusal a problem (`problem`).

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

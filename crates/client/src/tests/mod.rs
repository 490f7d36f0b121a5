//! The client against a server that answers by a script: what it sends when replies are lost, late or refused.

mod environment;
mod fake;
mod older_nodes;
mod owning;
mod reconciling;
mod reporting;
mod telemetry;
mod transport;
mod waiting;

//! What commands of several groups use: common arguments, calls to a node, output, logging and the exit status.

pub(super) mod answer;
pub(super) mod args;
pub(super) mod call;
pub(super) mod client;
pub(super) mod endpoints;
pub(super) mod failure;
pub(super) mod given;
pub(super) mod jobs;
pub(super) mod logging;
pub(super) mod progress;
pub(super) mod recovery;
pub(super) mod show;
pub(super) mod standing;
pub(super) mod stored_name;
pub(super) mod suggest;
pub(super) mod systemd;
#[cfg(feature = "otel")]
pub(super) mod traces;
pub(super) mod variables;

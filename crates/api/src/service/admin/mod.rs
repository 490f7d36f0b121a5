//! Serves policies, tokens, the audit log and the checks of `semel doctor`.

pub(super) mod audit;
pub mod backlog;
pub(super) mod policy;
pub mod token;
pub mod upgrade;

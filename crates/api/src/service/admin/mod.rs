//! Serves policies, tokens, the audit log and the checks before an upgrade.

pub(super) mod audit;
pub(super) mod policy;
pub mod token;
pub mod upgrade;

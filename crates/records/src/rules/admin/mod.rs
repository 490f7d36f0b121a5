//! The administrative commands: the cluster and its clocks, tenants, policies, tokens, encryption keys and the audit log.

pub mod audit;
pub mod clocks;
pub mod closing;
pub(crate) mod cluster;
pub mod policy;
pub(crate) mod rekey;
pub mod reseal;
pub(crate) mod sealing;
pub(crate) mod stops;
pub(crate) mod tenant;
pub mod token;

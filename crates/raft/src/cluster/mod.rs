//! Bootstrap, operator calls, the rejoin check, recovery from damage and status.

mod admission;
pub(crate) mod committed;
mod confirmation;
pub(crate) mod cut;
pub(crate) mod damage;
pub(crate) mod erasing;
pub(crate) mod forming;
pub(crate) mod found;
pub(crate) mod handover;
pub(crate) mod hello;
pub(crate) mod jobs;
pub(crate) mod keeping;
mod level;
pub(crate) mod membership;
pub(crate) mod moving;
mod predecessor;
pub(crate) mod preference;
pub(crate) mod promise;
pub(crate) mod restore;
pub(crate) mod rollback;
pub(crate) mod secrets;
pub(crate) mod shared;
pub(crate) mod stall;
pub(crate) mod status;
pub(crate) mod topology;
pub(crate) mod vouch;

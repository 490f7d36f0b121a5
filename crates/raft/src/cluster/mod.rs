//! Bootstrap, operator calls, the rejoin check, recovery from damage and status.

pub(crate) mod address_updates;
mod admission;
pub(crate) mod bootstrap;
pub(crate) mod committed;
mod confirmation;
pub(crate) mod damage;
pub(crate) mod data_dir;
pub(crate) mod handover;
pub(crate) mod jobs;
pub(crate) mod key_erasure;
pub(crate) mod key_status;
mod level;
pub(crate) mod membership;
mod predecessor;
pub(crate) mod preference;
pub(crate) mod promise;
pub(crate) mod rejoin;
pub(crate) mod restore;
pub(crate) mod rollback;
pub(crate) mod secrets;
pub(crate) mod shared;
pub(crate) mod stall;
pub(crate) mod status;
pub(crate) mod status_poll;
pub(crate) mod topology;
pub(crate) mod truncated_tail;

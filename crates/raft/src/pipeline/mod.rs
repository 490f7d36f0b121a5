//! Proposals, read barriers, leadership and cluster time.

pub(crate) mod barrier;
pub(crate) mod cluster_time;
pub(crate) mod disk_guard;
pub(crate) mod forward;
pub(crate) mod leadership;
pub(crate) mod measured_time;
pub(crate) mod propose;
pub(crate) mod read_index;

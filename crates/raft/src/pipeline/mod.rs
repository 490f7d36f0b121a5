//! Proposals, read barriers, leadership and cluster time.

pub(crate) mod barrier;
pub(crate) mod cluster_time;
pub(crate) mod forward;
pub(crate) mod leadership;
pub(crate) mod measured_time;
pub(crate) mod propose;
pub(crate) mod read_index;
pub(crate) mod room;

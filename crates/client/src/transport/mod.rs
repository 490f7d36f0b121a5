//! From a command to its answer: connections, retries, failover, and the queue of reports that are sent until they are taken.

pub(crate) mod batch;
pub(crate) mod calls;
pub(crate) mod client;
pub(crate) mod cluster;
pub(crate) mod connector;
pub(crate) mod credential;
pub(crate) mod leader;
pub(crate) mod level;
pub(crate) mod link;
pub(crate) mod options;
pub(crate) mod outage;
pub(crate) mod reading;
pub(crate) mod report;
pub(crate) mod report_queue;
pub(crate) mod retry;
#[cfg(feature = "testing")]
pub(crate) mod scene;
pub(crate) mod session;
pub(crate) mod status;
pub(crate) mod telemetry;
pub(crate) mod waits;

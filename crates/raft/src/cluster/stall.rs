//! Reports stalled log writes.

use std::{sync::Weak, time::Duration};

use tokio::time::sleep;

use crate::{
    cluster::shared::{Consensus, Shared},
    running::members::STALL_CHECK_INTERVAL,
};

/// A stall is logged at this age, and again whenever its age has doubled.
const WARN_AFTER: Duration = Duration::from_secs(2);

impl Consensus {
    /// The age of the oldest log write that is still waiting for the disk.
    pub fn wal_stall(&self) -> Duration {
        self.shared.running.load().as_ref().map_or(Duration::ZERO, |running| running.log.stall())
    }
}

/// Background task that logs stalls, until the node is dropped.
pub(crate) async fn watch(shared: Weak<Shared>) {
    let mut warn_at = WARN_AFTER;
    loop {
        sleep(STALL_CHECK_INTERVAL).await;
        let Some(shared) = shared.upgrade() else { return };
        let stall = Consensus { shared }.wal_stall();
        if stall >= warn_at {
            warn_at = stall * 2;
            tracing::warn!(
                seconds = stall.as_secs(),
                "the disk is stalled: a log write or fsync has not returned; if this node leads, run `semel cluster transfer`"
            );
        } else if stall < WARN_AFTER && std::mem::replace(&mut warn_at, WARN_AFTER) > WARN_AFTER {
            tracing::info!("the disk is responding again");
        }
    }
}

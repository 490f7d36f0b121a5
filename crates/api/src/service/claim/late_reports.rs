//! A grace period for owners after an outage.
//!
//! Leases expire while the cluster is unavailable, so a retry or a resolver could overtake the queued report of an owner
//! that is alive. Such calls are delayed briefly. No answer changes, so safety does not depend on this.

use std::time::Duration;

use semel_core::refusal::Refusal;
use semel_records::{
    data::{RecordRef, Stored},
    rules::State,
};
use tokio::time::{Instant, sleep};

use crate::{
    admission::delay,
    service::replica::{Replica, log::Log},
};

/// Clients repeat a queued report every second, and give a call five.
const GRACE: Duration = Duration::from_secs(3);
const POLL: Duration = Duration::from_millis(50);

/// If the record's lease had expired when an outage ended, waits for its owner until [`GRACE`] after that.
pub(crate) async fn wait_for_late_report(replica: &Replica<impl Log>, record: &RecordRef) -> Result<(), Refusal> {
    let since_outage = || replica.log.since_outage().filter(|since| *since < GRACE);
    let lease_end = || match &replica.records.read().load(record)?.stored {
        Stored::InProgress(grant) if grant.begun.is_some() => Some(grant.deadline),
        _ => None,
    };
    if since_outage().is_none() || lease_end().is_none() {
        return Ok(());
    }
    // The outage may not be over yet. Boxed to keep the future of every other call small.
    let now = Box::pin(replica.log.barrier()).await?;
    let Some(since) = since_outage() else { return Ok(()) };
    let until = Instant::now() + (GRACE - since);
    while Instant::now() < until && lease_end().is_some_and(|end| Duration::from_millis(now.since_ms(end)) > since) {
        delay::announce(GRACE)?;
        Box::pin(sleep(POLL)).await;
    }
    Ok(())
}

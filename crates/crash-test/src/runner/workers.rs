//! Waits for the workers that finish durable functions.

use std::time::Duration;

use anyhow::Result;
use tokio::time::{Instant, sleep};

use super::Runner;
use crate::{
    call::Call,
    request::Request,
    verdict::{self, Finding},
};

const POLL: Duration = Duration::from_millis(100);
/// How often the clock is moved past a backoff. An idle worker asks for work once a second.
const SKIP_INTERVAL: Duration = Duration::from_millis(1500);
/// What is left of `--wait` once no worker has come.
const SHORT_WAIT: Duration = Duration::from_secs(5);

impl Runner<'_> {
    /// Whether a durable function is running. Moving the clock would then take its lease.
    pub(super) fn is_working(&self) -> bool {
        let (calls, skipped_at) = (self.store.relay.calls(), self.store.skipped_at());
        let is_running = |(at, claim): (usize, &Call)| {
            claim.grant().is_some_and(|grant| !grant.is_nested)
                && claim.at > skipped_at
                && !calls[at..].iter().any(|call| call.ends(claim))
        };
        let is_recent = calls.last().is_some_and(|call| call.at.elapsed() < SHORT_WAIT + self.baseline.duration);
        self.profile.is_durable && is_recent && calls.iter().enumerate().any(is_running)
    }

    /// Waits until the request and its optional steps are finished or held. Returns whether they are.
    pub(super) async fn wait_for_workers(&mut self) -> Result<bool> {
        let deadline = Instant::now() + self.worker_patience;
        while Instant::now() < deadline {
            let unsettled = self.store.unsettled().await?;
            if !self.is_working() {
                let is_held = unsettled.iter().any(|open| open.is_held && open.has_steps);
                if is_held || unsettled.iter().all(|open| open.is_held) {
                    return Ok(true);
                }
                if self.store.skipped_at().elapsed() > SKIP_INTERVAL {
                    self.store.expire_leases();
                }
            }
            sleep(POLL).await;
        }
        self.worker_patience = self.worker_patience.min(SHORT_WAIT + self.baseline.duration);
        Ok(false)
    }

    /// Leaves an interrupted request to the workers. Only then does the client ask for its result.
    pub(super) async fn abandon(&mut self, request: &Request) -> Result<Finding> {
        self.client.note("nobody retries");
        let (waited, is_finished) = (self.worker_patience, self.wait_for_workers().await?);
        let calls = self.store.relay.calls();
        let ending = self.retry(request).await?;
        let finding = self.judge(ending).await?;
        Ok(if is_finished || finding.verdict.is_failure() { finding } else { verdict::abandoned(&calls, waited) })
    }
}

//! Admission gate for claims. It refuses them for reasons outside the replicated state: something that the backup
//! shows, or a drain before a final backup.
//!
//! If every node restarts from an old disk, only the continuous backup can show that writes were lost. So a node with a
//! backup refuses claims until the backup is *accounted for*: someone has read it, and repaired whatever the cluster
//! lacks. That can be the node itself, a member that stayed up, or an operator who overrides the wait.
//!
//! Members report the highest position at which the backup was accounted for, and a node's wait ends once that reaches
//! the position that it is waiting for.

use std::{sync::OnceLock, time::Duration};

use semel_core::{
    id::{ClusterId, LineageId, Position},
    limits,
    refusal::{Code, Obstacle, Refusal},
};
use semel_records::{
    codec::Logged,
    data::{Command, Steering},
};
use tokio::{sync::watch, time::Instant};

use crate::base::inactive::Inactive;

/// How long one request pauses claims. If the drain's client dies, they resume.
const PAUSE: Duration = Duration::from_secs(5);
/// How long a command waits for the start-up check before it is refused.
const CHECK_WAIT: Duration = Duration::from_secs(1);

/// Why the gate is closed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Wait {
    /// The backup has not been read since start-up.
    Check,
    /// The backup has writes that the cluster lacks, and the quarantine for them has not begun. No operator can
    /// override this.
    Quarantine,
    /// Lost writes were found at this position, and the cancellations and stops among them have not been repeated yet.
    Repair(Position),
}

impl Wait {
    fn is_over(self, accounted: Option<Position>) -> bool {
        match self {
            Self::Check => accounted.is_some(),
            Self::Quarantine => false,
            Self::Repair(since) => accounted >= Some(since),
        }
    }
}

#[derive(Default)]
struct Reasons {
    wait: Option<Wait>,
    accounted: Option<Position>,
    /// Why the last attempt to end the wait has failed.
    failure: Option<String>,
    inactive: Option<Inactive>,
    paused_until: Option<Instant>,
}

impl Reasons {
    fn wait(&self) -> Option<Wait> {
        self.wait.filter(|wait| !wait.is_over(self.accounted))
    }

    /// Whether a command should wait briefly for the start-up check. That is pointless if the cluster is inactive or
    /// the check has failed, because it may then never finish.
    fn awaits_check(&self) -> bool {
        self.wait() == Some(Wait::Check) && self.inactive.is_none() && self.failure.is_none()
    }
}

/// Open by default. The leader consults it for every batch that it proposes.
#[derive(Default)]
pub struct Gate {
    reasons: watch::Sender<Reasons>,
    backup: OnceLock<[u8; 16]>,
}

impl Gate {
    /// Whether a closed gate refuses this command.
    pub fn guards(command: &Logged) -> bool {
        command.concerns_effect()
    }

    /// Sets the digest of the backup URL. That backup records which cluster of the lineage (the original cluster and
    /// its restores) is active.
    pub fn set_backup(&self, digest: [u8; 16]) {
        self.backup.get_or_init(|| digest);
    }

    pub(crate) fn has_backup(&self) -> bool {
        self.backup.get().is_some()
    }

    /// The lineage as clients see it. It differs between backup URLs, so they never follow a practice restore.
    pub fn advertised(&self, lineage: LineageId) -> LineageId {
        self.backup.get().map_or(lineage, |digest| LineageId(std::array::from_fn(|at| lineage.0[at] ^ digest[at])))
    }

    /// Closes the gate until this wait is over, or is replaced.
    pub fn begin_wait(&self, wait: Wait) {
        self.reasons.send_modify(|reasons| reasons.wait = Some(wait));
    }

    /// Why the gate is closed, if it is waiting for something.
    pub fn wait(&self) -> Option<Wait> {
        self.reasons.borrow().wait()
    }

    /// Records why the backup check failed, or `None` after a success.
    pub fn set_failure(&self, failure: Option<String>) {
        self.reasons.send_modify(|reasons| reasons.failure = failure);
    }

    /// Records that the backup was accounted for at this position.
    pub fn account(&self, position: Position) {
        self.reasons.send_if_modified(|reasons| {
            let before = reasons.accounted;
            reasons.accounted = before.max(Some(position));
            reasons.accounted != before
        });
    }

    /// The highest position at which the backup is known to have been accounted for.
    pub fn accounted(&self) -> Option<Position> {
        self.reasons.borrow().accounted
    }

    /// Marks this cluster as inactive, which closes the gate, while another cluster of its lineage is active.
    pub fn set_inactive(&self, inactive: Option<Inactive>) {
        self.reasons.send_modify(|reasons| reasons.inactive = inactive);
    }

    /// Whether a drain is holding claims back.
    pub(crate) fn is_paused(&self) -> bool {
        self.reasons.borrow().paused_until.is_some_and(|until| Instant::now() < until)
    }

    pub(crate) fn pause_claims(&self) {
        self.reasons.send_modify(|reasons| reasons.paused_until = Some(Instant::now() + PAUSE));
    }

    pub(crate) fn is_open(&self) -> bool {
        let reasons = self.reasons.borrow();
        reasons.wait().is_none() && reasons.inactive.is_none() && reasons.paused_until.is_none()
    }

    /// Whether this restored cluster is a copy of one that still runs, or the check has not ruled that out yet.
    pub(crate) fn may_be_copy(&self) -> bool {
        let reasons = self.reasons.borrow();
        reasons.inactive.map_or(reasons.wait() == Some(Wait::Check), |inactive| inactive.is_copy)
    }

    pub(crate) fn is_checking(&self) -> bool {
        self.reasons.borrow().awaits_check()
    }

    /// Gives the start-up check, which usually takes milliseconds, a moment to finish.
    pub(crate) async fn wait_for_check(&self) {
        if self.is_checking() {
            let mut reasons = self.reasons.subscribe();
            // Boxed, to keep the future of every call small.
            let _ = Box::pin(tokio::time::timeout(CHECK_WAIT, reasons.wait_for(|now| !now.awaits_check()))).await;
        }
    }

    pub(crate) fn check_active(&self, cluster_id: ClusterId) -> Result<(), Refusal> {
        match &self.reasons.borrow().inactive {
            Some(inactive) if inactive.cluster_id == cluster_id => refuse(&inactive.to_string()),
            _ => Ok(()),
        }
    }

    /// Refuses if the gate is closed. A drain's pause doesn't count, because the owners of running claims must still
    /// reach the node.
    pub(crate) fn check_ready(&self, cluster_id: ClusterId) -> Result<(), Refusal> {
        self.check_active(cluster_id)?;
        let reasons = self.reasons.borrow();
        match (reasons.wait(), &reasons.failure) {
            (None, _) => Ok(()),
            (Some(Wait::Check), None) => {
                refuse_for(Obstacle::CheckingBackup, "the node is checking its backup; retry shortly")
            }
            (Some(Wait::Check), Some(failure)) => refuse_for(
                Obstacle::WaitsForBackup,
                &format!(
                    "claims wait until the backup is read, because no node has stayed up, and only the backup can show that the \
                 disks are not old copies: {failure}. Make it reachable. If you are sure of the disks, run `semel \
                 cluster resume-claims`"
                ),
            ),
            (Some(Wait::Repair(_)), Some(failure)) => refuse_for(
                Obstacle::WaitsForBackup,
                &format!(
                    "claims wait until the cancellations and stops of lost writes are repeated: {failure}. Mend that, or repeat \
                 every `cancel` and `stop` since the gap's start and then run `semel cluster resume-claims`"
                ),
            ),
            (Some(Wait::Quarantine | Wait::Repair(_)), _) => {
                refuse("the backup has writes that this cluster lacks; retry once it has accounted for them")
            }
        }
    }

    pub(crate) fn admit(&self, cluster_id: ClusterId, command: &Logged) -> Result<(), Refusal> {
        let is_repairing = matches!(self.wait(), Some(Wait::Repair(_)));
        match is_repairing.then(|| command.command()) {
            // Let an operator repeat by hand the cancellations and stops that can't be read from the backup.
            Some(Command::Cancel(..) | Command::Steer(_, Steering::Stop)) => {
                return self.check_active(cluster_id);
            }
            // The quarantine must not end before the repair, because a node that starts afterwards would skip it.
            Some(Command::QuarantineEnded(_)) => self.check_ready(cluster_id)?,
            _ if command.concerns_effect() => self.check_ready(cluster_id)?,
            _ => {}
        }
        if command.has_request() && self.reasons.borrow().paused_until.is_some_and(|until| Instant::now() < until) {
            return refuse("the cluster takes no new claims while it prepares its final backup");
        }
        Ok(())
    }
}

fn refuse_for(obstacle: Obstacle, detail: &str) -> Result<(), Refusal> {
    refuse(detail).map_err(|refusal| refusal.because(obstacle))
}

fn refuse(detail: &str) -> Result<(), Refusal> {
    Err(Refusal::new(Code::Unavailable, detail.to_owned()).retry_after_ms(limits::RETRY_AFTER_UNAVAILABLE_MS))
}

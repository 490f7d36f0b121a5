//! Refuses claims for reasons that are not in the replicated state: what the backup shows, or a drain.

use std::{
    ptr,
    sync::{Arc, OnceLock, Weak},
    time::Duration,
};

use parking_lot::Mutex;
use semel_core::{
    id::{ClusterId, LineageId},
    limits,
    refusal::{Code, Refusal},
};
use semel_records::codec::packed::{CallerCommand, Command};
use tokio::{sync::watch, time::Instant};

use crate::base::inactive::Inactive;

/// How long one request pauses claims. If the drain's client dies, they resume.
const PAUSE: Duration = Duration::from_secs(5);
/// How long a command waits for the start-up check before it is refused.
const CHECK_WAIT: Duration = Duration::from_secs(1);

#[derive(Default, PartialEq)]
struct Reasons {
    is_checking: bool,
    is_rolled_back: bool,
    lacks_writes: bool,
    inactive: Option<Inactive>,
    paused_until: Option<Instant>,
}

impl Reasons {
    /// An inactive cluster's check may never end.
    fn awaits_check(&self) -> bool {
        self.is_checking && self.inactive.is_none()
    }
}

/// Open by default. The leader consults it for every batch that it proposes.
#[derive(Default)]
pub struct Gate {
    reasons: watch::Sender<Reasons>,
    backup: OnceLock<[u8; 16]>,
    exempt: Mutex<Vec<Weak<Command>>>,
}

impl Gate {
    /// The reason that a node gives during its start-up check.
    pub const CHECKING: &str = "the node is checking its backup; retry shortly";

    /// Whether a closed gate refuses this command.
    pub fn guards(command: &Command) -> bool {
        is_gated(command)
    }

    /// Sets the digest of the backup URL at which the lineage's active cluster is decided.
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

    /// Closed while the node has not looked at its backup since it started or its cluster became the active one.
    pub fn set_checking(&self, is_checking: bool) {
        self.reasons.send_modify(|reasons| reasons.is_checking = is_checking);
    }

    /// Closed from the detection of a rollback until the quarantine has begun, and the lost cancellations are repeated.
    pub fn set_rolled_back(&self, is_rolled_back: bool) {
        self.reasons.send_modify(|reasons| reasons.is_rolled_back = is_rolled_back);
    }

    /// Closed from the discovery of a predecessor's late writes until the quarantine covers them.
    pub fn set_lacks_writes(&self, lacks_writes: bool) {
        self.reasons.send_modify(|reasons| reasons.lacks_writes = lacks_writes);
    }

    /// Closed while another cluster of the lineage is active.
    pub fn set_inactive(&self, inactive: Option<Inactive>) {
        self.reasons.send_modify(|reasons| reasons.inactive = inactive);
    }

    /// Lets this command pass while the node checks or repairs its state, so that a lost cancellation or stop is repeated
    /// before any claim. The exemption stays on this node, so a follower must try again once the leader's gate is open.
    pub fn exempt(&self, command: &Arc<Command>) {
        let mut exempt = self.exempt.lock();
        exempt.retain(|one| one.strong_count() > 0);
        exempt.push(Arc::downgrade(command));
    }

    pub(crate) fn is_exempt(&self, command: &Command) -> bool {
        self.exempt.lock().iter().any(|one| ptr::eq(one.as_ptr(), command))
    }

    /// Whether a drain is holding claims back.
    pub(crate) fn is_paused(&self) -> bool {
        self.reasons.borrow().paused_until.is_some_and(|until| Instant::now() < until)
    }

    pub(crate) fn pause_claims(&self) {
        self.reasons.send_modify(|reasons| reasons.paused_until = Some(Instant::now() + PAUSE));
    }

    pub(crate) fn is_open(&self) -> bool {
        *self.reasons.borrow() == Reasons::default()
    }

    /// Whether a restored cluster is a copy, or may turn out to be one.
    pub(crate) fn may_be_copy(&self) -> bool {
        let reasons = self.reasons.borrow();
        reasons.inactive.map_or(reasons.is_checking, |inactive| inactive.is_copy)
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

    /// A pause does not count, because owners must still reach the node.
    pub(crate) fn check_ready(&self, cluster_id: ClusterId) -> Result<(), Refusal> {
        self.check_active(cluster_id)?;
        match *self.reasons.borrow() {
            Reasons { is_rolled_back: true, .. } => refuse("the disks were rolled back; the quarantine is starting"),
            Reasons { lacks_writes: true, .. } => {
                refuse("a superseded cluster has later writes; the quarantine is starting")
            }
            Reasons { is_checking: true, .. } => refuse(Self::CHECKING),
            _ => Ok(()),
        }
    }

    pub(crate) fn admit(&self, cluster_id: ClusterId, command: &Command) -> Result<(), Refusal> {
        if self.is_exempt(command) {
            return self.check_active(cluster_id);
        }
        if is_gated(command) {
            self.check_ready(cluster_id)?;
        }
        if is_claim(command) && self.reasons.borrow().paused_until.is_some_and(|until| Instant::now() < until) {
            return refuse("the cluster takes no new claims while it prepares its final backup");
        }
        Ok(())
    }
}

fn refuse(detail: &str) -> Result<(), Refusal> {
    Err(Refusal::new(Code::Unavailable, detail.to_owned()).retry_after_ms(limits::RETRY_AFTER_UNAVAILABLE_MS))
}

fn is_claim(command: &Command) -> bool {
    match command {
        Command::ByToken(by) => matches!(by.command, CallerCommand::Claim(_)),
        command => matches!(command, Command::Claim(_)),
    }
}

/// Whether a command can start or settle an effect. Administration always passes.
pub(crate) fn is_gated(command: &Command) -> bool {
    use CallerCommand::{Claim, Investigate, Owner, Resolve};
    match command {
        Command::ByToken(by) => matches!(by.command, Claim(_) | Owner(_) | Investigate(_) | Resolve(_)),
        Command::Claim(_) | Command::Owner(_) | Command::Investigate(_) | Command::Resolve(_) => true,
        _ => false,
    }
}

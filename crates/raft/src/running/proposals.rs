//! Proposal checks, and the commands that the cluster proposes itself, such as audit entries and feature-level
//! upgrades.
//!
//! A new kind of command waits for the feature level, which rises once an upgrade has reached every voter. After a disk
//! rollback, commands wait for rules D2 and D3 of `cluster::rollback`.

use std::{
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use semel_core::{
    id::{NodeId, Position, Time},
    json::Json,
    limits, planted,
    refusal::{Obstacle, Refusal},
};
use semel_records::{
    codec::{self, Logged, wire::Answers},
    data::{Command, Deed, Feature, FeatureRaised, NodeRetired, Noted, Restored},
    rules::{State, restore},
};
use semel_storage::{
    encryption::{Field, Keychain, Subject},
    store::records::Records,
};
use tokio::time::{Instant, sleep};

use crate::{
    base::{
        codec::message::{Endpoint, LeaderRequest, LeaderResponse, encode_propose},
        long_stop::confirms,
    },
    pipeline::{
        barrier::Barrier,
        forward::{Forward, left},
        propose::{Queue, unavailable, unknown, wrong_state},
    },
    running::members::Members,
};

/// Positions that are skipped to stay above the entries that either side has not applied yet.
const POSITION_MARGIN: u64 = 1 << 30;

pub(crate) fn diverged() -> Refusal {
    unavailable(
        "the members' logs have diverged because a disk was rolled back; see docs/operations/rolled-back-disk.md",
    )
}

/// Why a quarantine can't end while this member has diverged.
pub(crate) fn holds_lost_writes(node: NodeId) -> Refusal {
    wrong_state(format!(
        "node {node} holds acknowledged writes that the cluster has lost; save them and replace the node first \
         (docs/operations/rolled-back-disk.md)"
    ))
}

/// The proposal queue and the checks in front of it.
pub(crate) struct Proposals {
    pub queue: Queue,
    pub timeout: Duration,
    pub keys: Arc<Keychain>,
    pub(super) records: Arc<Records>,
    pub(super) forward: Arc<Forward>,
    pub(super) members: Arc<Members>,
}

impl Proposals {
    /// Whether the first command is applied.
    pub(crate) fn is_formed(&self) -> bool {
        self.records.read().globals().formed.is_some()
    }

    /// The cluster's feature level, which every voter supports.
    pub(crate) fn feature_level(&self) -> u32 {
        let state = self.records.read();
        match &state.globals().formed {
            Some(formed) => formed.feature_level,
            // Nothing is applied yet, so the cluster's level is unknown. Assume this node's own.
            None => self.forward.peers.understands.load(Ordering::Relaxed),
        }
    }

    /// Whether the cluster is ready for these commands. A new kind is proposed only once all voters understand it.
    pub(crate) fn check_feature_level(&self, commands: &[Arc<Logged>]) -> Result<(), Refusal> {
        self.check_divergence(commands)?;
        let level = self.feature_level();
        match commands.iter().all(|command| command.feature_level() <= level) {
            true => Ok(()),
            // The service saw the level before it built these commands, so this node is only behind.
            false if commands.iter().all(|command| command.concerns_effect()) => {
                Err(unavailable("the leader has not applied the cluster's upgrade yet; retry"))
            }
            false => Err(wrong_state("not every node supports this command yet; finish the upgrade")),
        }
    }

    /// The highest feature level that a member supports. `None` without a recent report.
    pub(crate) fn understood_by(&self, node: NodeId) -> Option<u32> {
        let peers = &self.forward.peers;
        match node == self.forward.identity.node_id {
            true => Some(peers.understands.load(Ordering::Relaxed)),
            false => peers.tracker.wall(node).and(peers.tracker.heard(node)).map(|heard| heard.hello.feature_level),
        }
    }

    /// On the leader: raises the feature level once every voter has reported that it supports a higher one.
    pub(crate) async fn raise_feature_level(&self) {
        let current = self.feature_level();
        if self.forward.leadership.role().leading.is_none() || !self.is_formed() {
            return;
        }
        let understood = |node| self.understood_by(node).unwrap_or(0);
        let level = match planted!(LevelRaisedEarly) {
            true => understood(self.forward.identity.node_id),
            false => self.members.voters().into_iter().map(understood).min().unwrap_or(0),
        };
        if level <= current {
            return;
        }
        tracing::info!(level, "all voters are upgraded; raising the feature level");
        let raised = Arc::new(Logged::from(Command::FeatureRaised(&FeatureRaised { level })));
        for ticket in self.queue.push(vec![raised]).unwrap_or_default() {
            if let Err(refusal) = ticket.answer(self.timeout).await {
                tracing::info!(%refusal, "could not raise the feature level; will retry");
            }
        }
    }

    /// The highest position of any diverged member, unless the cluster is already in quarantine for it.
    pub(crate) fn unquarantined_position(&self) -> Option<Position> {
        let lost = self.members.diverged().into_iter().map(|(_, position)| position).max()?;
        let state = self.records.read();
        // After a final backup nothing is granted, and starting a quarantine would allow writes again.
        let is_safe = state.ended().is_some()
            || state.globals().quarantine.is_some_and(|quarantine| quarantine.first_position > lost);
        (!is_safe).then_some(lost)
    }

    /// Enforces D2 and D3.
    pub(crate) fn check_divergence(&self, commands: &[Arc<Logged>]) -> Result<(), Refusal> {
        let Some((Endpoint { node_id, .. }, _)) = self.members.diverged().pop() else { return Ok(()) };
        if commands.iter().any(|command| matches!(command.admin_command(), Some(Command::QuarantineEnded(_)))) {
            return Err(holds_lost_writes(node_id));
        }
        let enters_quarantine = commands.first().is_some_and(|command| command.is_restore());
        if !enters_quarantine && self.unquarantined_position().is_some() { Err(diverged()) } else { Ok(()) }
    }

    /// Starts the same quarantine as a restore does, under the same cluster id. Followers propose it too, because the leader
    /// may not reach the other side. A duplicate is rejected, since its position is no longer far enough ahead.
    pub(crate) async fn enter_quarantine(
        &self,
        barrier: &Barrier,
        lost: Position,
        kept_until: Option<Time>,
        is_needed: impl FnOnce() -> bool,
    ) -> Result<(), Refusal> {
        barrier.pass().await?;
        // Read first: if the quarantine begins after the check, this position makes the command a duplicate.
        let globals = self.records.read().globals().clone();
        let Some(formed) = globals.formed.as_ref().filter(|_| is_needed()) else { return Ok(()) };
        let cipher = self.keys.cipher(&*self.records.read(), None)?;
        let gap = formed.limits.restore_position_gap.saturating_add(POSITION_MARGIN);
        let actor = cipher.seal(Field::AuditActor, Subject::Audit, b"disk-rollback".to_vec());
        let restored = Restored {
            cluster_id: formed.cluster_id,
            first_position: Position(lost.max(globals.position).0.saturating_add(gap)),
            gap_end: None,
            actor,
        };
        let restored = Logged::from(restore::command(&globals, restored, kept_until));
        // Below feature level 4, `Restored` clears the ids of removed nodes.
        let retired =
            globals.retired.into_iter().map(|node_id| Logged::from(Command::NodeRetired(&NodeRetired { node_id })));
        let commands = [restored].into_iter().chain(retired);
        for ticket in self.queue.push(commands.map(Arc::new).collect())? {
            ticket.answer(Duration::from_millis(limits::NOTE_MS)).await?.answer?;
        }
        tracing::error!("the cluster is now in quarantine: unknown keys may have run, and earlier fences are stale");
        Ok(())
    }

    /// Records an operator's action in the audit log, from any node. If the result is unknown it is proposed again,
    /// because a duplicate row is harmless and a missing one is not.
    pub(crate) async fn note(&self, deed: Deed, actor: &str, detail: &Json) -> Result<(), Refusal> {
        let cipher = self.keys.cipher(&*self.records.read(), None)?;
        let actor = cipher.seal(Field::AuditActor, Subject::Audit, actor.as_bytes().to_vec());
        let detail = cipher.seal(Field::AuditDetail, Subject::Audit, detail.to_text().into_bytes());
        let command = Arc::new(Logged::from(Command::Noted(&Noted { deed, actor, detail })));
        self.check_feature_level(std::slice::from_ref(&command))?;
        if let Some(leader) = self.members.successor_while_stalled() {
            return self.propose_at(leader, &command).await;
        }
        let until = Instant::now() + Duration::from_millis(limits::NOTE_MS);
        loop {
            let left = until.saturating_duration_since(Instant::now());
            let noted = match self.queue.push(vec![Arc::clone(&command)]) {
                Ok(mut tickets) => tickets.pop().expect("one command has one ticket").answer(left).await,
                Err(refusal) => Err(refusal),
            };
            match noted {
                Ok(applied) => return applied.answer.map(|_| ()),
                Err(refusal) if Instant::now() >= until => return Err(refusal),
                Err(_) => sleep(Duration::from_millis(limits::FORM_AGAIN_MS)).await,
            }
        }
    }

    /// Audits that an operator overrides a guard which blocks the cluster. Until an upgrade has reached every voter, the
    /// row has the older kind `leader_transferred`, because the override must work then too.
    pub(crate) async fn note_override(&self, guard: &str, actor: &str, detail: Json) -> Result<(), Refusal> {
        self.raise_feature_level().await;
        let has_kind = self.feature_level() >= Feature::Overrides.level();
        let deed = if has_kind { Deed::GuardOverridden } else { Deed::LeaderTransferred };
        self.note(deed, actor, &Json::object([("guard", guard.into()), ("detail", detail)])).await
    }

    /// On the leader: audits an operator's statement of the current time, and lets cluster time follow the clocks to it.
    pub(crate) async fn confirm_time(&self, stated: Time, actor: &str) -> Result<(), Refusal> {
        let leadership = &self.forward.leadership;
        // The leader compares the clocks only when it stamps an entry. Propose an empty one, so that `shown` below is
        // current. That tick is refused while the time is unconfirmed, which is expected here.
        match self.queue.tick(self.timeout).await {
            Err(refusal) if !refusal.is(Obstacle::TimeUnconfirmed) => return Err(refusal),
            _ => {}
        }
        let shown = leadership.unconfirmed().map_or_else(|| leadership.now(), |unconfirmed| unconfirmed.shown);
        if !confirms(stated, shown) {
            return Err(wrong_state(format!(
                "nothing was confirmed: the nodes' time is {}, not {}. Give the current time, or correct their clocks",
                shown.text(),
                stated.text()
            )));
        }
        self.note_override("clock", actor, Json::object([("time", Json::String(shown.text()))])).await?;
        // The confirmed interval then doesn't count as a stop, so it extends no deadline.
        leadership.measured.set(shown);
        self.queue.tick(self.timeout).await
    }

    /// Sends a command straight to `leader`, past this node's stalled queue.
    async fn propose_at(&self, leader: NodeId, command: &Logged) -> Result<(), Refusal> {
        let failed = || unknown("the new leader did not confirm the command");
        let at_most = Duration::from_millis(limits::NOTE_MS);
        // Forwarded commands have no version byte.
        let body = encode_propose(at_most, &[codec::encode(command).slice(1..)]);
        let response = self.forward.client(leader).ok_or_else(failed)?.propose(body, at_most).await;
        match LeaderResponse::<(u64, Answers)>::decode(&response.map_err(|_| failed())?) {
            Ok(LeaderResponse::Done((_, mut answers))) => answers.pop().ok_or_else(failed)??.answer.map(drop),
            Ok(LeaderResponse::Refused(refusal)) => Err(refusal),
            _ => Err(failed()),
        }
    }

    /// On the leader: pauses claims, and waits for those that were already proposed.
    pub(crate) async fn pause_claims(&self) -> Result<(), Refusal> {
        self.forward.peers.gate.pause_claims();
        self.queue.tick(self.timeout).await
    }

    /// Asks the leader to advance applied time to `to`, and waits until this node has applied that.
    pub(crate) async fn tick_there(&self, to: Time) -> Result<(), Refusal> {
        let until = Instant::now() + self.timeout;
        match self.forward.ask(&LeaderRequest::Tick { to }, left(until), true).await? {
            Some((index, _)) => self.forward.applied_here(index, left(until)).await,
            None => self.queue.tick(left(until)).await,
        }
    }
}

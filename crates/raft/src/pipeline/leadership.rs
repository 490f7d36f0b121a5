//! Leadership tracking: which node is the leader, and cluster time during this node's terms.

use std::{
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use openraft::{ReadPolicy, async_runtime::WatchReceiver};
use parking_lot::Mutex;
use semel_core::{
    id::{NodeId, Time},
    limits, planted,
    refusal::{Obstacle, Refusal},
};
use semel_records::data::Leads;
use semel_runtime::{
    clock::{Clock, Monotonic},
    metrics::Metrics,
};
use tokio::sync::watch;

use crate::{
    base::{long_stop::Unconfirmed, types::LeaderId},
    pipeline::{
        cluster_time::{ClusterTime, Comparison, ReferenceClock, quorum_time},
        measured_time::MeasuredTime,
        propose::unavailable,
    },
    storage::{log_store::Progress, state_machine::Raft},
    transport::peer_tracker::Peers,
};

/// This node's view of who leads.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Role {
    /// This node's term, if it is the leader.
    pub leading: Option<LeaderId>,
    /// The current leader, which may be this node.
    pub leader: Option<NodeId>,
}

/// Where the leader is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Lead {
    /// It is this node.
    Here,
    /// It is this other node.
    There(NodeId),
}

/// The cluster time of this node's latest term as leader.
struct Term {
    leader: LeaderId,
    time: ClusterTime,
    /// Set while the wall clocks show a stop of the cluster that is too long to believe. Cluster time doesn't follow
    /// them until an operator confirms the time, or the clocks are corrected (T5).
    unconfirmed: Option<Unconfirmed>,
}

/// A jump of cluster time over a stop of the cluster. It takes effect only once that stop is logged (T5).
pub(crate) struct Jump {
    pub leader: LeaderId,
    /// The time at which the stop ended.
    pub to: Time,
    pub stop_ms: u64,
    time: ClusterTime,
}

/// The result of timestamping the leader's next entry.
pub(crate) enum Stamp {
    /// The entry gets this term and time.
    At(LeaderId, Time),
    /// The leader must first log a stop, and then call [`Leadership::follow`].
    Stopped(Jump),
}

/// Tracks the leader, and keeps cluster time while this node leads.
pub(crate) struct Leadership {
    node_id: NodeId,
    clock: Arc<dyn Clock>,
    reference: ReferenceClock,
    pub measured: Arc<MeasuredTime>,
    metrics: Arc<Metrics>,
    progress: Arc<Progress>,
    peers: Arc<Peers>,
    role: watch::Sender<Role>,
    term: Mutex<Option<Term>>,
    /// When this node became the leader.
    led_since: Mutex<Option<Monotonic>>,
    /// The highest time that a leader has sent with a read barrier, in ms. It keeps time from going back between reads.
    learnt: AtomicU64,
    /// The last time that a leader reported, and when it arrived.
    told: Mutex<Option<(Time, Monotonic)>>,
    /// When a read barrier last showed that the leader has a quorum.
    confirmed: Mutex<Option<Monotonic>>,
    /// The last known leader. `changes` counts how often it has changed.
    last_leader: Mutex<Option<NodeId>>,
    changes: AtomicU64,
}

impl Leadership {
    pub(crate) fn new(
        node_id: NodeId,
        clock: Arc<dyn Clock>,
        measured: Arc<MeasuredTime>,
        progress: Arc<Progress>,
        peers: Arc<Peers>,
        metrics: Arc<Metrics>,
    ) -> Self {
        Self {
            node_id,
            reference: ReferenceClock { wall: clock.wall(), at: clock.monotonic(), uptime: clock.uptime() },
            measured,
            metrics,
            clock,
            progress,
            peers,
            role: watch::Sender::new(Role::default()),
            term: Mutex::new(None),
            led_since: Mutex::new(None),
            learnt: AtomicU64::new(0),
            told: Mutex::new(None),
            confirmed: Mutex::new(None),
            last_leader: Mutex::new(None),
            changes: AtomicU64::new(0),
        }
    }

    /// Who leads now.
    pub(crate) fn role(&self) -> Role {
        *self.role.borrow()
    }

    /// Subscribes to changes of the role.
    pub(crate) fn roles(&self) -> watch::Receiver<Role> {
        self.role.subscribe()
    }

    /// Whether this leader needs a tick just to log the time: it has stamped no entry yet, or its wall clock has moved
    /// relative to cluster time since the last comparison, as after system sleep.
    pub(crate) fn wants_entry(&self) -> bool {
        let Some(leader) = self.role().leading else { return false };
        let (at, wall) = (self.clock.monotonic(), self.clock.wall());
        match &*self.term.lock() {
            Some(term) if term.leader == leader => term.time.is_left_behind(at, wall),
            _ => true,
        }
    }

    /// On the leader: how far the slowest and the fastest of the members' wall clocks are ahead of cluster time (R27).
    pub(crate) fn leads(&self) -> Option<Leads> {
        let leader = self.role().leading?;
        let (at, wall) = (self.clock.monotonic(), self.clock.wall());
        // Don't log unconfirmed clocks: R27 would count their readings even after they are corrected.
        let keeps_time = |term: &&Term| term.leader == leader && term.unconfirmed.is_none();
        let now = self.term.lock().as_ref().filter(keeps_time)?.time.now(at);
        let (slowest, fastest) = self.peers.tracker.wall_bounds(wall);
        Some(Leads { least_ms: ahead_ms(slowest, now), most_ms: ahead_ms(fastest, now) })
    }

    /// Records the current leader.
    pub(crate) fn set_role(&self, role: Role) {
        if role.leading != self.role().leading {
            *self.led_since.lock() = role.leading.map(|_| self.clock.monotonic());
        }
        if let Some(leader) = role.leader
            && self.last_leader.lock().replace(leader) != Some(leader)
        {
            self.changes.fetch_add(1, Ordering::Relaxed);
        }
        self.role.send_if_modified(|known| std::mem::replace(known, role) != role);
    }

    /// On the leader: the rate of cluster time, in thousandths of the monotonic clock's.
    pub(crate) fn time_rate(&self) -> Option<u64> {
        let leader = self.role().leading?;
        let term = self.term.lock();
        term.as_ref().filter(|term| term.leader == leader).map(|term| term.time.rate(self.clock.monotonic()))
    }

    /// The number of leader changes that this node has seen.
    pub(crate) fn changes(&self) -> u64 {
        self.changes.load(Ordering::Relaxed)
    }

    /// How long this node has been the leader.
    pub(crate) fn led_for(&self) -> Option<Duration> {
        let since = *self.led_since.lock();
        since.map(|since| self.clock.monotonic().saturating_sub(since))
    }

    /// Records the cluster time that a leader has reported, even if that leader may have been deposed. A follower
    /// estimates the current time from it. If this node becomes the leader, the report helps to bound how far its time
    /// may jump.
    pub(crate) fn hear(&self, time: Time) {
        *self.told.lock() = Some((time, self.clock.monotonic()));
    }

    /// Records the time that the leader sent with a read barrier. This node's time never falls below it again.
    pub(crate) fn learn(&self, time: Time) {
        self.hear(time);
        *self.confirmed.lock() = Some(self.clock.monotonic());
        self.learnt.fetch_max(time.0, Ordering::AcqRel);
    }

    /// Whether a read barrier has confirmed the leader `within` this time.
    pub(crate) fn was_confirmed(&self, within: Duration) -> bool {
        let at = *self.confirmed.lock();
        at.is_some_and(|at| self.clock.monotonic().saturating_sub(at) <= within)
    }

    /// Waits up to `at_most` for a leader, and refuses if there is none.
    pub(crate) async fn lead(&self, at_most: Duration) -> Result<Lead, Refusal> {
        if self.role.borrow().leading.is_some() {
            return Ok(Lead::Here);
        }
        let mut roles = self.role.subscribe();
        let known = roles.wait_for(|role| role.leading.is_some() || role.leader.is_some_and(|id| id != self.node_id));
        let known = match tokio::time::timeout(at_most, known).await {
            Ok(role) => role.map(|role| *role).unwrap_or_default(),
            Err(_) => Role::default(),
        };
        match (known.leading, known.leader) {
            (Some(_), _) => Ok(Lead::Here),
            (None, Some(node)) => Ok(Lead::There(node)),
            (None, None) => Err(unavailable("the cluster has no leader at the moment; retry")),
        }
    }

    /// Cluster time. On the leader it is current. On a follower it is the last applied time, or a later one from a read
    /// barrier. It is never below the last applied time.
    pub(crate) fn now(&self) -> Time {
        let applied = self.progress.applied_time().max(Time(self.learnt.load(Ordering::Acquire)));
        match &*self.term.lock() {
            Some(term) if self.role.borrow().leading == Some(term.leader) => {
                term.time.now(self.clock.monotonic()).max(applied)
            }
            _ if planted!(FollowerJudgesLease) => applied.max(self.clock.wall()),
            _ => applied,
        }
    }

    /// Like [`Self::now`], but it keeps running on a follower that applies nothing.
    pub(crate) fn estimated_now(&self) -> Time {
        let heard = self.role().leading.is_none().then(|| self.last_heard()).flatten();
        self.now().max(heard.unwrap_or_default())
    }

    /// How far this node's wall clock is ahead of cluster time, in ms.
    pub(crate) fn clock_offset_ms(&self) -> i64 {
        self.offset_ms(self.clock.wall())
    }

    /// How far a wall-clock reading is ahead of cluster time, in ms.
    pub(crate) fn offset_ms(&self, wall: Time) -> i64 {
        ahead_ms(wall, self.estimated_now())
    }

    /// The term in which this node leads, and the time for its next entry.
    pub(crate) async fn stamp(&self, raft: &Raft) -> Result<Stamp, Refusal> {
        let Some(leader) = self.role().leading else { return Err(unavailable("this node is not the leader")) };
        let is_new = self.term.lock().as_ref().is_none_or(|term| term.leader != leader);
        if is_new {
            self.begin(raft, leader).await?;
        }
        let (at, wall) = (self.clock.monotonic(), self.clock.wall());
        let mut term = self.term.lock();
        let Some(term) = term.as_mut() else { return Err(unavailable("this node is not the leader")) };
        term.time.applied(self.progress.applied_time());
        if term.time.wants_comparison(at, wall)
            && let Some(jump) = self.compare(term, at, wall, quorum_time(&self.voters_clocks(raft, wall)))
        {
            return Ok(Stamp::Stopped(jump));
        }
        Ok(Stamp::At(leader, if planted!(LeaderStampsWallClock) { wall } else { term.time.now(at) }))
    }

    /// Lets time jump over a stop that has been logged, and returns the current time.
    pub(crate) fn follow(&self, jump: Jump) -> Time {
        let now = jump.time.now(self.clock.monotonic());
        if let Some(term) = self.term.lock().as_mut().filter(|term| term.leader == jump.leader) {
            tracing::info!(stop_ms = jump.stop_ms, "the cluster was stopped; cluster time follows the clocks");
            (term.time, term.unconfirmed) = (jump.time, None);
            self.measured.set(now);
            self.hear(now);
        }
        now
    }

    /// On the leader: the long stop that waits for an operator's confirmation, if there is one (T5). It is updated only
    /// when [`Self::stamp`] compares the clocks.
    pub(crate) fn unconfirmed(&self) -> Option<Unconfirmed> {
        let leader = self.role().leading?;
        self.term.lock().as_ref().filter(|term| term.leader == leader)?.unconfirmed
    }

    /// Refuses a read on the leader while the time waits for a confirmation, or may be about to (T5).
    pub(crate) fn check_read(&self, raft: &Raft) -> Result<(), Refusal> {
        let leader = self.role().leading;
        match self.term.lock().as_ref().filter(|term| Some(term.leader) == leader) {
            Some(Term { unconfirmed: Some(unconfirmed), .. }) => return Err(time_unconfirmed(*unconfirmed)),
            Some(term) if !term.time.is_fresh() => return Ok(()),
            _ => {}
        }
        let wall = self.clock.wall();
        let quorum = quorum_time(&self.voters_clocks(raft, wall));
        let shown = if quorum == Time::default() { wall } else { quorum };
        let followed = self.measured.stop_ms(self.progress.applied_time(), shown);
        followed.map(drop).map_err(|_| unavailable("the new leader has not compared the clocks yet; retry"))
    }

    /// Adopts the measured time that the leader has reported.
    pub(crate) fn copy_measured(&self, measured: Time) {
        if self.role().leading.is_none() {
            self.measured.set(measured);
        }
    }

    /// Adjusts cluster time to the quorum's wall clocks, and reports jumps and steps. A jump over a stop of the cluster
    /// is returned instead of being made, because the caller must log the stop first (T5).
    fn compare(&self, term: &mut Term, at: Monotonic, wall: Time, quorum: Time) -> Option<Jump> {
        let has_quorum = quorum != Time::default();
        if !has_quorum && term.unconfirmed.is_some() {
            return None;
        }
        let (mut time, before, is_first) = (term.time.clone(), term.time.now(at), term.time.is_fresh());
        let own = self.reference.now(at, self.clock.uptime());
        let reference = match self.last_heard() {
            _ if planted!(ClockStepFollowed) => quorum,
            // After a restart of the whole cluster, only the wall clocks know how long it was down.
            None => quorum,
            Some(heard) if is_first => heard.max(own),
            Some(_) => own,
        };
        let comparison = time.compare(at, wall, quorum, reference);
        let now = time.now(at);
        // Without a quorum's clock readings, a new leader looks for a long stop by its own wall clock. Otherwise it
        // would continue from the last logged time, and give its grants times that are far in the past.
        match self.measured.stop_ms(before, if is_first && !has_quorum { wall } else { now }) {
            Err(unconfirmed) => {
                if term.unconfirmed.replace(unconfirmed).is_none() {
                    tracing::error!("{}", time_unconfirmed(unconfirmed).detail);
                }
                // Reset it like a new leader's time, so that the clocks are compared again before every entry.
                term.time = ClusterTime::new(before, at);
                return None;
            }
            Ok(stop_ms) if has_quorum && stop_ms > limits::TIME_JUMP_MS => {
                return Some(Jump { leader: term.leader, to: now, stop_ms, time });
            }
            Ok(_) if has_quorum => {
                self.measured.set(now);
                self.hear(now);
            }
            Ok(_) => {}
        }
        term.time = time;
        if term.unconfirmed.take().is_some() {
            tracing::info!(cluster_time = %now.text(), "the time is confirmed or the clocks are corrected; serving again");
        }
        match comparison {
            Comparison::Runs => {}
            Comparison::Jumped { by_ms } if is_first => {
                tracing::debug!(by_ms, "cluster time advanced by the time without a leader")
            }
            Comparison::Jumped { by_ms } => {
                tracing::warn!(by_ms, "cluster time fell behind, as after system sleep, and jumped forward")
            }
            Comparison::StepIgnored => {
                self.metrics.clock_steps.inc();
                tracing::warn!(
                    wall_clock = %quorum.text(),
                    cluster_time = %now.text(),
                    "the wall clock jumped; ignoring the step so that leases and windows keep their length. If the \
                     clock is wrong, correct it before restarting. If it is right, restart the nodes to adopt it"
                );
            }
        }
        None
    }

    /// The last cluster time heard from a leader, advanced by this node's monotonic clock.
    fn last_heard(&self) -> Option<Time> {
        let (time, at) = (*self.told.lock())?;
        let since = self.clock.monotonic().saturating_sub(at);
        Some(time.plus_ms(u64::try_from(since.as_millis()).unwrap_or(u64::MAX)))
    }

    /// Starts the cluster time of a new term. It continues from the applied time, so first wait until all entries of
    /// earlier leaders are applied.
    async fn begin(&self, raft: &Raft, leader: LeaderId) -> Result<(), Refusal> {
        let not_yet = |_| unavailable("the new leader has not applied everything yet");
        let linearizer = raft.get_read_linearizer(ReadPolicy::ReadIndex).await.map_err(|_| not_yet(()))?;
        let at_most = Duration::from_millis(limits::LEADER_WAIT_MS);
        let ready = linearizer.try_await_ready(raft, Some(at_most)).await.map_err(|_| not_yet(()))?;
        ready.map_err(|_| not_yet(()))?;
        self.hear_clocks(raft).await;
        let time = ClusterTime::new(self.progress.applied_time(), self.clock.monotonic());
        *self.term.lock() = Some(Term { leader, time, unconfirmed: None });
        Ok(())
    }

    /// Waits briefly for clock readings from a quorum. A new leader compares clocks before its first grant, and with
    /// too few readings the quorum time would be too early.
    async fn hear_clocks(&self, raft: &Raft) {
        let until = tokio::time::Instant::now() + Duration::from_millis(limits::PEER_ANSWER_MS);
        let is_known = || {
            let sets = self.voters_clocks(raft, self.clock.wall());
            sets.iter().all(|set| set.iter().flatten().count() > set.len() / 2)
        };
        while !is_known() && tokio::time::Instant::now() < until {
            self.peers.tracker.wanted.notify_one();
            tokio::time::sleep(Duration::from_millis(limits::FORWARD_PAUSE_MS)).await;
        }
    }

    /// What the wall clocks of the voters show, a list for each set of voters.
    fn voters_clocks(&self, raft: &Raft, own_wall: Time) -> Vec<Vec<Option<Time>>> {
        let metrics = raft.server_metrics();
        let membership = metrics.borrow_watched().membership_config.clone();
        let clock = |node: &NodeId| match *node == self.node_id {
            true => Some(own_wall),
            false => self.peers.tracker.wall(*node),
        };
        membership.membership().get_joint_config().iter().map(|set| set.iter().map(clock).collect()).collect()
    }
}

/// The error for every call while a long stop waits for an operator's confirmation (T5). A quick retry wouldn't help,
/// so a follower passes it on to its caller.
pub(crate) fn time_unconfirmed(unconfirmed: Unconfirmed) -> Refusal {
    let time = unconfirmed.time_text();
    let detail = format!("{unconfirmed}. If they are right, run `semel cluster confirm-time {time}`");
    Refusal { detail: detail.into(), ..unavailable("") }.because(Obstacle::TimeUnconfirmed)
}

fn ahead_ms(wall: Time, of: Time) -> i64 {
    let ms = |span: u64| i64::try_from(span).unwrap_or(i64::MAX);
    ms(wall.since_ms(of)) - ms(of.since_ms(wall))
}

//! Peer tracker: each member's last status, wall clock, round-trip time and acknowledgements.
//!
//! Every node polls every member once a second ([`Hello`]). It also records what each member has acknowledged: in
//! votes, in responses to appends, and in reports of its own log. These *peer marks* are written to this node's log at
//! most a second late. If the member restarts from an older disk, they make its rejoin check fail, so it doesn't vote.
//!
//! The reports matter because a leader acknowledges nothing to anyone. Without them, the one member that answers its
//! rejoin check might know nothing of the entries that it committed with another.

use std::{
    collections::{BTreeMap, VecDeque},
    sync::{
        Arc,
        atomic::{AtomicU32, AtomicU64, Ordering},
    },
    time::Duration,
};

use parking_lot::Mutex;
use semel_core::{
    id::{DiskId, NodeId, Position, Time},
    limits,
};
use semel_runtime::clock::{Clock, Monotonic};
use semel_storage::{
    progress::Jobs,
    wal::{PeerMark, Wal, WalError},
};
use tokio::{sync::Notify, time::Instant};

use crate::{
    base::{
        codec::{
            mark,
            message::{Acknowledged, Endpoint, Envelope, Hello, NodeState},
        },
        gate::Gate,
        placement::Candidacy,
        types::{LogId, StaticTokens, StoredMembership, Vote},
    },
    storage::{history::History, log_store::stop_if_failed},
    transport::{network::commits::Awaiting, peer::member::PeerConnections},
};

/// How long [`Peers::prefer_log`] holds. It must end, because the entry may be uncommitted and since truncated.
const PREFERENCE_TTL: Duration = Duration::from_secs(30);

/// A member's round-trip time is the shortest of this many polls, which leaves out queueing and pauses.
const ROUND_TRIP_SAMPLES: usize = 5;

/// The connections to the other members, and the state that this node shares with the code that talks to them.
pub(crate) struct Peers {
    pub book: PeerConnections,
    pub tracker: PeerTracker,
    pub holds: Arc<Holds>,
    /// This node's long-running jobs, whose progress members can query.
    pub jobs: Arc<Jobs>,
    pub history: Arc<History>,
    pub gate: Gate,
    pub candidacy: Mutex<Candidacy>,
    /// The digest of this node's token file.
    pub static_tokens: Mutex<Option<StaticTokens>>,
    /// The last log id that a candidate needs for this node's vote, and when that condition expires.
    preferred: Mutex<Option<(LogId, Instant)>>,
    /// Like `preferred`, but without an expiry. Set while this node may lack entries that it has acknowledged.
    required: Mutex<Option<LogId>>,
    pub awaiting: Awaiting,
    /// The highest feature level that this node understands.
    pub understands: AtomicU32,
    /// A report of damage that has not been handled yet.
    damage: Mutex<Option<String>>,
    found: Notify,
}

impl Peers {
    pub(crate) fn new(book: PeerConnections, tracker: PeerTracker, feature_level: u32) -> Self {
        let understands = AtomicU32::new(feature_level);
        Self {
            book,
            tracker,
            holds: Arc::default(),
            jobs: Arc::default(),
            history: Arc::default(),
            gate: Gate::default(),
            candidacy: Mutex::default(),
            static_tokens: Mutex::default(),
            preferred: Mutex::default(),
            required: Mutex::default(),
            awaiting: Awaiting::default(),
            understands,
            damage: Mutex::default(),
            found: Notify::new(),
        }
    }

    /// Compares a member's commit history with this node's. One that has diverged counts as unreachable.
    pub(crate) fn diverges(&self, member: Endpoint, hello: &Hello) -> bool {
        let has_diverged = self.history.compare(member, hello);
        if has_diverged {
            self.tracker.keep(|node| node != member.node_id);
        }
        has_diverged
    }

    /// For a limited time, votes only for candidates whose log reaches `last`. Those entries may be committed without
    /// their holder knowing it.
    pub(crate) fn prefer_log(&self, last: Option<LogId>) {
        *self.preferred.lock() = last.map(|last| (last, Instant::now() + PREFERENCE_TTL));
    }

    /// Votes only for candidates whose log reaches `last`, until this is called again.
    pub(crate) fn require_log(&self, last: Option<LogId>) {
        *self.required.lock() = last;
    }

    pub(crate) fn required_log(&self) -> Option<LogId> {
        *self.required.lock()
    }

    /// Whether a candidate with this log has every commit that this node has heard of. One that doesn't could win only
    /// with the vote of a rolled-back disk.
    pub(crate) fn may_lead(&self, last: Option<LogId>) -> bool {
        let preferred = self.preferred.lock().filter(|(_, until)| Instant::now() < *until).map(|(id, _)| id);
        last >= self.history.newest_known().max(preferred).max(self.required_log())
    }

    /// Reports that this node's data is damaged, and must not be used any further.
    pub(crate) fn report(&self, damage: String) {
        tracing::error!(%damage, "this node's data is damaged");
        *self.damage.lock() = Some(damage);
        self.found.notify_one();
    }

    /// Waits for a report of damage.
    pub(crate) async fn reported(&self) -> String {
        loop {
            if let Some(damage) = self.damage.lock().take() {
                return damage;
            }
            self.found.notified().await;
        }
    }
}

/// A member's last status report.
#[derive(Clone, Debug)]
pub(crate) struct LastReport {
    /// When it was made, by this node's monotonic clock.
    pub at: Monotonic,
    pub disk_id: DiskId,
    pub hello: Arc<Hello>,
}

#[derive(Default)]
struct Known {
    heard: BTreeMap<NodeId, LastReport>,
    /// Nodes that answer at a member's address with another disk id: when each did, and its state.
    strangers: BTreeMap<NodeId, (Monotonic, NodeState)>,
    /// How many status polls in a row each member has not answered at its address.
    missed_polls: BTreeMap<NodeId, u32>,
    /// How long the last answered polls took, newest first.
    round_trips: BTreeMap<NodeId, VecDeque<Duration>>,
    /// The wall clock in each member's last answer to a poll, when that answer arrived, and how long the poll took.
    polled: BTreeMap<NodeId, (Time, Monotonic, Duration)>,
    /// The peer marks: each member's disk id, what it has acknowledged, and whether that has been written to the log.
    marks: BTreeMap<NodeId, (DiskId, Acknowledged, bool)>,
    /// The newest membership that any node of the cluster has reported.
    newest: StoredMembership,
}

/// What this node has observed of the other members.
pub(crate) struct PeerTracker {
    clock: Arc<dyn Clock>,
    known: Mutex<Known>,
    /// Notify this to start the next status poll immediately.
    pub wanted: Notify,
    /// The size of this node's store, as of the last poll.
    pub disk_bytes: AtomicU64,
    /// The position up to which this node has erased destroyed keys from its disk.
    erased: AtomicU64,
}

impl PeerTracker {
    pub(crate) fn new(clock: Arc<dyn Clock>) -> Self {
        Self {
            clock,
            known: Mutex::default(),
            wanted: Notify::new(),
            disk_bytes: AtomicU64::new(0),
            erased: AtomicU64::new(0),
        }
    }

    /// The position up to which this node has erased destroyed keys from its disk.
    pub(crate) fn erased(&self) -> Position {
        Position(self.erased.load(Ordering::Acquire))
    }

    /// Records that destroyed keys are erased up to `position`.
    pub(crate) fn is_erased_to(&self, position: Position) {
        self.erased.store(position.0, Ordering::Release);
    }

    /// Records a member's status report, made at `at`.
    pub(crate) fn note(&self, at: Monotonic, envelope: &Envelope, hello: Hello) {
        let heard = LastReport { at, disk_id: envelope.from.disk_id, hello: Arc::new(hello) };
        self.known.lock().heard.insert(envelope.from.node_id, heard);
    }

    /// Records a membership that a node of this cluster has reported, whatever its disk id.
    pub(crate) fn told_of(&self, membership: &StoredMembership) {
        let mut known = self.known.lock();
        if membership.log_id() > known.newest.log_id() {
            known.newest.clone_from(membership);
        }
    }

    /// Records the state of a node that answered at a member's address with another disk id, or none.
    pub(crate) fn note_stranger(&self, node: NodeId, state: NodeState) {
        self.known.lock().strangers.insert(node, (self.clock.monotonic(), state));
    }

    /// The state of a node that recently answered at this member's address without the member's disk.
    pub(crate) fn stranger(&self, node: NodeId) -> Option<NodeState> {
        let known = self.known.lock();
        let (at, state) = *known.strangers.get(&node)?;
        let age = self.clock.monotonic().saturating_sub(at);
        (age <= Duration::from_millis(limits::HELLO_FRESH_MS)).then_some(state)
    }

    /// Notes whether a member has answered this node's status poll.
    pub(crate) fn note_poll(&self, node: NodeId, has_answered: bool) {
        let mut known = self.known.lock();
        let missed = known.missed_polls.entry(node).or_default();
        *missed = if has_answered { 0 } else { missed.saturating_add(1) };
    }

    /// Notes how long a member took to answer a status poll just now, and what its wall clock showed.
    pub(crate) fn note_answer(&self, node: NodeId, round_trip: Duration, wall: Time) {
        let mut known = self.known.lock();
        known.polled.insert(node, (wall, self.clock.monotonic(), round_trip));
        let samples = known.round_trips.entry(node).or_default();
        samples.push_front(round_trip);
        samples.truncate(ROUND_TRIP_SAMPLES);
    }

    /// The round-trip time to a member that answers polls.
    pub(crate) fn round_trip(&self, node: NodeId) -> Option<Duration> {
        let shortest = self.known.lock().round_trips.get(&node)?.iter().copied().min();
        shortest.filter(|_| self.answers_polls(node))
    }

    /// The status of a member that is reachable now.
    pub(crate) fn current(&self, node: NodeId) -> Option<Arc<Hello>> {
        let is_current = self.answers_polls(node) && self.is_reachable(node, REACHABLE_MIN);
        self.heard(node).filter(|_| is_current).map(|heard| heard.hello)
    }

    /// Whether a member answered one of the last two polls. One that has moved still calls, but can't be called.
    pub(crate) fn answers_polls(&self, node: NodeId) -> bool {
        self.known.lock().missed_polls.get(&node).is_none_or(|missed| *missed < 2)
    }

    /// The newest membership that any node of the cluster has reported.
    pub(crate) fn newest_membership(&self) -> StoredMembership {
        self.known.lock().newest.clone()
    }

    /// A member's last status report.
    pub(crate) fn heard(&self, node: NodeId) -> Option<LastReport> {
        self.known.lock().heard.get(&node).cloned()
    }

    /// Whether a member has reported `within` this time.
    pub(crate) fn is_reachable(&self, node: NodeId, within: Duration) -> bool {
        self.age(node).is_some_and(|age| age <= within)
    }

    /// The age of a member's last report.
    pub(crate) fn age(&self, node: NodeId) -> Option<Duration> {
        let at = self.known.lock().heard.get(&node)?.at;
        Some(self.clock.monotonic().saturating_sub(at))
    }

    /// Estimates a member's current wall-clock time, if it has reported recently.
    pub(crate) fn wall(&self, node: NodeId) -> Option<Time> {
        let now = self.clock.monotonic();
        let known = self.known.lock();
        let heard = known.heard.get(&node)?;
        let age = now.saturating_sub(heard.at);
        let is_fresh = age <= Duration::from_millis(limits::HELLO_FRESH_MS);
        is_fresh.then(|| heard.hello.wall.plus_ms(u64::try_from(age.as_millis()).unwrap_or(u64::MAX)))
    }

    /// The slowest and the fastest of this node's wall clock and those of the members that answered lately. A member
    /// counts only beyond the error of its reading, so that a slow poll doesn't make a right clock look wrong.
    pub(crate) fn wall_bounds(&self, own: Time) -> (Time, Time) {
        let (now, ms) = (self.clock.monotonic(), |span: Duration| u64::try_from(span.as_millis()).unwrap_or(u64::MAX));
        let known = self.known.lock();
        let readings = known.polled.values().map(|(wall, at, took)| (*wall, ms(now.saturating_sub(*at)), ms(*took)));
        let fresh = readings.filter(|(_, age_ms, _)| *age_ms <= limits::HELLO_FRESH_MS);
        fresh.fold((own, own), |(slowest, fastest), (wall, age_ms, took_ms)| {
            (slowest.min(wall.plus_ms(age_ms).plus_ms(took_ms)), fastest.max(wall.plus_ms(age_ms)))
        })
    }

    /// Whether a reported membership that is newer than `known` lists this node with this disk.
    pub(crate) fn is_told_of(&self, node: Endpoint, known: Option<LogId>) -> bool {
        let newest = &self.known.lock().newest;
        let told = newest.membership().get_node(&node.node_id).map(|member| member.disk_id);
        *newest.log_id() > known && told == Some(node.disk_id)
    }

    /// Forgets the reports of nodes that are not members.
    pub(crate) fn keep(&self, is_member: impl Fn(NodeId) -> bool) {
        let mut known = self.known.lock();
        known.heard.retain(|node, _| is_member(*node));
        known.missed_polls.retain(|node, _| is_member(*node));
        known.round_trips.retain(|node, _| is_member(*node));
        known.polled.retain(|node, _| is_member(*node));
        known.strangers.retain(|node, _| is_member(*node));
    }

    /// Records a member's acknowledgement. If its disk id has changed, the previous disk's mark is discarded.
    pub(crate) fn acknowledged(&self, member: Endpoint, vote: Option<Vote>, log: Option<LogId>) {
        let mut known = self.known.lock();
        // Votes are acknowledged only in responses, so the member is at its address.
        if vote.is_some() {
            known.missed_polls.remove(&member.node_id);
        }
        let mark = known.marks.entry(member.node_id).or_insert((member.disk_id, Acknowledged::default(), true));
        if mark.0 != member.disk_id {
            *mark = (member.disk_id, Acknowledged::default(), true);
        }
        if mark.1.raise(vote, log) {
            mark.2 = false;
        }
    }

    /// Records the durable end of a member's log, from its status report, as acknowledged.
    pub(crate) fn told(&self, member: Endpoint, hello: &Hello) {
        self.acknowledged(member, None, hello.last_log);
    }

    /// A member's disk id, and the highest vote and log id that it has acknowledged.
    pub(crate) fn remembered(&self, node: NodeId) -> Option<(DiskId, Acknowledged)> {
        self.known.lock().marks.get(&node).map(|(disk_id, acknowledged, _)| (*disk_id, *acknowledged))
    }

    /// Loads the peer marks that recovery found in the log. An unreadable one is from a newer release, and is skipped.
    pub(crate) fn recovered<'a>(&self, marks: impl IntoIterator<Item = &'a PeerMark>) {
        let mut known = self.known.lock();
        for mark in marks {
            if let Ok(acknowledged) = Acknowledged::decode(&mark.vote) {
                known.marks.insert(mark.node_id, (mark.disk_id, acknowledged, true));
            }
        }
    }

    /// Forgets everything about all members, because the log that held their marks was set aside.
    pub(crate) fn forget_all(&self) {
        *self.known.lock() = Known::default();
    }

    /// Writes the changed peer marks to the log, and deletes those of nodes that are not members.
    pub(crate) fn write_marks(&self, wal: &Wal, is_member: impl Fn(NodeId) -> bool) {
        let mut known = self.known.lock();
        let failed = |written: Result<(), WalError>| match written {
            Ok(()) => {}
            // Stop the node. Otherwise rejoin checks would rely on marks that it can't save.
            Err(WalError::Disk(_)) => stop_if_failed(written),
            Err(error) => tracing::warn!(%error, "could not save a member's acknowledged position"),
        };
        known.marks.retain(|node, _| {
            let keep = is_member(*node);
            if !keep {
                wal.forget_peer(*node, failed);
            }
            keep
        });
        for (node_id, (disk_id, acknowledged, is_written)) in &mut known.marks {
            if !std::mem::replace(is_written, true) {
                wal.note_peer(mark(Endpoint { node_id: *node_id, disk_id: *disk_id }, *acknowledged), failed);
            }
        }
    }
}

/// Keeps the log from being purged during snapshot transfers, so that a member that has installed a snapshot can
/// continue with the entries after it.
#[derive(Default)]
pub(crate) struct Holds {
    /// The number of holds on each index.
    held: Mutex<BTreeMap<u64, usize>>,
}

/// A guard that keeps the entries after a snapshot from being purged.
pub(crate) struct Hold {
    holds: Arc<Holds>,
    index: u64,
}

impl Holds {
    /// Keeps the entries after `index` until the result is dropped.
    pub(crate) fn hold(self: &Arc<Self>, index: u64) -> Hold {
        *self.held.lock().entry(index).or_insert(0) += 1;
        Hold { holds: Arc::clone(self), index }
    }

    /// The lowest index with a hold. Entries after it must not be purged.
    pub(crate) fn lowest(&self) -> Option<u64> {
        self.held.lock().keys().next().copied()
    }
}

impl Drop for Hold {
    fn drop(&mut self) {
        let mut held = self.holds.held.lock();
        if let Some(count) = held.get_mut(&self.index) {
            *count -= 1;
            if *count == 0 {
                held.remove(&self.index);
            }
        }
    }
}

/// The minimum time for which a member counts as reachable after a report: two poll intervals.
pub(crate) const REACHABLE_MIN: Duration = Duration::from_millis(2 * limits::HELLO_MS);

//! What this node knows of the others: how each stands, what its clock shows, and what it has acknowledged.
//!
//! Once a second every node asks every member ([`Hello`]). What a member has acknowledged, by its votes, by its answers to
//! appends, and by what it tells of its own log, is noted in this node's log at most a second late: should the member come
//! back with an older disk, it is told so and does not vote. Of a leader's log only what it tells is known: it
//! acknowledges nothing to anybody, and the one member that may vouch for it later need not be the one that it decided with.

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
            message::{Acknowledged, End, Envelope, Hello, NodeState},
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

/// The others: the way to them, and what is known of them.
pub(crate) struct Peers {
    pub book: PeerConnections,
    pub tracker: PeerTracker,
    pub holds: Arc<Holds>,
    /// This node's long jobs, about which members ask.
    pub jobs: Arc<Jobs>,
    pub history: Arc<History>,
    pub gate: Gate,
    pub candidacy: Mutex<Candidacy>,
    /// This node's own.
    pub static_tokens: Mutex<Option<StaticTokens>>,
    /// The log that a candidate needs for this node's vote, and until when.
    preferred: Mutex<Option<(LogId, Instant)>>,
    /// The same without a time limit, while this node may lack entries that it has acknowledged.
    required: Mutex<Option<LogId>>,
    pub awaiting: Awaiting,
    /// The highest feature level that this node understands.
    pub understands: AtomicU32,
    /// What was found to be damaged, and not dealt with yet.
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
    pub(crate) fn diverges(&self, member: End, hello: &Hello) -> bool {
        let has_diverged = self.history.compare(member, hello);
        if has_diverged {
            self.tracker.keep(|node| node != member.node_id);
        }
        has_diverged
    }

    /// Supports only candidates with this log for a while. Its last entries may be committed without their holder knowing.
    pub(crate) fn prefer_log(&self, last: Option<LogId>) {
        *self.preferred.lock() = last.map(|last| (last, Instant::now() + PREFERENCE_TTL));
    }

    /// Supports only candidates with this log, until it is called again.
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

    /// What this node keeps is damaged: it must not go on with it.
    pub(crate) fn report(&self, damage: String) {
        tracing::error!(%damage, "this node's data is damaged");
        *self.damage.lock() = Some(damage);
        self.found.notify_one();
    }

    /// Waits for a report.
    pub(crate) async fn reported(&self) -> String {
        loop {
            if let Some(damage) = self.damage.lock().take() {
                return damage;
            }
            self.found.notified().await;
        }
    }
}

/// What a member has told last.
#[derive(Clone, Debug)]
pub(crate) struct Heard {
    /// When, on this node's clock.
    pub at: Monotonic,
    pub disk_id: DiskId,
    pub hello: Arc<Hello>,
}

#[derive(Default)]
struct Known {
    heard: BTreeMap<NodeId, Heard>,
    /// Nodes that answer for members and are not their disks: what they say they are, and when.
    strangers: BTreeMap<NodeId, (Monotonic, NodeState)>,
    /// How many status polls in a row each member has not answered at its address.
    missed_polls: BTreeMap<NodeId, u32>,
    /// How long the last answered polls took, newest first.
    round_trips: BTreeMap<NodeId, VecDeque<Duration>>,
    /// The wall clock in each member's last answer to a poll, when that answer arrived, and how long the poll took.
    polled: BTreeMap<NodeId, (Time, Monotonic, Duration)>,
    /// What each has acknowledged, with which disk, and whether that is in the log.
    marks: BTreeMap<NodeId, (DiskId, Acknowledged, bool)>,
    /// The newest membership that any node of the cluster has told of.
    newest: StoredMembership,
}

/// What is known of the others.
pub(crate) struct PeerTracker {
    clock: Arc<dyn Clock>,
    known: Mutex<Known>,
    /// Asks the round to begin at once.
    pub wanted: Notify,
    /// Bytes on this node's own disk, as of the last round.
    pub disk_bytes: AtomicU64,
    /// Up to which position nothing is left on this node's own disk of keys that were destroyed.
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

    /// Up to which position nothing is left on this node's own disk of keys that were destroyed.
    pub(crate) fn erased(&self) -> Position {
        Position(self.erased.load(Ordering::Acquire))
    }

    /// Nothing is left up to there.
    pub(crate) fn is_erased_to(&self, position: Position) {
        self.erased.store(position.0, Ordering::Release);
    }

    /// Notes what a member has told, and when.
    pub(crate) fn note(&self, at: Monotonic, envelope: &Envelope, hello: Hello) {
        let heard = Heard { at, disk_id: envelope.from.disk_id, hello: Arc::new(hello) };
        self.known.lock().heard.insert(envelope.from.node_id, heard);
    }

    /// A node of this cluster, by whichever disk, has told of this membership.
    pub(crate) fn told_of(&self, membership: &StoredMembership) {
        let mut known = self.known.lock();
        if membership.log_id() > known.newest.log_id() {
            known.newest.clone_from(membership);
        }
    }

    /// A node that answers for a member, with another disk, or none, has told what it is.
    pub(crate) fn note_stranger(&self, node: NodeId, state: NodeState) {
        self.known.lock().strangers.insert(node, (self.clock.monotonic(), state));
    }

    /// What answers for a member at its address instead of its disk, if something did lately.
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

    /// What it told last.
    pub(crate) fn heard(&self, node: NodeId) -> Option<Heard> {
        self.known.lock().heard.get(&node).cloned()
    }

    /// Whether it has told anything within this time.
    pub(crate) fn is_reachable(&self, node: NodeId, within: Duration) -> bool {
        self.age(node).is_some_and(|age| age <= within)
    }

    /// How long ago it told anything.
    pub(crate) fn age(&self, node: NodeId) -> Option<Duration> {
        let at = self.known.lock().heard.get(&node)?.at;
        Some(self.clock.monotonic().saturating_sub(at))
    }

    /// What its wall clock shows now, if it was heard of lately.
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

    /// Whether the newest membership that was told of has this node with this disk, and is newer than what is known here.
    pub(crate) fn is_told_of(&self, node: End, known: Option<LogId>) -> bool {
        let newest = &self.known.lock().newest;
        let told = newest.membership().get_node(&node.node_id).map(|member| member.disk_id);
        *newest.log_id() > known && told == Some(node.disk_id)
    }

    /// Forgets what was heard of nodes that are no members.
    pub(crate) fn keep(&self, is_member: impl Fn(NodeId) -> bool) {
        let mut known = self.known.lock();
        known.heard.retain(|node, _| is_member(*node));
        known.missed_polls.retain(|node, _| is_member(*node));
        known.round_trips.retain(|node, _| is_member(*node));
        known.polled.retain(|node, _| is_member(*node));
        known.strangers.retain(|node, _| is_member(*node));
    }

    /// A member has acknowledged this. With another disk than before, what that one acknowledged is of no account.
    pub(crate) fn acknowledged(&self, member: End, vote: Option<Vote>, log: Option<LogId>) {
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

    /// A member has told what its log holds durably.
    pub(crate) fn told(&self, member: End, hello: &Hello) {
        self.acknowledged(member, None, hello.last_log);
    }

    /// What a member is remembered to have acknowledged.
    pub(crate) fn remembered(&self, node: NodeId) -> Option<(DiskId, Acknowledged)> {
        self.known.lock().marks.get(&node).map(|(disk_id, acknowledged, _)| (*disk_id, *acknowledged))
    }

    /// Takes over what the log remembers. A mark that can't be read is of a newer release, and is left alone.
    pub(crate) fn recovered<'a>(&self, marks: impl IntoIterator<Item = &'a PeerMark>) {
        let mut known = self.known.lock();
        for mark in marks {
            if let Ok(acknowledged) = Acknowledged::decode(&mark.vote) {
                known.marks.insert(mark.node_id, (mark.disk_id, acknowledged, true));
            }
        }
    }

    /// What every member is remembered for is forgotten: it stood in a log that is gone.
    pub(crate) fn forget_all(&self) {
        *self.known.lock() = Known::default();
    }

    /// Has the log note what is new since the last time; forgets who is no member.
    pub(crate) fn write_marks(&self, wal: &Wal, is_member: impl Fn(NodeId) -> bool) {
        let mut known = self.known.lock();
        let failed = |written: Result<(), WalError>| match written {
            Ok(()) => {}
            // A node that went on would seem to remember what it no longer notes.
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
                wal.note_peer(mark(End { node_id: *node_id, disk_id: *disk_id }, *acknowledged), failed);
            }
        }
    }
}

/// Snapshots on their way to members: the log behind them is held back, so that a member that has installed one finds what
/// follows it.
#[derive(Default)]
pub(crate) struct Holds {
    /// How often each index is held, by entries of this count.
    held: Mutex<BTreeMap<u64, usize>>,
}

/// As long as it lives, the log above the snapshot is held back.
pub(crate) struct Hold {
    holds: Arc<Holds>,
    index: u64,
}

impl Holds {
    /// Holds back the log above `index`.
    pub(crate) fn hold(self: &Arc<Self>, index: u64) -> Hold {
        *self.held.lock().entry(index).or_insert(0) += 1;
        Hold { holds: Arc::clone(self), index }
    }

    /// The lowest index above which the log is held back.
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

/// A member counts as reachable for so long at least after it has told something: it tells once a second.
pub(crate) const REACHABLE_MIN: Duration = Duration::from_millis(2 * limits::HELLO_MS);

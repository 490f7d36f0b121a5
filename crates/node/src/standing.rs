//! Builds the response to `GET /v1/status`: the status of a node and its cluster.

use std::time::Duration;

use semel_core::{
    id::{NodeId, hex},
    json::Json,
    limits,
};
use semel_raft::{DiskSpace, MemberStatus, MembershipState, NodeRole, Status, Topology};
use semel_records::{data::OuterKey, rules::restore::quarantine::Gap};
use semel_storage::{progress::Progress, store::directory::EngineKind};

fn text(value: impl ToString) -> Json {
    Json::String(value.to_string())
}

fn decimal(value: Option<u64>) -> Json {
    text(value.unwrap_or(0))
}

fn or_null<T: ToString>(value: Option<T>) -> Json {
    value.map_or(Json::Null, text)
}

fn number(value: impl ToString) -> Json {
    Json::parse(value.to_string().as_bytes()).expect("a number is JSON")
}

fn milliseconds(span: Option<Duration>) -> Json {
    span.map_or(Json::Null, |span| number(format!("{:.1}", span.as_secs_f64() * 1000.0)))
}

fn object(members: Vec<(&'static str, Json)>) -> Json {
    Json::object(members)
}

/// The entries that a member lacks of the leader's log: known to the leader alone.
pub(super) fn lag(status: &Status, member: &MemberStatus) -> Option<u64> {
    let leads = status.role == NodeRole::Leader;
    leads.then(|| {
        let next = |index: Option<u64>| index.map_or(0, |index| index + 1);
        // A new leader has no acknowledgement from a member that is down.
        let reported = member.told.as_ref().filter(|_| member.instead.is_none()).and_then(|told| told.applied);
        next(status.last_log).saturating_sub(next(member.matched.or(reported)))
    })
}

/// What is known of a member: what it told itself, and what only the leader knows. Null stands for what isn't known.
fn member(status: &Status, member: &MemberStatus, whole: &Whole) -> Json {
    let (own_disk_bytes, own_room) = (whole.disk_bytes, whole.room);
    let has_diverged = whole.diverged.contains(&member.node_id);
    let is_self = member.node_id == status.node_id;
    let leads = status.role == NodeRole::Leader;
    let is_leader = status.leader_id == Some(member.node_id);
    let role = match member.standing {
        MembershipState::Voter if is_leader => "leader",
        MembershipState::Voter => "voter",
        MembershipState::Learner => "learner",
    };
    let told = member.told.as_ref();
    let is_reachable = is_self || told.is_some_and(|told| told.is_reachable);
    // Whether one that is there has caught up is known to the leader alone.
    let is_missed = !is_reachable && (told.is_some() || member.instead.is_some());
    let (matched, lag) = match (leads, is_self) {
        (true, true) => (Some(status.last_log.unwrap_or(0)), Some(0)),
        (true, false) => (Some(member.matched.unwrap_or(0)), lag(status, member)),
        (false, _) => (None, None),
    };
    let state = match lag {
        _ if has_diverged => "diverged",
        _ if !is_reachable => member.instead.map_or("unreachable", NodeRole::as_str),
        Some(lag) if lag > limits::PROMOTE_LAG_MAX => "catching_up",
        _ => "ok",
    };
    let own = |own: u64, others: Option<u64>| or_null(if is_self { Some(own) } else { others });
    let clock = if is_self { Some(status.clock_offset_ms) } else { told.and_then(|told| told.clock_offset_ms) };
    let free_bytes =
        if is_self { own_room.map(|room| room.free_bytes) } else { told.and_then(|told| told.disk_free_bytes) };
    let is_full = if is_self { own_room.map(|room| room.is_full) } else { told.map(|told| told.disk_is_full) };
    let admin = told.map(|told| told.admin.clone()).filter(|admin| !admin.is_empty());
    object(vec![
        ("id", number(member.node_id)),
        ("disk_id", text(member.member.disk_id)),
        ("role", text(role)),
        ("state", if is_self || leads || is_missed || has_diverged { text(state) } else { Json::Null }),
        ("term", own(status.term, told.map(|told| told.term))),
        ("last_log", own(status.last_log.unwrap_or(0), told.map(|told| told.last_log.unwrap_or(0)))),
        ("applied", own(status.applied.unwrap_or(0), told.map(|told| told.applied.unwrap_or(0)))),
        ("matched", or_null(matched)),
        ("lag", or_null(lag)),
        ("reachable", if leads { Json::Bool(is_reachable) } else { Json::Null }),
        ("clock_offset_ms", clock.map_or(Json::Null, number)),
        ("disk_bytes", own(own_disk_bytes, told.map(|told| told.disk_bytes))),
        ("disk_free_bytes", or_null(free_bytes)),
        ("disk_is_full", is_full.map_or(Json::Null, Json::Bool)),
        ("zone", or_null(whole.topology.zones.get(&member.node_id))),
        ("round_trip_ms", milliseconds(whole.topology.round_trips.get(&member.node_id).copied())),
        ("peer", text(&member.member.peer_addr)),
        ("client", text(&member.member.client_addr)),
        ("admin", or_null(admin)),
    ])
}

/// What is shown besides consensus.
pub(super) struct Whole {
    pub jobs: Vec<(NodeId, &'static str, Progress)>,
    /// Why calls fail on this node.
    pub problem: Option<String>,
    pub topology: Topology,
    pub kind: EngineKind,
    pub disk_bytes: u64,
    pub room: Option<DiskSpace>,
    pub position: u64,
    pub records: u64,
    /// In thousandths, of a leader.
    pub time_rate: Option<u64>,
    pub gap: Option<Gap>,
    pub are_receipts_trusted: bool,
    /// What the last quarantine still holds after its end.
    pub still_held: Option<String>,
    /// Members whose committed log contradicts this node's.
    pub diverged: Vec<NodeId>,
    pub wal_stall: Duration,
    pub client_tls: bool,
    pub peer_cas: Option<semel_runtime::tls::PeerCas>,
    pub keys: Vec<OuterKey>,
    /// Their digest and their names.
    pub static_tokens: (String, Vec<String>),
}

/// The whole of it.
pub(super) fn shown(status: &Status, whole: &Whole) -> Json {
    let Whole { kind, disk_bytes, room, position, records, time_rate, .. } = *whole;
    let members = status.members.iter().map(|one| member(status, one, whole));
    let key = |key: &OuterKey| object(vec![("id", number(key.id)), ("check", text(hex(&key.check)))]);
    let (digest, names) = &whole.static_tokens;
    let static_tokens =
        object(vec![("digest", text(digest)), ("names", Json::Array(names.iter().map(text).collect()))]);
    object(vec![
        ("node_id", number(status.node_id)),
        ("cluster_id", or_null(status.cluster_id)),
        ("disk_id", or_null(status.disk_id)),
        ("role", text(status.role.as_str())),
        ("term", decimal(Some(status.term))),
        ("leader_id", status.leader_id.map_or(Json::Null, number)),
        ("last_log", decimal(status.last_log)),
        ("committed", decimal(status.committed)),
        ("applied", decimal(status.applied)),
        ("position", decimal(Some(position))),
        ("purged", decimal(status.purged)),
        ("snapshot", decimal(status.snapshot)),
        ("clock_offset_ms", number(status.clock_offset_ms)),
        ("time_rate_thousandths", time_rate.map_or(Json::Null, number)),
        ("problem", or_null(whole.problem.as_ref())),
        ("zone", or_null(whole.topology.placement.zone.as_ref())),
        ("leader_zones", Json::Array(whole.topology.placement.leader_zones.iter().map(text).collect())),
        ("leader_pinned", Json::Bool(whole.topology.is_leader_pinned)),
        ("quorum_round_trip_ms", milliseconds(whole.topology.quorum_round_trip)),
        ("round_trip_max_ms", milliseconds(whole.topology.round_trip_max)),
        ("members", Json::Array(members.collect())),
        ("in_doubt", Json::Bool(whole.gap.is_some())),
        ("quarantine", whole.gap.map_or(Json::Null, |gap| super::quarantine::status(gap, whole.are_receipts_trusted))),
        ("still_held", whole.still_held.clone().map_or(Json::Null, Json::String)),
        ("receipts_trusted", Json::Bool(whole.are_receipts_trusted)),
        ("diverged", Json::Array(whole.diverged.iter().map(number).collect())),
        ("wal_stall_ms", number(whole.wal_stall.as_millis())),
        ("jobs", Json::Array(whole.jobs.iter().map(job).collect())),
        ("client_tls", Json::Bool(whole.client_tls)),
        ("peer_cas", whole.peer_cas.as_ref().map_or(Json::Null, peer_cas)),
        ("encryption_keys", Json::Array(whole.keys.iter().map(key).collect())),
        ("static_tokens", static_tokens),
        ("release", text(env!("CARGO_PKG_VERSION"))),
        ("store", text(kind)),
        ("disk_bytes", decimal(Some(disk_bytes))),
        ("disk_free_bytes", or_null(room.map(|room| room.free_bytes))),
        ("disk_reserve_bytes", or_null(room.map(|room| room.reserve_bytes))),
        ("disk_is_full", room.map_or(Json::Null, |room| Json::Bool(room.is_full))),
        ("records", decimal(Some(records))),
    ])
}

fn peer_cas(cas: &semel_runtime::tls::PeerCas) -> Json {
    let list = |fingerprints: &[String]| Json::Array(fingerprints.iter().cloned().map(Json::String).collect());
    object(vec![("trusted", list(&cas.trusted)), ("issuers", list(&cas.issuers))])
}

fn job((node_id, name, progress): &(NodeId, &'static str, Progress)) -> Json {
    object(vec![
        ("node_id", number(node_id)),
        ("name", text(name)),
        ("step", text(progress.step.as_str())),
        ("done", text(progress.done)),
        ("total", text(progress.total)),
    ])
}

//! Words how a cluster is doing, from the answers to `GET /v1/status`. The console and `semel cluster status` share this.

use semel_core::json::Json;

fn text<'a>(status: &'a Json, name: &str) -> Option<&'a str> {
    status.member(name)?.as_str()
}

/// The members that a node lists.
pub fn members(status: &Json) -> &[Json] {
    if let Some(Json::Array(members)) = status.member("members") { members } else { &[] }
}

/// The state of one of those members. `own` is that member's own status, if it could be asked.
pub fn state(member: &Json, own: Option<&Json>) -> String {
    let state = match text(member, "state") {
        Some("ok") | None if own.is_some_and(|own| text(own, "problem").is_some()) => "failing",
        Some(state) => state,
        None if own.is_some() => "ok",
        // Only the leader knows whether it has caught up.
        None if text(member, "term").is_some() => "reachable",
        None => "unknown",
    };
    let is_full =
        [own, Some(member)].into_iter().flatten().any(|it| it.member("disk_is_full") == Some(&Json::Bool(true)));
    if is_full { format!("{state}, disk full") } else { state.to_owned() }
}

/// Why calls fail on the node whose status this is, if they do.
pub fn problem(status: &Json) -> Option<String> {
    Some(format!("Calls fail on node {}: {}", status.member("node_id")?.to_text(), text(status, "problem")?))
}

/// What to say if a disk was rolled back.
pub fn rollback(status: &Json) -> Option<&'static str> {
    matches!(status.member("diverged"), Some(Json::Array(nodes)) if !nodes.is_empty()).then_some(
        "A disk was rolled back and acknowledged writes are missing. See docs/operations/rolled-back-disk.md",
    )
}

//! The cluster's nodes: role, lag, clock and disk.

use maud::{Html, html};
use semel_api::{
    auth::{Caller, Method},
    http::{admin::Observed, standing},
    service::Calls,
};
use semel_core::{json::Json, refusal::Refusal};

use super::{
    Console,
    html::{badge, fact, prose, table},
    page::Page,
    session::Session,
    units,
};

/// The status fields shown for each member, with their headings.
const COLUMNS: [(&str, &str); 9] = [
    ("id", "Node"),
    ("role", "Role"),
    ("state", "State"),
    ("client", "Address"),
    ("lag", "Lag (entries)"),
    ("clock_offset_ms", "Clock offset"),
    ("disk_bytes", "Disk used"),
    ("disk_free_bytes", "Disk free"),
    ("disk_id", "Disk ID"),
];

/// The status fields shown for this node.
const FACTS: [(&str, &str); 21] = [
    ("node_id", "Node"),
    ("release", "Release"),
    ("role", "Role"),
    ("leader_id", "Leader"),
    ("records", "Records"),
    ("store", "Storage engine"),
    ("disk_bytes", "Disk used"),
    ("disk_free_bytes", "Disk free"),
    ("disk_reserve_bytes", "Disk reserve"),
    ("disk_is_full", "Disk full"),
    ("clock_offset_ms", "Clock offset"),
    ("time_rate_thousandths", "Cluster time rate (ms per second)"),
    ("term", "Raft term"),
    ("last_log", "Last log index"),
    ("committed", "Commit index"),
    ("applied", "Applied index"),
    ("snapshot", "Snapshot index"),
    ("purged", "Log purged up to"),
    ("position", "Command position"),
    ("cluster_id", "Cluster ID"),
    ("disk_id", "Disk ID"),
];

impl<C: Calls, O: Observed> Console<C, O> {
    pub(super) async fn nodes(&self, session: &Session, page: &mut Page) -> Result<(), Refusal> {
        session.caller.permit(Method::ConsoleNodes)?;
        let status = self.node.status().await;
        page.heading("Nodes");
        page.refresh(10);
        page.push(health(&session.caller, &status));
        page.push(quarantine(&status));
        let cell = |member, name| match name {
            "state" => {
                html! { @for word in state(&status, member).split(", ") { (badge(&word.replace(' ', "_"))) " " } }
            }
            _ => value(member, name),
        };
        let rows = standing::members(&status).iter().map(|member| COLUMNS.map(|(name, _)| cell(member, name)));
        page.push(table(COLUMNS.map(|(_, heading)| heading), rows));
        if status.member("role").and_then(Json::as_str) != Some("leader") {
            page.push(html! { p.hint { "This node is not the leader, so it doesn't know how far the others lag. " code { "semel cluster status" } " asks every node." } });
        }
        page.push(html! {
            h2 { "This node" }
            dl.card { @for (name, heading) in FACTS { (fact(heading, value(&status, name))) } }
        });
        Ok(())
    }
}

/// A member's state, as far as this node knows it.
fn state(status: &Json, member: &Json) -> String {
    standing::state(member, (member.member("id") == status.member("node_id")).then_some(status))
}

/// What is wrong with the cluster, if anything. Why calls fail is no secret, because `/readyz` says it too. The states of
/// the members are for those who may see the Nodes page.
pub(super) fn health(caller: &Caller, status: &Json) -> Html {
    let mut lines = Vec::from_iter(standing::problem(status));
    if caller.permit(Method::ConsoleNodes).is_ok() {
        let states =
            standing::members(status).iter().filter_map(|member| Some((member.member("id")?, state(status, member))));
        let unwell = states.filter(|(_, state)| !matches!(state.as_str(), "ok" | "reachable" | "unknown" | "failing"));
        lines.extend(unwell.map(|(id, state)| format!("Node {}: {}.", id.to_text(), state.replace('_', " "))));
        lines.extend(standing::rollback(status).map(str::to_owned));
    }
    let title = if standing::problem(status).is_some() {
        "This node can't serve requests"
    } else {
        "The cluster needs attention"
    };
    html! {
        @if !lines.is_empty() {
            div.card.refused id="health" role="status" { strong { (title) } @for line in &lines { div.prose { (line) } } }
        }
    }
}

/// The notice of a cluster in quarantine. It tells nothing about any tenant.
pub(super) fn quarantine(status: &Json) -> Html {
    html! {
        @if let Some(held) = status.member("still_held").and_then(Json::as_str) {
            p.notice { "The quarantine has ended. " (held) }
        }
        @if let Some(quarantine @ Json::Object(_)) = status.member("quarantine") {
            div.card role="status" {
                strong { "The cluster is in quarantine" }
                @for name in ["summary", "advice"] { p { (value(quarantine, name)) } }
            }
        }
    }
}

fn value(status: &Json, name: &str) -> Html {
    let text = match status.member(name) {
        None | Some(Json::Null) => return html! { "–" },
        Some(Json::Bool(is_set)) => if *is_set { "yes" } else { "no" }.to_owned(),
        Some(Json::String(text)) => text.clone(),
        Some(other) => other.to_text(),
    };
    match name {
        "client" | "disk_id" => prose(&text),
        _ => html! { (units::field(name, &text)) },
    }
}

//! The cluster's nodes: role, lag, clock and disk.

use maud::{Html, html};
use semel_api::{auth::Method, http::admin::Observed, service::Calls};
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
const FACTS: [(&str, &str); 20] = [
    ("node_id", "Node"),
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
        page.push(quarantine(&status));
        if let Some(Json::Array(members)) = status.member("members") {
            let rows = members.iter().map(|member| COLUMNS.map(|(name, _)| value(member, name)));
            page.push(table(COLUMNS.map(|(_, heading)| heading), rows));
        }
        page.push(html! {
            h2 { "This node" }
            dl.card { @for (name, heading) in FACTS { (fact(heading, value(&status, name))) } }
        });
        Ok(())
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
        "state" => badge(&text),
        "client" | "disk_id" => prose(&text),
        _ => html! { (units::field(name, &text)) },
    }
}

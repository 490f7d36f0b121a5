//! Collects a cluster's status: asks every node that can be discovered, and shows their answers side by side.

use std::collections::BTreeMap;

use semel_api::http::standing::{self, members};
use semel_core::json::Json;

use super::{args::Connection, call::Answer, endpoints, failure::Failure, show};

/// What the nodes said of themselves.
pub(crate) struct Standing {
    /// The one whose list of members was used.
    first: Answer,
    /// By their ids.
    own: BTreeMap<u64, Json>,
}

impl Standing {
    /// Asks, and prints what was learnt.
    pub(crate) fn ask(connection: &Connection) -> Result<(), Failure> {
        let standing = Self::of(connection)?;
        if connection.json {
            println!("{}", show::json(&standing.best().to_text()));
        } else {
            print!("{}", standing.text());
        }
        Ok(())
    }

    /// The operators' port of a member, where a node knows it.
    pub(crate) fn admin_endpoint(id: u64, connection: &Connection) -> Result<Option<String>, Failure> {
        let standing = Self::of(connection)?;
        Ok(admin_of(&standing.first.json, id).map(|address| connection.at(&address).endpoint))
    }

    /// The operators' port of whoever leads, where a node knows it.
    pub(crate) fn leader_endpoint(connection: &Connection) -> Result<Option<String>, Failure> {
        let standing = Self::of(connection)?;
        let leader = show::member(standing.best(), "leader_id");
        let leader = leader.parse().ok();
        Ok(leader.and_then(|id| admin_of(&standing.first.json, id)).map(|address| connection.at(&address).endpoint))
    }

    /// Whether some node says who leads.
    pub(crate) fn has_leader(connection: &Connection) -> bool {
        Self::of(connection).is_ok_and(|standing| !show::member(standing.best(), "leader_id").is_empty())
    }

    fn of(connection: &Connection) -> Result<Self, Failure> {
        let (_, first) = endpoints::fittest(connection, 1)?.swap_remove(0);
        let mut own = BTreeMap::new();
        own.extend(number(&first.json, "node_id").map(|id| (id, first.json.clone())));
        for id in members(&first.json).iter().filter_map(|member| number(member, "id")) {
            let Some(address) = admin_of(&first.json, id).filter(|_| !own.contains_key(&id)) else { continue };
            let answered = endpoints::status(&connection.at(&address)).map(|answer| answer.json);
            // An address of loopback is another node's on another machine.
            if let Some(json) = answered.ok().filter(|json| number(json, "node_id") == Some(id)) {
                own.insert(id, json);
            }
        }
        Ok(Self { first, own })
    }

    /// The most that is known: what the leader says, if it could be asked.
    fn best(&self) -> &Json {
        let leads = |status: &&Json| show::member(status, "role") == "leader";
        // An old leader that is cut off may believe in itself for a while: the higher term counts.
        let newest =
            self.own.values().filter(leads).max_by_key(|status| show::member(status, "term").parse::<u64>().ok());
        newest.unwrap_or(&self.first.json)
    }

    fn text(&self) -> String {
        let best = self.best();
        let mut text = String::new();
        for (name, path) in [
            ("cluster", "cluster_id"),
            ("leader", "leader_id"),
            ("term", "term"),
            ("committed", "committed"),
            ("position", "position"),
            ("records", "records"),
            ("store", "store"),
        ] {
            let value = show::member(best, path);
            let value = if value.is_empty() { "none".to_owned() } else { show::printable(&value) };
            text += &format!("{name:9}  {value}\n");
        }
        let headings = [
            "NODE", "ROLE", "STATE", "TERM", "LOG", "LAG", "CLOCK ms", "DISK B", "FREE B", "DISK ID", "CLIENTS",
            "RTT ms", "RELEASE", "ZONE",
        ];
        let rows: Vec<Vec<String>> = members(best).iter().map(|member| self.row(member)).collect();
        if show::member(best, "role") == "waiting_for_replace" && rows.is_empty() {
            let id = show::printable(&show::member(best, "node_id"));
            text += &format!("\nThis node has lost its disk. Run `semel cluster replace {id}` through another node.\n");
        } else if rows.is_empty() {
            text += "\nThis node is not in a cluster yet. For a first installation, run: semel cluster init\n\
                     To replace a lost cluster, run `semel restore` instead: an empty one lets every request run again.\n";
        } else {
            text += &format!("\n{}", show::table(&headings, &rows));
            text += &self.notes();
        }
        text.extend(standing::rollback(best).map(|note| format!("\n{note}\n")));
        if best.member("in_doubt") == Some(&Json::Bool(true)) {
            text += "\nThe cluster is in quarantine until `semel cluster end-quarantine`.\n";
        }
        if let Some(held) = best.member("still_held").and_then(Json::as_str) {
            text += &format!("\nThe quarantine has ended. {held}\n");
        }
        if let Some(quarantine @ Json::Object(_)) = best.member("quarantine") {
            let lines = ["summary", "advice", "receipts"].into_iter().filter(|name| quarantine.member(name).is_some());
            text.extend(lines.map(|name| show::member(quarantine, name) + "\n"));
        } else if best.member("receipts_trusted") == Some(&Json::Bool(true)) {
            text += "\nReceipts are trusted for the gap of the last restore.\n";
        }
        text
    }

    /// Why calls fail, and where the leader should be.
    fn notes(&self) -> String {
        let mut notes: Vec<String> = self.own.values().filter_map(standing::problem).collect();
        let zones = leader_zones(self.best());
        if !zones.is_empty() {
            let is_pinned = show::member(self.best(), "leader_pinned") == "true";
            let pinned = if is_pinned { " (overridden by a recent `semel cluster transfer`)" } else { "" };
            notes.push(format!("Preferred leader zones: {}{pinned}", zones.join(", ")));
        }
        let lines: String = notes.iter().map(|note| show::printable(note) + "\n").collect();
        if lines.is_empty() { lines } else { format!("\n{lines}") }
    }

    /// A member: what it says of itself goes before what others know of it.
    fn row(&self, member: &Json) -> Vec<String> {
        let own = number(member, "id").and_then(|id| self.own.get(&id));
        let said = |path: &str| own.map(|own| show::member(own, path)).filter(|text| !text.is_empty());
        let known = |path: &str| show::member(member, path);
        let either = |path: &str| said(path).unwrap_or_else(|| known(path));
        vec![
            known("id"),
            known("role"),
            standing::state(member, own),
            either("term"),
            either("last_log"),
            known("lag"),
            known("clock_offset_ms"),
            either("disk_bytes"),
            either("disk_free_bytes"),
            known("disk_id"),
            known("client"),
            known("round_trip_ms"),
            said("release").unwrap_or_default(),
            either("zone"),
        ]
    }
}

/// The zones in which a node wants the leader, best first.
pub(crate) fn leader_zones(status: &Json) -> Vec<&str> {
    let Some(Json::Array(zones)) = status.member("leader_zones") else { return Vec::new() };
    zones.iter().filter_map(|zone| if let Json::String(zone) = zone { Some(zone.as_str()) } else { None }).collect()
}

fn number(value: &Json, name: &str) -> Option<u64> {
    show::member(value, name).parse().ok()
}

fn admin_of(status: &Json, id: u64) -> Option<String> {
    let found = members(status).iter().find(|member| number(member, "id") == Some(id))?;
    Some(show::member(found, "admin")).filter(|address| !address.is_empty())
}

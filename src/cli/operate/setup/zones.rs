//! The zones of the hosts, and the preferred ones for the leader.

use std::collections::BTreeMap;

use anyhow::{Result, ensure};
use clap::Args;
use semel_core::id::NodeId;
use semel_raft::Placement;
use serde::{Deserialize, Serialize};

use super::{Hosts, quoted};

#[derive(Debug, Args)]
pub(super) struct ZoneFlags {
    /// Region or availability zone of each host, in the order of --hosts, separated by commas.
    #[arg(long, value_name = "ZONE", num_args = 1.., requires = "hosts", conflicts_with = "kubernetes")]
    zones: Vec<String>,
    /// Zones in which the leader should run, best first, separated by commas.
    #[arg(long, alias = "leader-zone", value_name = "ZONE", num_args = 1.., requires = "zones", conflicts_with_all = ["renew", "kubernetes"])]
    leader_zones: Vec<String>,
}

#[derive(Clone, Default, Serialize, Deserialize)]
pub(super) struct Zones {
    nodes: BTreeMap<NodeId, String>,
    leader: Vec<String>,
}

impl Zones {
    /// Adds what the flags say about the hosts of `--hosts`.
    pub(super) fn update(&mut self, flags: &ZoneFlags, hosts: &[String]) -> Result<()> {
        let (zones, hosts) = (parse(&flags.zones)?, Hosts::in_order(hosts)?);
        ensure!(
            flags.zones.is_empty() || zones.len() == hosts.len(),
            "--zones needs one zone for each of the {} hosts",
            hosts.len()
        );
        for ((id, _), zone) in hosts.iter().zip(zones) {
            self.nodes.insert(*id, zone);
        }
        for (id, host) in &hosts {
            ensure!(self.nodes.is_empty() || self.nodes.contains_key(id), "{host} has no zone; pass --zones");
        }
        for zone in parse(&flags.leader_zones)? {
            ensure!(self.nodes.values().any(|known| *known == zone), "--leader-zones: no host is in {zone}");
            ensure!(!self.leader.contains(&zone), "--leader-zones names {zone} twice");
            self.leader.push(zone);
        }
        Ok(())
    }

    /// The `[placement]` table of a node.
    pub(super) fn table(&self, id: NodeId) -> Option<String> {
        Some(format!("\n[placement]\nzone = {}\nleader_zones = {:?}\n", quoted(self.nodes.get(&id)?), self.leader))
    }
}

fn parse(lists: &[String]) -> Result<Vec<String>> {
    let names = lists.iter().flat_map(|list| list.split(|c: char| c == ',' || c.is_whitespace()));
    names.filter(|name| !name.is_empty()).map(|name| Placement::parse_zone(name).map_err(anyhow::Error::msg)).collect()
}

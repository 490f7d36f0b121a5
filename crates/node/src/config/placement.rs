//! The `[placement]` table.

use semel_raft::Placement;
use serde::Deserialize;

use super::{
    ConfigError, Source,
    by_name::{Setting, Table, dotted},
    settings::{KeyText, Toml, table},
};

table! {
    /// Where this node runs, and where the leader should.
    PlacementSettings {
        /// Failure domain of this node, such as its region or availability zone.
        zone: Option<String> = None, "\"eu-west-1\"";
        /// Zones in which the leader should run, best first. Use the same list on every node. Empty: no preference.
        leader_zones: Vec<String> = Vec::new(), "";
    }
}

/// The checked table.
pub fn placement(source: &Source) -> Result<Placement, ConfigError> {
    const LEADER_ZONES: &str = "placement.leader_zones";
    let PlacementSettings { zone, leader_zones } = &source.settings.placement;
    let parse =
        |key, text: &str| Placement::parse_zone(text).map_err(|why| source.value(key, &format!("is invalid: {why}")));
    // An empty variable, as from a missing Kubernetes label, means no zone.
    let zone = zone.as_deref().filter(|zone| !zone.trim().is_empty());
    let leader_zones: Vec<&str> =
        leader_zones.iter().flat_map(|item| item.split(',')).filter(|zone| !zone.trim().is_empty()).collect();
    if zone.is_none() && !leader_zones.is_empty() {
        return Err(source.value(LEADER_ZONES, "needs `placement.zone`, the zone of this node"));
    }
    if leader_zones.len() > Placement::LEADER_ZONES_MAX {
        return Err(source.value(LEADER_ZONES, &format!("takes at most {} zones", Placement::LEADER_ZONES_MAX)));
    }
    Ok(Placement {
        zone: zone.map(|zone| parse("placement.zone", zone)).transpose()?,
        leader_zones: leader_zones.into_iter().map(|zone| parse(LEADER_ZONES, zone)).collect::<Result<_, _>>()?,
    })
}

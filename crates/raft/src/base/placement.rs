//! Leader placement: a node's zone, and its priority as the leader.

use std::time::Duration;

use semel_core::{id::NodeId, limits};
use tokio::time::Instant;

/// How long a manual transfer overrides the preference.
const PIN: Duration = Duration::from_secs(600);
const ZONE_BYTES_MAX: usize = 63;

/// A node's zone, and the zones in which it wants the leader.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Placement {
    /// Its failure domain.
    pub zone: Option<String>,
    /// The zones in which the leader should run, best first.
    pub leader_zones: Vec<String>,
}

impl Placement {
    /// The maximum length of `leader_zones`.
    pub const LEADER_ZONES_MAX: usize = limits::MEMBERS_MAX;

    /// Trims a zone's name and makes it lower case.
    ///
    /// # Errors
    /// Why it is not a valid name.
    pub fn parse_zone(text: &str) -> Result<String, String> {
        let name = text.trim().to_ascii_lowercase();
        let is_valid = (1..=ZONE_BYTES_MAX).contains(&name.len())
            && name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte));
        is_valid.then_some(name).ok_or_else(|| {
            format!(
                "{text:?} is not a zone; use 1 to {ZONE_BYTES_MAX} letters, digits, '-', '_' or '.', as in eu-west-1"
            )
        })
    }

    /// 255 in the first of `leader_zones`, one less in each later one, and 0 elsewhere.
    pub(crate) fn priority(&self) -> u8 {
        let mut ranked = self.leader_zones.iter().zip((1..=u8::MAX).rev());
        ranked.find(|(zone, _)| Some(*zone) == self.zone.as_ref()).map_or(0, |(_, priority)| priority)
    }
}

/// This node's inputs to leader placement.
#[derive(Default)]
pub(crate) struct Candidacy {
    pub placement: Placement,
    /// The node has begun to shut down.
    pub is_leaving: bool,
    pin: Option<(NodeId, Instant)>,
}

impl Candidacy {
    /// Records that an operator has told this node to make `leader` the leader.
    pub(crate) fn pin(&mut self, leader: NodeId) {
        self.pin = Some((leader, Instant::now()));
    }

    /// That leader, until the pin expires.
    pub(crate) fn pinned(&self) -> Option<NodeId> {
        self.pin.filter(|(_, at)| at.elapsed() < PIN).map(|(leader, _)| leader)
    }
}

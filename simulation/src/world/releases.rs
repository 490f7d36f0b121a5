//! Members of two releases: the cluster is formed by the older one, and upgraded node by node. Until the last voter is,
//! no call may be served, and nothing that only the newer release knows may reach the log, where it would stop an older node.

use rand::seq::IteratorRandom;
use semel_records::data::FEATURE_LEVEL;
use semel_storage::disk::fault::Crash;
use turmoil::Sim;

use super::{
    faults::{Asked, Faults},
    host::Slot,
};

/// The feature level of the older release: the first, so that the commands of all later levels are new to it.
pub const OLDER: u32 = 1;
/// A command of a later level, of a tenant that nobody else names.
const NEWER: (&str, &str) = (
    "POST /v1/admin/tenant/shred",
    r#"{"tenant":"spent","confirm":"spent","reason":"its contract is over","older_copies_stay":true}"#,
);

fn is_older(slot: &Slot) -> bool {
    slot.release.get() < FEATURE_LEVEL
}

impl Faults {
    /// The next node is upgraded, if one is left.
    pub(super) fn upgrade(&mut self, sim: &mut Sim<'_>, now: u64) -> bool {
        let left = self.members.ids().filter(|id| is_older(&self.slot(*id)) && !self.down.contains(id));
        let left: Vec<u64> = left.collect();
        let Some(node) = left.into_iter().choose(&mut self.rng) else { return false };
        self.slot(node).release.set(FEATURE_LEVEL);
        self.crash(sim, now, node, Crash::KeepUnsynced);
        let other = self.node();
        self.asked.push(Asked::of(other, NEWER.0, NEWER.1.to_owned()));
        true
    }

    /// No node of the older release is left.
    pub(super) fn finish_upgrade(&mut self, sim: &mut Sim<'_>, now: u64) {
        for slot in self.slots.clone().into_iter().filter(|slot| is_older(slot)) {
            slot.release.set(FEATURE_LEVEL);
            if self.members.has(slot.id) && !self.down.contains(&slot.id) {
                self.crash(sim, now, slot.id, Crash::KeepUnsynced);
            }
        }
    }
}

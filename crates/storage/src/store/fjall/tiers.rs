//! Size-tiered compaction policy. Keys are random, so leveled compaction would rewrite each record many times. With
//! tiers, a record is rewritten once per tier, and the whole store only when much of it is garbage.

use std::ops::Range;

/// How many runs of one tier are merged into a run of the next.
pub(super) const FAN_IN: usize = 12;
/// The tier of a run that was loaded or fully compacted.
pub(super) const BASE: u8 = u8::MAX;
/// A full compaction starts when this share of the store is garbage, and at least this many bytes.
const GARBAGE_PERCENT_MAX: u64 = 40;
const GARBAGE_BYTES_MIN: u64 = 1 << 20;

const _: () = assert!(FAN_IN < semel_core::limits::FJALL_RUNS_MAX);

/// A class of compactions with its own thread, so that short ones continue during a long one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Lane {
    /// Tier 0: batches.
    Small,
    /// Tier 1.
    Medium,
    /// Higher tiers and full compactions.
    Large,
}

pub(super) const LANES: [Lane; 3] = [Lane::Small, Lane::Medium, Lane::Large];

/// What the policy knows of a run.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Shape {
    pub tier: u8,
    pub bytes: u64,
    /// It is being compacted.
    pub is_busy: bool,
}

/// Adjacent runs that become one run of `tier`.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Plan {
    pub runs: Range<usize>,
    pub tier: u8,
}

fn bytes(runs: &[Shape]) -> u64 {
    runs.iter().map(|run| run.bytes).sum()
}

/// Whether compacting these runs leaves disk space for the log.
pub(super) fn fits(runs: &[Shape], free: u64) -> bool {
    free >= bytes(runs) + bytes(runs) / 2
}

/// Chooses this lane's next compaction among `runs`, which are ordered newest first. `garbage(i)` estimates the bytes
/// that compacting `runs[i..]` would drop.
pub(super) fn plan(
    runs: &[Shape],
    lane: Lane,
    free: u64,
    is_full_requested: bool,
    garbage: impl Fn(usize) -> u64,
) -> Option<Plan> {
    let idle_from = runs.iter().rposition(|run| run.is_busy).map_or(0, |busy| busy + 1);
    let full = Plan { runs: idle_from..runs.len(), tier: BASE };
    // A requested full compaction needs every run to be idle. While it waits, only tier 0 is merged.
    if is_full_requested && (idle_from == 0 || lane != Lane::Small) {
        return (idle_from == 0 && lane == Lane::Large).then_some(full);
    }
    let idle = &runs[idle_from..];
    let garbage_max = GARBAGE_BYTES_MIN.max(bytes(idle) * GARBAGE_PERCENT_MAX / 100);
    if lane == Lane::Large && bytes(idle) >= garbage_max && fits(idle, free) && garbage(idle_from) >= garbage_max {
        return Some(full);
    }
    let mut end = 0;
    runs.chunk_by(|one, next| (one.tier, one.is_busy) == (next.tier, next.is_busy)).find_map(|group| {
        end += group.len();
        let Shape { tier, is_busy, .. } = group[0];
        let is_due = group.len() >= FAN_IN && !is_busy && LANES[usize::from(tier).min(LANES.len() - 1)] == lane;
        // Tier 0 must be merged even if space is short, or writes would stall. Its flushes have already checked for
        // space.
        (is_due && (tier == 0 || fits(group, free)))
            .then_some(Plan { runs: end - group.len()..end, tier: tier.saturating_add(1) })
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    const BATCH: Shape = Shape { tier: 0, bytes: 12 << 20, is_busy: false };

    #[test]
    fn a_store_that_grows_to_20_gib_is_rewritten_twice_and_has_few_runs() {
        let (mut runs, mut rewritten) = (Vec::new(), 0);
        for batches in 1..=1720 {
            runs.insert(0, BATCH);
            while let Some(plan) = LANES.iter().find_map(|lane| plan(&runs, *lane, u64::MAX, false, |_| 0)) {
                let merged = Shape { tier: plan.tier, bytes: bytes(&runs[plan.runs.clone()]), ..BATCH };
                rewritten += merged.bytes;
                runs.splice(plan.runs, [merged]);
            }
            assert!(rewritten <= 2 * batches * BATCH.bytes && runs.len() < 3 * FAN_IN, "after {batches}");
        }
    }

    #[test]
    fn only_batches_are_compacted_on_a_full_disk() {
        let runs = [[BATCH; FAN_IN], [Shape { tier: 1, ..BATCH }; FAN_IN]].concat();
        let tiers = |free| LANES.map(|lane| plan(&runs, lane, free, false, |_| u64::MAX).map(|plan| plan.tier));
        assert_eq!(tiers(0), [Some(1), None, None]);
        assert_eq!(tiers(u64::MAX), [Some(1), Some(2), Some(BASE)]);
    }

    #[test]
    fn a_requested_compaction_waits_for_busy_runs_and_then_takes_all() {
        let mut runs = [BATCH; FAN_IN + 2];
        let planned = |runs: &[Shape]| LANES.map(|lane| plan(runs, lane, u64::MAX, true, |_| 0).map(|plan| plan.runs));
        assert_eq!(planned(&runs), [None, None, Some(0..FAN_IN + 2)]);
        runs[FAN_IN].is_busy = true;
        assert_eq!(planned(&runs), [Some(0..FAN_IN), None, None]);
    }
}

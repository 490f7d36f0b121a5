//! At feature level 4, expiry, migration and the end of a quarantine give the same bytes in the overlay as in plain
//! maps.

use std::borrow::Cow;

use semel_records::data::{FeatureRaised, QuarantineEnded, Restored};

use super::*;

/// Claims a record in each of the first entries, and completes three in four.
fn fill(windows: &[(u32, u32)]) -> Vec<Step> {
    let entry = |(n, (replay_s, evidence_s)): (u8, &(u32, u32))| {
        let claim = Claim {
            record: record(n + 1),
            id: sealed("id"),
            fingerprints: Fingerprints { keyed: vec![(1, [n; 32])], sealed: sealed("fp") },
            attempt_id: Uuid([n; 16]),
            lease_ms: Some(2000),
            staged: true,
            on_lapse: None,
            first_sent_at: None,
            labels: None,
            replay_s: Some(*replay_s),
            evidence_s: Some(*evidence_s),
            not_after: None,
            actor: sealed("me"),
        };
        // The opening entry takes four positions, and each of these entries takes three.
        let fence = 6 + 3 * u64::from(n);
        let action = if n % 4 == 3 { OwnerAction::Renew(None) } else { OwnerAction::Complete(outcome(n * 10)) };
        Step::Apply(100, vec![Logged::from(Command::Claim(claim.into())), owner(n + 1, fence, action)])
    };
    (0..).zip(windows).map(entry).collect()
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 64, failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn an_upgrade_gives_the_same_bytes_whenever_flushes_happen(
        windows in prop::collection::vec((0..10_u32, 0..40_u32), 4..20),
        phases in prop::collection::vec(prop::collection::vec(step(), 0..16), 4),
    ) {
        let (cluster_id, first_position) = (ClusterId([3; 16]), Position(1 << 60));
        let commands = [
            Logged::from(Command::FeatureRaised(&FeatureRaised { level: 4 })),
            Logged::from(Command::Restored(Cow::Owned(Restored { cluster_id, first_position, gap_end: None, actor: sealed("ops") }), None)),
            Logged::from(Command::QuarantineEnded(&QuarantineEnded { actor: sealed("ops") })),
        ];
        let (mut steps, mut commands) = (fill(&windows), commands.into_iter());
        for phase in phases {
            steps.extend(phase);
            steps.push(Step::Apply(1, commands.next().into_iter().collect()));
        }
        run(steps);
    }
}

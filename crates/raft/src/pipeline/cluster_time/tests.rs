use proptest::prelude::*;

use super::*;

const SECOND: Duration = Duration::from_secs(1);
const DAY: Time = Time(86_400_000);
const HOUR_MS: u64 = 3_600_000;

fn ms(ms: u64) -> Duration {
    Duration::from_millis(ms)
}

impl ClusterTime {
    /// Compares with a quorum time that the reference clock confirms.
    fn compare_confirmed(&mut self, at: Monotonic, own_wall: Time, quorum: Time) -> Comparison {
        self.compare(at, own_wall, quorum, quorum)
    }
}

/// A leader that was elected at monotonic 0 with this applied time and compares with `quorum` at once.
fn leader(applied: Time, quorum: Time) -> ClusterTime {
    let mut time = ClusterTime::new(applied, ms(0));
    time.compare_confirmed(ms(0), quorum, quorum);
    time
}

#[test]
fn a_new_leader_compares_before_its_first_grant_and_goes_on_from_applied_time() {
    let mut time = ClusterTime::new(DAY, ms(500));
    assert!(time.wants_comparison(ms(500), DAY));
    assert_eq!(time.now(ms(500)), DAY);
    assert_eq!(time.compare_confirmed(ms(500), DAY, DAY), Comparison::Runs);
    assert!(!time.wants_comparison(ms(1499), DAY.plus_ms(999)));
    assert!(time.wants_comparison(ms(1500), DAY.plus_ms(1000)));
    assert_eq!(time.now(ms(1500)), DAY.plus_ms(1000));
}

#[test]
fn a_new_leader_jumps_over_the_time_without_a_leader() {
    let mut time = ClusterTime::new(DAY, ms(0));
    assert_eq!(time.compare_confirmed(ms(0), DAY, DAY.plus_ms(700)), Comparison::Jumped { by_ms: 700 });
    assert_eq!(time.now(ms(0)), DAY.plus_ms(700));
    assert_eq!(time.now(SECOND), DAY.plus_ms(1700));
}

#[test]
fn a_quorum_an_hour_ahead_is_met_by_one_jump() {
    let mut time = leader(DAY, DAY);
    let quorum = DAY.plus_ms(HOUR_MS);
    assert_eq!(time.compare_confirmed(SECOND, quorum, quorum), Comparison::Jumped { by_ms: HOUR_MS - 1000 });
    assert_eq!(time.now(SECOND), quorum);
    assert_eq!(time.compare_confirmed(2 * SECOND, quorum.plus_ms(1000), quorum.plus_ms(1000)), Comparison::Runs);
}

#[test]
fn a_quorum_an_hour_behind_is_waited_for_at_half_rate_until_it_is_met() {
    let mut time = leader(DAY, Time(DAY.0 - HOUR_MS));
    assert_eq!(time.now(ms(2 * HOUR_MS - 2)), DAY.plus_ms(HOUR_MS - 1));
    assert_eq!(time.now(ms(2 * HOUR_MS)), DAY.plus_ms(HOUR_MS));
    // Cluster time has met the quorum's, and runs at the normal rate again.
    assert_eq!(time.now(ms(2 * HOUR_MS + 1000)), DAY.plus_ms(HOUR_MS + 1000));
    let met = DAY.plus_ms(HOUR_MS);
    assert_eq!(time.compare_confirmed(ms(2 * HOUR_MS), met, met), Comparison::Runs);
}

#[test]
fn a_small_lag_is_caught_up_at_five_per_cent() {
    let mut time = leader(DAY, DAY);
    assert_eq!(time.compare_confirmed(ms(0), DAY.plus_ms(500), DAY.plus_ms(500)), Comparison::Runs);
    assert_eq!(time.now(SECOND), DAY.plus_ms(1050));
    assert_eq!(time.now(10 * SECOND), DAY.plus_ms(10_500));
    assert_eq!(time.now(11 * SECOND), DAY.plus_ms(11_500));
}

#[test]
fn five_seconds_is_the_largest_lag_that_is_caught_up_without_a_jump() {
    let mut time = leader(DAY, DAY);
    assert_eq!(time.compare_confirmed(ms(0), DAY, DAY.plus_ms(5000)), Comparison::Runs);
    assert_eq!(time.compare_confirmed(ms(0), DAY, DAY.plus_ms(5001)), Comparison::Jumped { by_ms: 5001 });
}

#[test]
fn a_machine_that_slept_compares_before_it_grants() {
    let time = leader(DAY, DAY);
    // The monotonic clock stood still while the wall clock went on.
    assert!(!time.wants_comparison(ms(10), DAY.plus_ms(1010)));
    assert!(time.wants_comparison(ms(10), DAY.plus_ms(1011)));
}

#[test]
fn a_constant_clock_error_does_not_force_a_comparison_at_every_grant() {
    let mut time = leader(DAY, DAY);
    time.compare_confirmed(ms(0), DAY.plus_ms(HOUR_MS), DAY);
    assert_eq!(time.now(ms(500)), DAY.plus_ms(500));
    assert!(!time.wants_comparison(ms(500), DAY.plus_ms(HOUR_MS + 500)));
    assert!(time.wants_comparison(ms(500), DAY.plus_ms(HOUR_MS + 1501)));
}

#[test]
fn one_jumping_clock_of_three_does_not_affect_cluster_time() {
    let mut time = leader(DAY, DAY);
    for second in 1..=600 {
        let honest = DAY.plus_ms(second * 1000);
        let strobe = if second % 2 == 0 { honest.plus_ms(HOUR_MS) } else { Time(honest.0 - HOUR_MS) };
        let quorum = quorum_time(&[vec![Some(honest), Some(strobe), Some(honest)]]);
        assert_eq!(time.compare_confirmed(ms(second * 1000), honest, quorum), Comparison::Runs);
        assert_eq!(time.now(ms(second * 1000)), honest);
    }
}

#[test]
fn applied_time_is_a_floor() {
    let mut time = leader(DAY, DAY);
    time.applied(DAY.plus_ms(10_000));
    assert_eq!(time.now(SECOND), DAY.plus_ms(10_000));
    time.compare_confirmed(SECOND, DAY.plus_ms(1000), DAY.plus_ms(1000));
    assert_eq!(time.now(3 * SECOND), DAY.plus_ms(11_000));
}

#[test]
fn quorum_time_needs_a_majority_of_readings_in_every_voter_set() {
    let at = |ms| Some(Time(ms));
    assert_eq!(quorum_time(&[vec![at(7)]]), Time(7));
    assert_eq!(quorum_time(&[vec![at(9), at(5), at(7)]]), Time(7));
    assert_eq!(quorum_time(&[vec![at(9), None, at(7)]]), Time(7));
    assert_eq!(quorum_time(&[vec![at(9), None, None]]), Time(0));
    assert_eq!(quorum_time(&[vec![at(9), at(8), at(7), at(6)]]), Time(7));
    assert_eq!(quorum_time(&[vec![at(9), at(5), at(7)], vec![at(9), at(6), at(3)]]), Time(6));
    assert_eq!(quorum_time(&[]), Time(0));
}

#[test]
fn a_lasting_step_is_reported_once_and_followed_at_a_thousandth() {
    for (step_ms, expected_ms) in [(3_600_000, 1_001_000), (-3_600_000, 999_000)] {
        let mut time = leader(DAY, DAY);
        for second in 0..1000 {
            let real = DAY.plus_ms(second * 1000);
            let wall = Time(real.0.saturating_add_signed(step_ms));
            let expected = if second == 0 { Comparison::StepIgnored } else { Comparison::Runs };
            assert_eq!(time.compare(ms(second * 1000), wall, wall, real), expected);
        }
        assert_eq!(time.now(1000 * SECOND), DAY.plus_ms(expected_ms));
    }
}

#[test]
fn a_leader_elected_during_a_step_adds_only_the_time_without_a_leader() {
    let (mut time, wall) = (ClusterTime::new(DAY, ms(0)), DAY.plus_ms(HOUR_MS));
    assert_eq!(time.compare(ms(0), wall, wall, DAY.plus_ms(700)), Comparison::Jumped { by_ms: 700 });
    assert_eq!(time.compare(SECOND, wall, wall, DAY.plus_ms(1700)), Comparison::StepIgnored);
}

#[test]
fn the_reference_clock_counts_system_sleep() {
    let reference = ReferenceClock { wall: DAY, at: SECOND, uptime: Some(50 * SECOND) };
    assert_eq!(reference.now(3 * SECOND, Some(3650 * SECOND)), DAY.plus_ms(HOUR_MS));
    assert_eq!(reference.now(3 * SECOND, None), DAY.plus_ms(2000));
}

proptest! {
    /// T4: whatever the wall clocks do during a term, time does not jump.
    #[test]
    fn no_sequence_of_steps_makes_time_jump(
        steps in prop::collection::vec((0u64..20_000, prop_oneof![-12_000i64..12_000, -9_000_000i64..9_000_000]), 1..60)
    ) {
        let (mut time, mut at) = (leader(DAY, DAY), 0);
        for (wait, offset) in steps {
            at += wait;
            let (before, real) = (time.now(ms(at)), DAY.plus_ms(at));
            let wall = Time(real.0.saturating_add_signed(offset));
            time.compare(ms(at), wall, wall, real);
            prop_assert_eq!(time.now(ms(at)), before);
        }
    }

    /// T1, T2 and T3 under any sequence of waits and of quorum clocks.
    #[test]
    fn no_sequence_of_clocks_breaks_the_invariants(
        steps in prop::collection::vec((0u64..5_000, 0u64..200_000_000, prop::option::of(0u64..200_000_000)), 1..60)
    ) {
        let mut time = ClusterTime::new(DAY, ms(0));
        let (mut at, mut last) = (0, DAY);
        for (wait, wall, quorum) in steps {
            let before = time.now(ms(at));
            at += wait;
            let after = time.now(ms(at));
            prop_assert!(after >= last);
            let passed = after.since_ms(before);
            prop_assert!(passed <= wait * 105 / 100 + 1 && passed + 1 >= wait / 2, "{passed} of {wait}");
            last = after;
            if let Some(quorum) = quorum {
                let comparison = time.compare_confirmed(ms(at), Time(wall), Time(quorum));
                let now = time.now(ms(at));
                prop_assert!(now >= last);
                match comparison {
                    Comparison::Runs | Comparison::StepIgnored => prop_assert_eq!(now, last),
                    Comparison::Jumped { .. } => prop_assert_eq!(now.plus_ms(time.lost_us / 1000), Time(quorum)),
                }
                last = now;
            }
        }
    }
}

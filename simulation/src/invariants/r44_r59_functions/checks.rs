//! R60: a check lets no effect happen twice, and asking never puts off the time from which its "no" counts.

use std::ops::Range;

use semel_records::{
    codec::Logged,
    data::{Applied, Command, Leads},
};

use super::{Event, Evidence, Judged, Timeline};
use crate::{
    calls::{Call, Check, Run},
    handlers::Kind,
    orders::KEY_LIFE_MS,
};

pub(super) fn judge(evidence: &Evidence, call: &Call, timeline: &Timeline) -> Judged {
    for (at, run) in call.runs.iter().enumerate() {
        let Some(first) = call.runs[..at].iter().find(|first| first.step == run.step) else { continue };
        if is_second_effect(call, first, run) {
            return Err(("R60", format!("a step with a check took effect twice: {first:?} and {run:?}")));
        }
    }
    for asked in call.checks.iter().filter(|check| !check.may_send) {
        let next = next_grant(timeline, asked).filter(|at| evidence.restores.range(asked.fence..*at).next().is_none());
        if let Some(next) = call.checks.iter().find(|check| Some(check.fence) == next)
            && next.settles_in_ms > asked.settles_in_ms
            && next.settles_in_ms - asked.settles_in_ms
                > gained_ms(&readings(evidence), asked.fence..next.fence)
                    + stopped_ms(evidence, asked.fence..next.fence)
        {
            return Err(("R60", format!("a check that sent nothing has put off the next: {asked:?} and {next:?}")));
        }
    }
    Ok(())
}

fn is_second_effect(call: &Call, first: &Run, run: &Run) -> bool {
    match run.step.kind {
        Kind::Once => call.checks.iter().any(|check| check.step == run.step),
        _ => call.short_key_lives.contains(&run.step) && run.at >= first.at + KEY_LIFE_MS,
    }
}

/// R94: for how long the cluster was stopped between these positions, ms.
fn stopped_ms(evidence: &Evidence, between: Range<u64>) -> u64 {
    evidence.steps.iter().filter(|step| between.contains(&step.position)).map(|step| step.stopped_ms()).sum()
}

/// The readings of the clocks, by their log positions.
fn readings(evidence: &Evidence) -> Vec<(u64, Leads)> {
    let reading = |(command, applied, _): (&Logged, &Applied, _)| match command.command() {
        Command::ClocksRead(leads) => Some((applied.index.0, leads)),
        _ => None,
    };
    evidence.commands().filter_map(reading).collect()
}

/// R27: by how much a new reading between these positions can lengthen a wait, ms. Cluster time may have gained as much on
/// the real time as the fastest clock has ever led by more than the slowest leads now.
fn gained_ms(readings: &[(u64, Leads)], between: Range<u64>) -> u64 {
    let known = &readings[..readings.partition_point(|(at, _)| *at < between.end)];
    let Some((_, newest)) = known.last().filter(|(at, _)| between.contains(at)) else { return 0 };
    let most_ms = known.iter().map(|(_, leads)| leads.most_ms).fold(0, i64::max);
    u64::try_from(most_ms - newest.least_ms).unwrap_or(0)
}

/// The position of the step's next grant after this check's.
fn next_grant(timeline: &Timeline, check: &Check) -> Option<u64> {
    let is_grant = |event: &Event| matches!(event, Event::Started(step) if *step == check.step);
    timeline.iter().find(|(at, event)| *at > check.fence && is_grant(event)).map(|(at, _)| *at)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::handlers::{Outcome, Step};

    const SHIP: Step = Step { number: 1, item: 0, kind: Kind::Once, is_optional: false };
    const CHARGE: Step = Step { kind: Kind::Resend, ..SHIP };

    fn check(fence: u64, settles_in_ms: u64) -> Check {
        Check { step: SHIP, fence, settles_in_ms, may_send: false }
    }

    fn holds(call: &Call, grants: &[u64]) -> bool {
        let timeline: Vec<_> = grants.iter().map(|at| (*at, Event::Started(SHIP))).collect();
        judge(&Evidence::default(), call, &timeline).is_ok()
    }

    #[test]
    fn a_step_is_sent_again_only_while_its_provider_remembers_the_key() {
        let call = |step, again_at| Call {
            runs: [0, again_at].map(|at| Run { step, fence: 1, input: 0, outcome: Outcome::Value(1), at }).into(),
            checks: vec![check(2, 0)],
            short_key_lives: [CHARGE].into(),
            ..Call::default()
        };
        assert!(holds(&call(CHARGE, KEY_LIFE_MS - 1), &[]));
        assert!(!holds(&call(CHARGE, KEY_LIFE_MS), &[]));
        assert!(!holds(&call(SHIP, 1), &[]));
    }

    #[test]
    fn a_reading_excuses_only_what_cluster_time_may_have_gained() {
        let read = |at, least_ms, most_ms| (at, Leads { least_ms, most_ms });
        // Every clock has jumped ahead, so cluster time has lost time.
        assert_eq!(gained_ms(&[read(5, 3_000, 3_000)], 2..9), 0);
        assert_eq!(gained_ms(&[read(5, -400, 0)], 2..9), 400);
        assert_eq!(gained_ms(&[read(1, 0, 3_000), read(5, 1_000, 1_000), read(9, -9_000, 0)], 2..9), 2_000);
        assert_eq!(gained_ms(&[read(1, 0, 3_000)], 2..9), 0);
    }

    #[test]
    fn only_an_attempt_that_may_send_puts_off_the_next_check() {
        let call = |first| Call { checks: vec![first, check(9, 5_000)], ..Call::default() };
        assert!(holds(&call(check(2, 6_000)), &[2, 9]));
        assert!(!holds(&call(check(2, 4_000)), &[2, 9]));
        assert!(holds(&call(check(2, 0)), &[2, 5, 9]));
        assert!(holds(&call(Check { may_send: true, ..check(2, 4_000) }), &[2, 9]));
    }
}

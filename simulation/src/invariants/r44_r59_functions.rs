//! R44 to R62: the effects of a generated handler are those of one path, each once, and every answer is that path's end.
//! A durable function ends or is held without a caller. Effects and answers come from the books in [`crate::calls`]. The
//! log only says when a key was granted, freed, stopped or continued, and what a restore has lost.

mod attempts;
mod checks;
mod paths;

use std::collections::{BTreeMap, BTreeSet};

use semel_records::data::{Command, Runner, StateWord, Steering};

use self::paths::Path;
use super::{Broken, Checked, Evidence, Names, changed, granted};
use crate::{
    calls::{Call, Run},
    handlers::{Kind, Outcome, Step},
};

/// The number of the broken invariant, and how it shows.
type Judged = Result<(), (&'static str, String)>;
/// The events of one call, by their log positions.
type Timeline = [(u64, Event)];

#[derive(Clone, Copy, Debug)]
enum Event {
    /// `is_first`: the store knows of no earlier attempt, not even a lost one.
    Attempt {
        by_worker: bool,
        is_first: bool,
    },
    Started(Step),
    /// By the attempt with this fence.
    Freed(u64),
    /// Its result is recorded.
    Completed,
    Steered(Steering),
    /// A verdict on it or on one of its steps.
    Resolved,
    Other,
}

pub fn check(evidence: &Evidence, names: &Names) -> Checked {
    for (call, timeline) in evidence.calls.iter().zip(timelines(evidence, names)) {
        judge(evidence, call, &timeline).map_err(|(what, detail)| Broken::of(what, Some(&call.name), detail))?;
    }
    Ok(())
}

fn timelines(evidence: &Evidence, names: &Names) -> Vec<Vec<(u64, Event)>> {
    let mut parts = BTreeMap::new();
    for (place, call) in evidence.calls.iter().enumerate() {
        let all = call.steps.iter().map(|(name, step)| (name, Some(*step))).chain([(&call.name, None)]);
        parts.extend(all.filter_map(|(name, step)| Some((names.record(name)?, (place, step)))));
    }
    let mut timelines = vec![Vec::new(); evidence.calls.len()];
    for (command, applied, _) in evidence.commands().filter(|(_, applied, _)| applied.answer.is_ok()) {
        let Some(&(place, step)) = command.record().and_then(|record| parts.get(record)) else { continue };
        let event = match (command.command(), step, granted(applied), changed(applied)) {
            (_, Some(step), Some(_), _) => Event::Started(step),
            (Command::Claim(claim), None, Some(new), _) => {
                Event::Attempt { by_worker: claim.kind.runner() == Some(Runner::Worker), is_first: !new.begun_before }
            }
            (Command::Owner(owner, _), None, _, Some(left)) if left.state == StateWord::Absent => {
                Event::Freed(owner.fence.0)
            }
            (Command::Owner(..), None, _, Some(left)) if left.state == StateWord::Completed => Event::Completed,
            (Command::Steer(_, steering), .., Some(left)) if left.version == Some(applied.index) => {
                Event::Steered(steering)
            }
            (Command::Resolve(..), ..) => Event::Resolved,
            _ => Event::Other,
        };
        timelines[place].push((applied.index.0, event));
    }
    timelines
}

fn judge(evidence: &Evidence, call: &Call, timeline: &Timeline) -> Judged {
    let lost = timeline.iter().map(|(at, _)| *at).find(|at| evidence.is_lost(*at));
    // After the quarantine, a request that the backup lacks looks new.
    let is_forgotten = timeline.iter().any(|(at, event)| {
        matches!(event, Event::Attempt { is_first: true, .. })
            && lost.is_some_and(|lost| lost < *at && evidence.is_quarantine_lifted_between(lost, *at))
    });
    if !is_forgotten {
        checks::judge(evidence, call, timeline)?;
        if lost.is_none() {
            starts_once(timeline)?;
        }
        each_once(call)?;
        who_runs(evidence, call, timeline)?;
        if !call.is_careless {
            attempts::judge(evidence, call, timeline)?;
        }
        if lost.is_some() {
            after_loss(evidence, call, timeline)?;
        } else {
            let paths = one_path(call, &waived(call, timeline), call.answers.iter().map(|(_, outcome)| *outcome))?;
            optional_steps_ran(call, &paths)?;
        }
    }
    if call.has_vanished && !timeline.iter().any(|(_, event)| matches!(event, Event::Completed)) {
        return Err(("R49", "its record is gone, but it never had a result".to_owned()));
    }
    match &call.unsettled {
        Some(record) if call.is_waiting => Err(("R62", format!("it still waits for what has long ended: {record}"))),
        Some(record) => Err(("R49", format!("neither ended nor held for a true reason: {record}"))),
        None => Ok(()),
    }
}

/// No caller comes after a call's windows, except the outer call of an open link.
fn starts_once(timeline: &Timeline) -> Judged {
    let mut after_result = timeline.iter().skip_while(|(_, event)| !matches!(event, Event::Completed));
    let again = after_result.find(|(_, event)| matches!(event, Event::Attempt { is_first: true, by_worker: false }));
    again.map_or(Ok(()), |(at, _)| Err(("R67", format!("a call that had its result began anew at position {at}"))))
}

fn each_once(call: &Call) -> Judged {
    let mut seen = BTreeSet::new();
    let again = call.runs.iter().find(|run| run.step.kind == Kind::Once && !seen.insert(run.step));
    again.map_or(Ok(()), |run| Err(("R15", format!("a `once` step ran twice: {run:?}"))))
}

/// Only a caller frees a key, and only before any effect. Nothing runs after that or after a stop, until somebody asks.
fn who_runs(evidence: &Evidence, call: &Call, timeline: &Timeline) -> Judged {
    let (mut attempt, mut has_worker, mut is_freed, mut stopped) = (0, false, false, None);
    for &(at, event) in timeline {
        let broken = |what, detail: &str| Err((what, format!("{detail} at position {at}")));
        match event {
            Event::Attempt { by_worker: true, .. } if is_freed => {
                return broken("R51", "a worker ran a call whose caller was told that nothing has happened");
            }
            Event::Attempt { by_worker, .. } => (attempt, has_worker, is_freed) = (at, by_worker, false),
            // A repeated release gets the same answer, but frees nothing.
            Event::Freed(fence) if fence != attempt => {}
            Event::Freed(_) if has_worker => return broken("R44", "a worker freed the key"),
            Event::Freed(_) if call.effects().iter().any(|effect| effect.fence < at) => {
                return broken("R44", "the key was freed after an effect");
            }
            Event::Freed(_) => {
                attempts::may_free(evidence, call, at)?;
                is_freed = true;
            }
            Event::Started(_) if stopped.is_some_and(|stop| !evidence.is_lost_at(stop, at)) => {
                return broken("R50", "a stopped call started a step");
            }
            Event::Steered(Steering::Stop) => stopped = Some(at),
            Event::Steered(_) => (stopped, is_freed) = (None, false),
            Event::Started(_) | Event::Completed | Event::Resolved | Event::Other => {}
        }
    }
    Ok(())
}

/// R50: the steps that an operator may have allowed other code to skip.
fn waived(call: &Call, timeline: &Timeline) -> Vec<Step> {
    let last =
        timeline.iter().rposition(|(_, event)| matches!(event, Event::Steered(Steering::Continue | Steering::Skip)));
    let before = &timeline[..last.filter(|_| call.has_changed()).unwrap_or(0)];
    before.iter().filter_map(|(_, event)| if let Event::Started(step) = event { Some(*step) } else { None }).collect()
}

/// The paths that have all the effects, and end with all the answers.
fn one_path(
    call: &Call,
    waived: &[Step],
    answers: impl Iterator<Item = Outcome>,
) -> Result<Vec<Path>, (&'static str, String)> {
    let what = if call.has_changed() { "R45" } else { "R44" };
    let mut paths = paths::of(call);
    for effect in call.effects().iter().filter(|effect| !waived.contains(&effect.step)) {
        // Other code may compute another input for the same step.
        let is_it =
            |(step, input): &(Step, u64)| *step == effect.step && (*input == effect.input || call.has_changed());
        paths.retain(|path| path.steps.iter().any(is_it));
        if paths.is_empty() {
            return Err((what, format!("no path has this effect and those before it: {effect:?}")));
        }
    }
    for answer in answers {
        paths.retain(|path| path.end == answer);
        if paths.is_empty() {
            return Err((what, format!("the answer {answer:?} is not the end of the path that has the effects")));
        }
    }
    Ok(paths)
}

fn optional_steps_ran(call: &Call, paths: &[Path]) -> Judged {
    let is_whole = |path: &Path| {
        path.steps.iter().all(|(step, _)| call.first_run(*step).is_some() || call.given_up.contains(step))
    };
    if call.is_finished && !paths.iter().any(is_whole) {
        return Err(("R48", "the call is finished, but an optional step has never run".to_owned()));
    }
    Ok(())
}

/// A restore may lose the recorded path. The same code takes it again, or is held once it has repeated a read.
fn after_loss(evidence: &Evidence, call: &Call, timeline: &Timeline) -> Judged {
    let follows_restore = |run: &&Run| {
        call.first_run(run.step)
            .is_some_and(|first| evidence.restores.keys().any(|at| (first.fence..run.fence).contains(at)))
    };
    let reread = call.runs.iter().filter(|run| run.step.is_read()).find(follows_restore);
    let is_accepted = timeline.iter().any(|(at, event)| {
        matches!(event, Event::Steered(Steering::Continue | Steering::Skip))
            && reread.is_some_and(|run| {
                evidence.restores.range(..run.fence).next_back().is_some_and(|(restore, _)| restore < at)
            })
    });
    if call.has_changed() || (call.is_careless && call.catches_errors) || is_accepted {
        return Ok(());
    }
    let is_altered = |run: &&Run| call.first_run(run.step).is_some_and(|first| first.input != run.input);
    if let Some(run) = call.runs.iter().filter(|run| run.step.kind == Kind::Resend).find(is_altered) {
        return Err(("R51", format!("a step was resent with another input: {run:?}")));
    }
    // A lost answer that followed no effect has left nothing to find.
    let stands =
        |at: u64| reread.is_none() || !evidence.is_lost(at) || call.effects().iter().any(|effect| effect.fence < at);
    let answers = call.answers.iter().filter(|(at, _)| stands(*at)).map(|(_, outcome)| *outcome);
    one_path(call, &[], answers).map(drop).map_err(|(_, detail)| ("R51", detail))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::handlers::{
        Outcome::{Declined, Value},
        Statement, Variant,
    };

    const PRICE: Step = Step { number: 1, item: 0, kind: Kind::Retry, is_optional: false };
    const CARD: Step = Step { number: 2, kind: Kind::Resend, ..PRICE };
    const INVOICE: Step = Step { number: 3, kind: Kind::Once, ..PRICE };
    const MAIL: Step = Step { number: 4, is_optional: true, ..INVOICE };

    /// A checkout that read the price 10, and whose runs have the fences 10, 20 and so on.
    fn checkout(runs: &[(Step, u64, Outcome)], answer: Option<Outcome>) -> Call {
        let code =
            vec![Statement::Run(PRICE), Statement::Try(CARD, vec![Statement::Run(INVOICE)]), Statement::Run(MAIL)];
        let runs = [(PRICE, 0, Value(10))].iter().chain(runs).zip((10..).step_by(10));
        Call {
            handler: [code, Vec::new()],
            variants: [Variant::default()].into(),
            runs: runs.map(|(&(step, input, outcome), fence)| Run { step, fence, input, outcome, at: 0 }).collect(),
            answers: answer.map(|outcome| (100, outcome)).into_iter().collect(),
            is_finished: answer.is_some(),
            ..Call::default()
        }
    }

    fn broken(call: &Call) -> Option<&'static str> {
        judge(&Evidence::default(), call, &[]).err().map(|(what, _)| what)
    }

    #[test]
    fn a_fallback_follows_a_refusal_and_never_an_error() {
        let invoice = (INVOICE, 10, Value(2));
        assert_eq!(broken(&checkout(&[(CARD, 10, Declined(1)), invoice], None)), None);
        assert_eq!(broken(&checkout(&[invoice], None)), Some("R44"));
    }

    #[test]
    fn a_finished_call_has_each_effect_once_and_an_answer_from_the_same_read() {
        let (again, card, mail) = ((PRICE, 0, Value(20)), (CARD, 10, Value(1)), (MAIL, 11, Value(5)));
        assert_eq!(broken(&checkout(&[again, card, card, mail], Some(Value(11)))), None);
        assert_eq!(broken(&checkout(&[again, card, mail], Some(Value(21)))), Some("R44"));
        assert_eq!(broken(&checkout(&[card, mail, mail], Some(Value(11)))), Some("R15"));
        assert_eq!(broken(&checkout(&[card], Some(Value(11)))), Some("R48"));
    }

    #[test]
    fn after_a_restore_no_resend_or_refusal_rests_on_a_repeated_read() {
        let evidence = Evidence { restores: [(25, 5)].into(), ..Evidence::default() };
        let broken = |call| judge(&evidence, &call, &[(10, Event::Other)]).err().map(|(what, _)| what);
        let (card, again) = ((CARD, 10, Value(1)), (PRICE, 0, Value(20)));
        assert_eq!(broken(checkout(&[card, again], None)), None);
        assert_eq!(broken(checkout(&[card, again, (CARD, 20, Value(1))], None)), Some("R51"));
        assert_eq!(broken(checkout(&[card, (PRICE, 0, Declined(7))], Some(Declined(7)))), Some("R51"));
    }
}

//! R30 to R32: each step of a request takes effect at most once, under whichever name the request runs, and the request
//! is not freed after one. The checks of R15 to R29 cover each step by itself, and the witness covers R33 to R35.

use std::collections::{BTreeMap, BTreeSet};

use semel_records::data::{self, Command, OnFailure, RecordRef, StateWord};

use super::{Broken, Checked, Evidence, Names, changed, granted};
use crate::orders::Part;

pub fn check(evidence: &Evidence, names: &Names) -> Checked {
    one_record_for_each_step(evidence)?;
    let mut requests = BTreeMap::new();
    for (command, applied, _) in evidence.commands() {
        if command.is_restore() {
            // What the backup holds is the witness's to judge.
            requests.clear();
        }
        let Some(record) = command.record() else { continue };
        let broken = |what, detail: &str| {
            Err(Broken::of(what, names.name(record), format!("{detail} at position {}", applied.index.0)))
        };
        if let Some(new) = granted(applied)
            && let Command::Claim(data::Request { options, kind, .. }) = command.command()
        {
            if kind.has_steps() {
                let request = requests.entry(record.clone()).or_insert_with(Request::default);
                request.fence = new.fence().0;
            } else if let Some(of) = kind.step_of()
                && let Some(request) = requests.get_mut(&of.request.within(&record.tenant))
            {
                if request.fence != of.fence.0 {
                    return broken("R30", "an attempt that was taken over started a step");
                }
                if options.on_failure == Some(OnFailure::Retry) && !of.is_optional {
                    request.reads.insert(record.clone());
                }
                if request.steps.insert(record.clone(), false) == Some(true) {
                    return broken("R32", "a finished step ran again");
                }
            }
        }
        let Some(left) = changed(applied).map(|left| left.state) else { continue };
        let is_over = matches!(left, StateWord::Absent | StateWord::Completed);
        if let Some(request) = requests.get_mut(record).filter(|_| is_over) {
            // A repeated release gets the same answer, but frees nothing.
            let is_own = !matches!(command.command(), Command::Owner(owner, _) if owner.fence.0 != request.fence);
            if left == StateWord::Absent && is_own {
                if request.steps.keys().any(|step| !request.reads.contains(step)) {
                    return broken("R31", "a request was freed although a step may have acted");
                }
                request.steps.clear();
            }
            if left == StateWord::Completed {
                requests.remove(record);
            }
        } else if is_over {
            requests.values_mut().for_each(|request| request.note(record, left));
        }
    }
    Ok(())
}

/// An open request, as the answers in the log show it.
#[derive(Default)]
struct Request {
    fence: u64,
    /// R46: the steps that count as no effect, and end with the request.
    reads: BTreeSet<RecordRef>,
    /// The steps that were granted and not freed, each with whether it has finished.
    steps: BTreeMap<RecordRef, bool>,
}

impl Request {
    fn note(&mut self, step: &RecordRef, left: StateWord) {
        match self.steps.get_mut(step) {
            Some(is_done) if left == StateWord::Completed => *is_done = true,
            _ => drop(self.steps.remove(step)),
        }
    }
}

/// A renamed request keeps its steps: no step takes effect under two keys.
fn one_record_for_each_step(evidence: &Evidence) -> Checked {
    let mut acted = BTreeMap::new();
    for (name, order) in evidence.orders.iter().filter(|(_, order)| !order.effects().is_empty()) {
        if let Part::Step(request) = &order.part
            && let Some(other) = acted.insert((request, &name.operation), name)
        {
            return Err(Broken::of("R31", Some(name), format!("this step of {request} also took effect as {other}")));
        }
    }
    Ok(())
}

//! Calls that wait for an outcome, a pause or a person, and wakes (R61, R62 and R80 to R82).

use std::collections::BTreeMap;

use semel_core::id::Tenant;

use super::{Grant, Model, Record, Said, State, Word, functions::Call};
use crate::data::{Delay, RecordRef, SearchTerm, WHILE_OPEN};

const WAIT_MS_MAX: u64 = 28 * 86_400_000;

/// What the last attempt at a call has asked for, and what has happened since.
#[derive(Clone, Debug, Default)]
pub(super) struct Delays {
    /// The steps that wait, each with the position of its report and the end of its wait.
    waits: BTreeMap<RecordRef, (u64, u64)>,
    /// The steps whose providers have asked for a pause, each with its end.
    pub pauses: BTreeMap<RecordRef, u64>,
    pub is_woken: bool,
    pub has_new_label: bool,
}

impl Delays {
    pub(super) fn has_wait(&self) -> bool {
        !self.waits.is_empty()
    }
}

impl Call {
    pub(super) fn ends_with_wait(&self) -> bool {
        self.attempts.as_ref().is_some_and(|attempts| attempts.is_waiting)
    }
}

impl Model {
    /// A step of the call `of` has ended its attempt with a delay.
    pub(super) fn delay(&mut self, of: &RecordRef, step: &RecordRef, delay: Delay) {
        let Some(grant) = self.records.get(of).map(|record| record.grant.clone()) else { return };
        let Some((steps, call)) = grant.steps.as_ref().zip(grant.call()) else { return };
        let Some((mut attempts, _)) =
            self.recounted(&grant).filter(|_| call.attempts.is_some() && (step == of || !steps.is_new(step)))
        else {
            return;
        };
        let (mut delays, mut until) = (call.delays.clone(), self.now + u64::from(delay.ms));
        let follows_link = steps
            .links()
            .filter(|(_, link)| link.call.is_some())
            .any(|(one, link)| one == step || (link.inside.as_ref() == Some(step) && delays.waits.contains_key(one)));
        delays.waits.remove(step);
        delays.pauses.remove(step);
        if !delay.is_wait {
            delays.pauses.insert(step.clone(), until);
        } else {
            if follows_link {
                until = WHILE_OPEN.0;
            } else {
                let limit = *attempts.waits_since.get_or_insert(self.now) + WAIT_MS_MAX;
                (until, attempts.has_waited_too_long) = (until.min(limit), self.now >= limit);
            }
            delays.waits.insert(step.clone(), (self.position, until));
            let runs_again = matches!(self.read(step), Some((word @ Word::Unsettled(_), _)) if self.next_attempt_at(step, &word).is_some());
            let is_waiting = runs_again && !attempts.has_waited_too_long;
            self.records.entry(step.clone()).and_modify(|record| record.grant.is_waiting |= is_waiting);
        }
        let stays = self.level >= 9 && !delay.is_wait && delay.ms > 0 && !steps.started.contains(&(step.clone(), true));
        let call = self.call_mut(of).expect("it was just read");
        call.is_promised |= stays;
        (call.delays, call.attempts, call.needs_later) = (delays, Some(attempts), call.needs_later || delay.is_wait);
    }

    /// The attempt at a call has ended with a wait.
    pub(super) fn begin_wait(&mut self, of: &RecordRef) {
        let (now, awaits_decision) = (self.now, self.records.get(of).is_some_and(|it| self.awaits_decision(&it.grant)));
        let Some(grant) = self.records.get_mut(of).map(|record| &mut record.grant) else { return };
        let Some(steps) = &mut grant.steps else { return };
        let Some(call) = steps.call.as_mut().filter(|call| call.ends_with_wait()) else { return };
        (call.has_waited, call.needs_later) = (true, true);
        let may_need_person = call.is_held(now) || call.is_hopeless || call.is_unsure || call.lacks_worker;
        grant.is_waiting = !may_need_person && !awaits_decision && steps.path.missed.is_empty();
    }

    /// A call and its steps count as indeterminate again.
    pub(super) fn end_quiet(&mut self, of: &RecordRef) {
        let steps = self.records[of].grant.steps.clone().unwrap_or_default();
        for one in steps.all().chain([of]) {
            self.records.entry(one.clone()).and_modify(|record| record.grant.is_waiting = false);
        }
    }

    /// How many of a tenant's calls wait for an outcome.
    pub fn waiting_calls(&self, tenant: &Tenant) -> u64 {
        let waits = |Record { grant, state, .. }: &Record| {
            grant.is_waiting && grant.call().is_some() && matches!(state, State::Unsettled(_))
        };
        self.records.iter().filter(|(of, record)| of.tenant == *tenant && waits(record)).count() as u64
    }

    pub(super) fn wake(&mut self, of: &RecordRef) -> Said {
        self.call_mut(of).into_iter().for_each(|call| call.delays.is_woken = call.attempts.is_some());
        self.end_pauses(of);
        Said::Done
    }

    /// Lets these terms wake a call, and tells whether one is new.
    pub(super) fn add_wakes(&mut self, of: &RecordRef, terms: &[SearchTerm]) -> bool {
        let Some(call) = self.call_mut(of) else { return false };
        terms.iter().filter(|term| call.wakes.len() < 512 && call.wakes.insert(**term)).count() > 0
    }

    /// The terms that wake a record, and whether it is a call that a worker has been unable to run.
    pub fn wakes_and_lack(&self, of: &RecordRef) -> (Vec<SearchTerm>, bool) {
        let call = self.read(of).and_then(|(_, record)| record.grant.call());
        call.map_or_else(Default::default, |call| (call.wakes.iter().copied().collect(), call.lacks_worker))
    }

    /// A step of the call `of` has been suspended for a person.
    pub(super) fn ask_for_person(&mut self, of: &RecordRef, step: &RecordRef) {
        let record = &self.records[step];
        if matches!(record.state, State::Unsettled(_)) && self.is_of_call(step, &record.grant) {
            self.records
                .entry(step.clone())
                .and_modify(|it| (it.grant.asks_for_person, it.grant.is_waiting) = (true, false));
            self.call_mut(of).into_iter().for_each(|call| call.is_promised = true);
        }
    }

    pub(super) fn end_pauses(&mut self, of: &RecordRef) {
        let (now, level) = (self.now, self.level);
        let pauses = self.call_mut(of).filter(|_| level >= 9).into_iter().flat_map(|it| it.delays.pauses.values_mut());
        pauses.for_each(|until| *until = now.min(*until));
    }

    /// From level 9: the pauses of a call's optional steps that outlast its attempt.
    pub(super) fn optional_pauses(&self, grant: &Grant) -> BTreeMap<RecordRef, u64> {
        let Some((steps, call)) = grant.steps.as_ref().zip(grant.call()) else { return BTreeMap::new() };
        let mut pauses = call.delays.pauses.clone();
        pauses.retain(|step, until| {
            self.level >= 9 && *until > self.now && steps.started.contains(&(step.clone(), true))
        });
        pauses
    }

    /// Whether a step is one of those, and its resend window leaves time for the pause.
    pub(super) fn is_paused(&self, step: &RecordRef, word: &Word) -> bool {
        let record = &self.records[step];
        let call = record.grant.step_of.as_ref().and_then(|call| self.records.get(call));
        call.is_some_and(|call| self.optional_pauses(&call.grant).contains_key(step))
            && self.now < self.halfway(step, record.since(word))
    }

    /// From level 9: the time before which nobody runs an open call.
    pub(super) fn paused_until(&self, of: &RecordRef) -> u64 {
        let Some((word, record)) = self.read(of).filter(|_| self.level >= 9) else { return 0 };
        let halfways = self.unfinished(&record.grant).map(|(step, _)| self.halfway(step, record.since(&word)));
        halfways.fold(self.pause_ends(&record.grant).unwrap_or(0), u64::min)
    }

    /// When a step wants to go on, whether it waits or pauses.
    pub(super) fn delay_ends(&self, call: &Call, step: &RecordRef) -> Option<u64> {
        let Delays { waits, pauses, is_woken, has_new_label } = &call.delays;
        match waits.get(step) {
            Some((_, until)) if *until == WHILE_OPEN.0 => None,
            Some((reported, _)) if *is_woken || *has_new_label || *reported < self.loss.floor => Some(0),
            Some((_, until)) => Some(*until),
            None => pauses.get(step).copied(),
        }
    }

    /// When the first of a waiting call's steps can go on.
    pub(super) fn wait_ends(&self, grant: &Grant) -> Option<u64> {
        let (steps, call) = grant.steps.as_ref().zip(grant.call().filter(|call| call.ends_with_wait()))?;
        if call.delays.is_woken && !grant.is_waiting {
            return Some(0);
        }
        let end = |step: &RecordRef| {
            let of_link = |_| if self.awaits(steps, step) { WHILE_OPEN.0 } else { 0 };
            if self.has_result(step) { Some(0) } else { self.delay_ends(call, step).or(steps.link(step).map(of_link)) }
        };
        call.delays.waits.keys().filter_map(end).min()
    }

    /// When the last pause of a call's required steps ends.
    pub(super) fn pause_ends(&self, grant: &Grant) -> Option<u64> {
        let (steps, call) = grant.steps.as_ref().zip(grant.call())?;
        let required = call.delays.pauses.iter().filter(|(step, _)| !steps.started.contains(&((*step).clone(), true)));
        required.map(|(_, until)| *until).max()
    }
}

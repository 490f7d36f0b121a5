//! Steps with items (R75 to R79, R95 and R96). The model keeps no counts: it looks at every record.

use semel_core::{id::Fence, refusal::Code};

use super::{Grant, Model, Record, Said, State, Word, path::WRONG_STATE, steps::is_open};
use crate::{
    codec::flat::{EachClaim, FlatOptions},
    data::{Claim, Name, OnFailure, ReasonTag, RecordRef, StepOf, UnknownItems},
};

const STALE: Said = Said::Refused(Code::StaleFence);

/// `origin` is the step's first fence.
#[derive(Clone, Debug)]
pub enum Each {
    Step { origin: u64, in_a_row: u32, begun_at: u64, limit: u32, released: u32, is_accepted: bool },
    Item { step: RecordRef, origin: u64, is_declined: bool, is_first_try: bool, is_released: bool },
}

impl Grant {
    pub(super) fn has_items(&self) -> bool {
        matches!(self.each, Some(Each::Step { .. }))
    }

    pub(super) fn is_item(&self) -> bool {
        matches!(self.each, Some(Each::Item { .. }))
    }
}

fn has_acted(item: &Grant) -> bool {
    item.ever_begun() || item.attempt == 0
}

fn was_released(item: &Record) -> bool {
    matches!((&item.state, &item.grant.each), (State::Gone { .. }, Some(Each::Item { is_released: true, .. })))
}

impl Model {
    /// The record of an item's step, while that exists.
    fn step_of_item(&self, item: &Grant) -> Option<(&RecordRef, &Grant)> {
        let Some(Each::Item { step, origin, .. }) = &item.each else { return None };
        let (name, record) = self.read(step).and(self.records.get_key_value(step))?;
        matches!(record.grant.each, Some(Each::Step { origin: own, .. }) if own == *origin)
            .then_some((name, &record.grant))
    }

    /// How many items of a step are open, done and declined.
    pub fn items(&self, step: &RecordRef) -> [u32; 3] {
        let mut counts = [0; 3];
        let own = self.records.values().filter(|one| self.step_of_item(&one.grant).is_some_and(|(of, _)| of == step));
        for Record { grant, state, .. } in own.filter(|one| !one.grant.is_cancelled) {
            match (state, &grant.each) {
                (State::Done(_), Some(Each::Item { is_declined, .. })) => counts[1 + usize::from(*is_declined)] += 1,
                (State::Gone { .. }, _) => {}
                _ => counts[0] += u32::from(grant.ever_begun() || grant.attempt == 0),
            }
        }
        counts
    }

    pub(super) fn finished_items(&self, step: &RecordRef) -> usize {
        let has_items = self.records.get(step).is_some_and(|record| record.grant.has_items());
        if has_items { self.items(step)[1..].iter().map(|count| *count as usize).sum() } else { 0 }
    }

    /// The grant of a step that may start items, and its call.
    fn running_step(&self, step: &RecordRef) -> Result<(&Grant, StepOf), Said> {
        let Some((Word::Owned { lapsed: false }, Record { grant, .. })) = self.read(step) else { return Err(STALE) };
        let call = grant.step_of.as_ref().filter(|_| grant.has_items()).ok_or(STALE)?;
        let fence = self.read(call).map(|(_, call)| call.grant.fence).filter(|fence| *fence < grant.fence);
        let fence = Fence(fence.ok_or(STALE)?);
        let of = StepOf { request: Name::of(call), fence, is_optional: false };
        let running = self.running_request(step, &of).map_err(Said::Refused)?;
        if running.call().is_some_and(|call| call.is_stopped) { Err(WRONG_STATE) } else { Ok((grant, of)) }
    }

    /// The call of an item that may be claimed. None if the claim is not for an item.
    pub(super) fn call_of_item(&self, of: &RecordRef, options: &FlatOptions) -> Result<Option<StepOf>, Said> {
        let Some((step, fence)) = options.each.and_then(EachClaim::step) else { return Ok(None) };
        let (grant, call) = self.running_step(&step.within(&of.tenant))?;
        if grant.fence == fence.0 { Ok(Some(call)) } else { Err(STALE) }
    }

    pub(super) fn may_begin(&self, item: &Grant) -> Result<(), Said> {
        let Some(Each::Item { step, .. }) = &item.each else { return Ok(()) };
        match self.running_step(step)?.0 {
            step if item.fence < step.fence => Err(STALE),
            step if !item.ever_begun() && self.pauses_items(step, 1) => Err(WRONG_STATE),
            _ => Ok(()),
        }
    }

    fn pauses_items(&self, step: &Grant, own_limit: u32) -> bool {
        let Some(Each::Step { in_a_row, begun_at, limit, released, .. }) = step.each else { return false };
        [(in_a_row, 30_000), (in_a_row.saturating_sub(released), 3_600_000)].into_iter().any(|(count, most_ms)| {
            let beyond = count.saturating_sub(limit.max(own_limit) + 1);
            beyond > 0 && self.now < begun_at + (1_000 << beyond.min(12)).min(most_ms)
        })
    }

    /// Whether the claim of an item that runs at once is a copy of the one that owns it.
    pub(super) fn repeats_item(&self, claim: &Claim, options: &FlatOptions) -> bool {
        options.each.is_some_and(|each| each.limit().is_some())
            && matches!(self.read(&claim.record), Some((Word::Owned { lapsed: false }, it)) if it.grant.attempt_id == claim.attempt_id)
    }

    pub(super) fn may_start_item(&self, of: &RecordRef, options: &FlatOptions) -> Result<(), Said> {
        let Some(EachClaim::Item(step, _, limit)) = options.each else { return Ok(()) };
        let has_acted = self.read(of).is_some_and(|(_, it)| it.grant.is_item() && has_acted(&it.grant));
        let is_paused =
            self.records.get(&step.within(&of.tenant)).is_some_and(|it| self.pauses_items(&it.grant, limit));
        if is_paused && !has_acted { Err(WRONG_STATE) } else { Ok(()) }
    }

    /// What has been decided since the last restore, if the claim is for an item.
    pub(super) fn decision_for(&self, of: &RecordRef, options: &FlatOptions) -> Option<UnknownItems> {
        let call = self.call_of_item(of, options).ok()??.request.within(&of.tenant);
        self.decision(&self.records[&call].grant)
    }

    fn decision(&self, call: &Grant) -> Option<UnknownItems> {
        call.call()?.unknown_items.filter(|(floor, _)| *floor == self.loss.floor).map(|(_, decision)| decision)
    }

    pub(super) fn awaits_decision(&self, call: &Grant) -> bool {
        self.decision(call) == Some(UnknownItems::Asked) && !self.stood_still(call)
    }

    /// Whether the claim is for an item that was interrupted by a restore, and that is to run.
    pub(super) fn reruns_item(&self, of: &RecordRef, options: &FlatOptions) -> bool {
        let Some((Word::Unsettled(unsettled), Record { grant, .. })) = self.read(of) else { return false };
        let was_running = grant.fence < self.floor && self.gap_start.is_some_and(|start| start < grant.deadline);
        self.decision_for(of, options) == Some(UnknownItems::Run)
            && (unsettled.tag == ReasonTag::Restored || (unsettled.tag == ReasonTag::LeaseLapsed && was_running))
    }

    /// An attempt at this record may have been lost `since` then. If it is an item, its call may be held instead.
    pub(super) fn ask_about_items(&mut self, of: &RecordRef, options: &FlatOptions, since: u64) -> Result<(), Said> {
        let Some(call) = self.call_of_item(of, options)?.filter(|_| self.level >= 10) else { return Ok(()) };
        let half_ms = u64::from(options.resend_for_s.unwrap_or(0) / 2) * 1_000;
        if self.decision_for(of, options) == Some(UnknownItems::Hold)
            || (options.on_failure == Some(OnFailure::Resend) && self.now < since + half_ms)
        {
            return Ok(());
        }
        let asked = Some((self.loss.floor, UnknownItems::Asked));
        self.call_mut(&call.request.within(&of.tenant)).into_iter().for_each(|call| call.unknown_items = asked);
        Err(WRONG_STATE)
    }

    /// R96: whether an operator has answered the question of a step.
    pub fn are_items_accepted(&self, step: &RecordRef) -> bool {
        matches!(self.records[step].grant.each, Some(Each::Step { is_accepted: true, .. }))
    }

    /// Whether a record is a released item to which a person can give an outcome.
    pub(super) fn is_released_item(&self, of: &RecordRef) -> bool {
        let is_wanted = |(step, _)| self.read(step).is_some_and(|(word, _)| is_open(&word));
        self.records
            .get(of)
            .filter(|it| was_released(it) && !it.is_over(self.now))
            .is_some_and(|it| self.step_of_item(&it.grant).is_some_and(is_wanted))
    }

    /// The owner of a record has just suspended it, for a person or to wait.
    pub(super) fn note_suspended_item(&mut self, of: &RecordRef, asks: bool) {
        let record = &self.records[of];
        if self.level < 10 || !record.grant.is_item() || !matches!(record.state, State::Unsettled(_)) {
            return;
        }
        let step = self.step_of_item(&record.grant).map(|(step, _)| step.clone());
        if asks {
            self.grant_mut(of).asks_for_person = true;
        } else if let Some(Some(Each::Step { in_a_row, limit, released, .. })) =
            step.map(|it| &mut self.grant_mut(&it).each)
        {
            (*in_a_row, *limit, *released) = (0, 0, 0);
        }
    }

    pub(super) fn first_each(&self, of: &RecordRef, options: &FlatOptions) -> Option<Each> {
        let Some((step, _)) = options.each?.step() else {
            return Some(Each::Step {
                origin: self.position,
                in_a_row: 0,
                begun_at: 0,
                limit: 0,
                released: 0,
                is_accepted: false,
            });
        };
        let step = step.within(&of.tenant);
        let Some(Each::Step { origin, .. }) = self.records.get(&step)?.grant.each else { return None };
        let is_own = |old: &Record| matches!(old.grant.each, Some(Each::Item { origin: own, .. }) if own == origin);
        let is_retried =
            self.records.get(of).is_some_and(|old| was_released(old) && is_own(old) && !old.is_over(self.now));
        let is_first_try = options.each?.limit().is_some() && !is_retried;
        Some(Each::Item { step, origin, is_declined: false, is_first_try, is_released: false })
    }

    /// A command has been applied to a record that was `before` until then. `own_limit` is that of a claim.
    pub(super) fn note_item(&mut self, of: &RecordRef, before: Option<(Word, Record)>, own_limit: Option<u32>) {
        let Some(item) = self.records.get(of).map(|record| record.grant.clone()) else { return };
        let Some((step, call)) = self.step_of_item(&item).map(|(step, grant)| (step.clone(), grant.step_of.clone()))
        else {
            return;
        };
        let (now, is_refusal, has_result) = (self.now, self.is_refusal, self.has_result(of));
        let is_open_now = self.read(of).is_some_and(|(word, _)| is_open(&word));
        let had_result = before.as_ref().is_some_and(|(word, _)| !is_open(word));
        let is_released = was_released(&self.records[of]);
        let is_first_try = matches!(item.each, Some(Each::Item { is_first_try: true, .. }));
        let own_limit = own_limit.filter(|_| item.fence == self.position);
        let step_fence = self.records[&step].grant.fence;
        let acted = before.as_ref().filter(|(word, old)| is_open(word) && has_acted(&old.grant));
        // This very claim may have recorded the lost attempt.
        let was_lost = acted.map_or(item.attempt == 1 && item.begun_before, |(_, old)| old.grant.attempt == 0);
        if let Some(Each::Step { in_a_row, begun_at, limit, released, is_accepted, .. }) =
            &mut self.grant_mut(&step).each
        {
            *limit = own_limit.unwrap_or(0).max(*limit);
            match acted {
                _ if has_result && !had_result => (*in_a_row, *limit, *released) = (0, 0, 0),
                _ if is_open_now && was_lost && item.attempt > 0 => {
                    if own_limit.is_some() {
                        (*in_a_row, *begun_at) = (*in_a_row + 1, now);
                    }
                }
                None if is_open_now && item.attempt > 0 && item.ever_begun() => {
                    (*in_a_row, *begun_at) = (*in_a_row + 1, now);
                    *is_accepted &= !is_first_try;
                }
                Some(_) if is_released && is_first_try => *released += 1,
                Some(_) if is_released => (*in_a_row, *begun_at) = (in_a_row.saturating_sub(1), 0),
                Some((_, old)) if !is_open_now && old.grant.attempt > 0 => *in_a_row = in_a_row.saturating_sub(1),
                _ => {}
            }
        }
        if let Some(Each::Item { is_declined, .. }) = &mut self.grant_mut(of).each {
            *is_declined |= has_result && !had_result && is_refusal;
        }
        let is_news = match &before {
            Some((Word::Unsettled(_), _)) => true,
            _ if self.level < 10 => false,
            Some((Word::Owned { .. }, old)) => old.grant.fence < step_fence && (has_result || has_acted(&old.grant)),
            _ => has_result && !had_result,
        };
        if is_news && !is_open_now {
            call.iter().for_each(|call| drop(self.wake(call)));
        }
    }

    fn grant_mut(&mut self, of: &RecordRef) -> &mut Grant {
        &mut self.records.get_mut(of).expect("it was just read").grant
    }

    /// Deletes the finished items whose step is gone.
    pub(super) fn forget_items(&mut self) {
        if !self.has_items {
            return;
        }
        let is_over = |Record { grant, state, .. }: &Record| {
            grant.is_item()
                && !grant.is_cancelled
                && matches!(state, State::Done(_))
                && self.step_of_item(grant).is_none()
        };
        let over: Vec<_> = self.records.iter().filter(|(_, one)| is_over(one)).map(|(of, _)| of.clone()).collect();
        self.has_ended_items |= !over.is_empty();
        over.iter().for_each(|of| drop(self.records.remove(of)));
    }
}

//! Steps with items (R75 to R78). The model keeps no counts: it looks at every record.

use semel_core::{id::Fence, refusal::Code};

use super::{Grant, Model, Record, Said, State, Word, path::WRONG_STATE, steps::is_open};
use crate::data::{ClaimOptions, EachClaim, Name, RecordRef, StepOf};

const STALE: Said = Said::Refused(Code::StaleFence);

/// `origin` is the step's first fence.
#[derive(Clone, Debug)]
pub enum Each {
    Step { origin: u64, in_a_row: u32, begun_at: u64 },
    Item { step: RecordRef, origin: u64, is_declined: bool },
}

impl Grant {
    pub(super) fn has_items(&self) -> bool {
        matches!(self.each, Some(Each::Step { .. }))
    }

    pub(super) fn is_item(&self) -> bool {
        matches!(self.each, Some(Each::Item { .. }))
    }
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
    pub(super) fn call_of_item(&self, of: &RecordRef, options: &ClaimOptions) -> Result<Option<StepOf>, Said> {
        let Some(EachClaim::Item(step, fence)) = options.each else { return Ok(None) };
        let (grant, call) = self.running_step(&step.within(&of.tenant))?;
        if grant.fence == fence.0 { Ok(Some(call)) } else { Err(STALE) }
    }

    pub(super) fn may_begin(&self, item: &Grant) -> Result<(), Said> {
        let Some(Each::Item { step, .. }) = &item.each else { return Ok(()) };
        match self.running_step(step)?.0 {
            step if item.fence < step.fence => Err(STALE),
            Grant { each: Some(Each::Step { in_a_row: count @ 3.., begun_at, .. }), .. }
                if !item.ever_begun() && self.now < begun_at + (1_000 << (count - 2).min(12)).min(3_600_000) =>
            {
                Err(WRONG_STATE)
            }
            _ => Ok(()),
        }
    }

    pub(super) fn first_each(&self, of: &RecordRef, options: &ClaimOptions) -> Option<Each> {
        let EachClaim::Item(step, _) = options.each? else {
            return Some(Each::Step { origin: self.position, in_a_row: 0, begun_at: 0 });
        };
        let step = step.within(&of.tenant);
        let Some(Each::Step { origin, .. }) = self.records.get(&step)?.grant.each else { return None };
        Some(Each::Item { step, origin, is_declined: false })
    }

    /// A command has been applied to a record that was `before` until then.
    pub(super) fn note_item(&mut self, of: &RecordRef, before: Option<(Word, Record)>) {
        let Some(item) = self.records.get(of).map(|record| record.grant.clone()) else { return };
        let Some((step, call)) = self.step_of_item(&item).map(|(step, grant)| (step.clone(), grant.step_of.clone()))
        else {
            return;
        };
        let (now, is_refusal, has_result) = (self.now, self.is_refusal, self.has_result(of));
        let is_open_now = self.read(of).is_some_and(|(word, _)| is_open(&word));
        let had_result = before.as_ref().is_some_and(|(word, _)| !is_open(word));
        let has_acted = |grant: &Grant| grant.ever_begun() || grant.attempt == 0;
        let acted = before.as_ref().filter(|(word, old)| is_open(word) && has_acted(&old.grant));
        if let Some(Each::Step { in_a_row, begun_at, .. }) = &mut self.grant_mut(&step).each {
            match acted {
                _ if has_result && !had_result => *in_a_row = 0,
                None if is_open_now && item.attempt > 0 && item.ever_begun() => {
                    (*in_a_row, *begun_at) = (*in_a_row + 1, now)
                }
                Some((_, old)) if !is_open_now && old.grant.attempt > 0 => *in_a_row = in_a_row.saturating_sub(1),
                _ => {}
            }
        }
        if let Some(Each::Item { is_declined, .. }) = &mut self.grant_mut(of).each {
            *is_declined |= has_result && !had_result && is_refusal;
        }
        if matches!(before, Some((Word::Unsettled(_), _))) && !is_open_now {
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

//! Steps that ask their provider about an attempt whose outcome is unknown (R60).

use super::{
    Grant, Model, Record, Said, State,
    names::names,
    path::WRONG_STATE,
    policy::Declared,
    record::{Method, Unsettled},
};
use crate::{
    codec::flat::FlatOptions,
    data::{Claim, Ending, OwnerAction, OwnerCommand, OwnerOption, ReasonTag, RecordRef, Turn},
};

impl Model {
    /// The `settles_after` of a claim, if its call can have checks.
    pub(super) fn declared_lag_ms(&self, step: &RecordRef, options: &FlatOptions) -> Option<u64> {
        let call = self.records.get(&options.step_of?.request.within(&step.tenant))?.grant.call()?;
        call.attempts.as_ref().and(options.call.settles_after_ms).map(u64::from)
    }

    /// What a claim is granted for after an attempt that has begun.
    pub(super) fn turn(&self, claim: &Claim, options: &FlatOptions, declared: Option<Declared>) -> Turn {
        let (of, before) = (&claim.record, &self.records[&claim.record]);
        let has_check = self.declared_lag_ms(of, options).is_some();
        let Some(((new, lease_ms), old)) = declared.zip(before.grant.method).filter(|_| has_check) else {
            return Turn::Run;
        };
        let operations = [of.operation, names(claim, options)[0].name.within(&of.tenant).operation];
        let closes = self.window_closes(of, &operations, Method { window_ms: old.window_ms.min(new.window_ms), ..old });
        match closes.filter(|_| !self.is_unsent(of, before)) {
            Some(closes) if self.now + u64::from(lease_ms) >= closes => Turn::Ask,
            _ if self.never_ran(before) && self.is_needed(of, &before.grant) => Turn::Run,
            Some(_) => Turn::AskOrSend,
            None => Turn::Ask,
        }
    }

    /// Whether every attempt at a record has said that it had no effect.
    pub(super) fn never_ran(&self, record: &Record) -> bool {
        let is_clean = |it: Method| it.failures == 0 && it.ending == Ending::Released && it.others_sent_until.is_none();
        let request = record.grant.step_of.as_ref().and_then(|request| self.records.get(request));
        (record.cleared >= self.loss.floor || request.is_some_and(|it| self.stood_still(&it.grant)))
            && record.grant.method.is_some_and(is_clean)
    }

    /// R63: whether a step's resend window has yet to begin.
    pub(super) fn is_unsent(&self, of: &RecordRef, record: &Record) -> bool {
        self.level >= 8 && self.never_ran(record) && self.is_needed(of, &record.grant)
    }

    /// From when a look-up lags behind a record's last attempt. None if that has sent nothing.
    pub(super) fn last_acted(&self, record: &Record) -> Option<u64> {
        let has_sent = record.grant.turn != Turn::Ask && record.grant.method?.ending != Ending::Released;
        let ended_at = record.word(self.now, self.quarantine).map(|word| record.since(&word));
        self.last_sent(record).or(ended_at.filter(|_| has_sent))
    }

    /// Answers a command of a step's owner if that states what its check has found.
    pub(super) fn find(
        &mut self,
        command: &OwnerCommand,
        option: Option<&OwnerOption>,
        record: &Record,
    ) -> Option<Said> {
        let (of, mut record) = (&command.record, record.clone());
        let (turn, is_checked) = (record.grant.turn, matches!(option, Some(OwnerOption::Checked(_))));
        let outcome = match (&command.action, &record.state) {
            _ if turn == Turn::Run => return None,
            (_, State::Done(_)) | (OwnerAction::Release(_), State::Owned(Some(_))) => return None,
            (OwnerAction::Complete(outcome), _) if is_checked || turn == Turn::Ask => Some(outcome),
            (OwnerAction::Release(_), _) if is_checked => None,
            _ => return None,
        };
        let is_no = outcome.is_none() || self.is_refusal;
        let may_be_wrong = !self.has_settled(&record.grant) || matches!(record.state, State::Owned(Some(_)));
        if is_no && (may_be_wrong || (outcome.is_none() && turn == Turn::AskOrSend)) {
            return Some(WRONG_STATE);
        }
        record.note(self.now, "resolved", None);
        let call = record.grant.step_of.clone();
        let said = match outcome {
            Some(outcome) => self.complete(of, record, command.fence.0, outcome),
            None => self.keep_for_first_run(of, record),
        };
        if let Some(call) = call.filter(|_| is_no && said.code().is_none()).and_then(|call| self.call_mut(&call)) {
            call.denied.insert(of.clone(), command.fence.0);
        }
        Some(said)
    }

    /// Whether an attempt began late enough for its look-up to show all earlier ones.
    fn has_settled(&self, grant: &Grant) -> bool {
        let last = grant.method.and_then(|method| method.others_sent_until);
        last.is_none_or(|at| self.at_the_latest(grant, at) + grant.lag_ms.unwrap_or(0) <= grant.since)
    }

    /// A step is known to have had no effect, and its next attempt runs it.
    pub(super) fn keep_for_first_run(&mut self, of: &RecordRef, mut record: Record) -> Said {
        let (grant, first_at, ending) = (&mut record.grant, self.now, Ending::Released);
        grant.method = grant.method.map(|old| Method { first_at, ending, failures: 0, others_sent_until: None, ..old });
        (grant.turn, grant.is_waiting, grant.asks_for_person) = (Turn::Run, false, false);
        let state = State::Unsettled(Unsettled::new(self.now, ReasonTag::Owner));
        self.put(of, Record { cleared: self.position, state, ..record })
    }

    /// An attempt's success was not recorded. If a later check has denied it, the call stops.
    pub(super) fn lose_success(&mut self, step: &RecordRef, fence: u64) {
        let Some(of) = self.read(step).and_then(|(_, record)| record.grant.step_of.clone()) else { return };
        let Some(call) = self.call_mut(&of) else { return };
        if call.denied.get(step).is_some_and(|check| fence < *check) {
            call.denied.remove(step);
            call.is_stopped = true;
            self.end_quiet(&of);
        }
    }
}

//! The commands of an owner: its fence, the record's state, then sizes.

use semel_core::refusal::Code;

use super::{
    Done, Grant, Model, Record, Said, State, Word, at_least_zero,
    record::{Method, Unsettled},
};
use crate::data::{
    CallEnding, Ending, OnFailure, Oversize, OwnerAction, OwnerCommand, OwnerOption, ProposedOutcome, ReasonTag,
    RecordRef, StateWord, Turn, WHILE_OPEN,
};

impl Model {
    pub(super) fn owner(&mut self, command: &OwnerCommand, option: Option<&OwnerOption>, actual: &Said) -> Said {
        let (of, ending) = (&command.record, option.and_then(OwnerOption::call_ending));
        let call = self.read(of).and_then(|(_, record)| record.grant.step_of.clone());
        let said = self.act(command, option, actual);
        match (&command.action, option) {
            (OwnerAction::Release(_) | OwnerAction::Suspend(_) | OwnerAction::SuspendInFlight(_), _) => {
                self.note_error(of, command.fence.0);
                self.note_report(of, command.fence.0, ending, &said);
                let is_new = self.records.get(of).is_some_and(|record| record.version == self.position);
                match (option.filter(|_| is_new), call) {
                    (Some(OwnerOption::Delayed(delay, _)), Some(call)) => self.delay(&call, of, *delay),
                    (Some(OwnerOption::Delayed(delay, _)), None) if self.pauses(option) => self.delay(of, of, *delay),
                    (Some(OwnerOption::NeedsPerson), Some(call)) => self.ask_for_person(&call, of),
                    (Some(OwnerOption::NeedsPerson), None) => self.note_suspended_item(of, true),
                    (Some(OwnerOption::Delayed(delay, _)), None) if delay.is_wait => {
                        self.note_suspended_item(of, false)
                    }
                    (Some(OwnerOption::CallEnded(CallEnding::Wait, _)), _) => self.begin_wait(of),
                    _ => {}
                }
            }
            (OwnerAction::Renew(_), Some(OwnerOption::Details(added))) if said.code().is_none() => {
                let is_new = self.add_wakes(of, &added.wakes) || added.wakes.is_empty();
                self.call_mut(of).into_iter().for_each(|it| it.delays.has_new_label |= is_new && it.supports_later);
            }
            (OwnerAction::Complete(_), Some(OwnerOption::Details(added))) => {
                let is_own = |it: &Record| it.version == self.position && it.grant.fence == command.fence.0;
                if said.code().is_none() && self.records.get(of).is_some_and(is_own) {
                    self.add_wakes(of, &added.wakes);
                }
            }
            _ => {}
        }
        said
    }

    /// R81: whether a report asks for a pause that binds everybody.
    fn pauses(&self, option: Option<&OwnerOption>) -> bool {
        self.level >= 9 && matches!(option, Some(OwnerOption::Delayed(delay, _)) if !delay.is_wait && delay.ms > 0)
    }

    fn act(&mut self, command: &OwnerCommand, option: Option<&OwnerOption>, actual: &Said) -> Said {
        let (of, fence) = (&command.record, command.fence.0);
        let has_ended = option.is_some_and(OwnerOption::has_ended);
        let asks = option == Some(&OwnerOption::NeedsPerson);
        let keeps = asks
            || self.pauses(option)
            || option.and_then(OwnerOption::call_ending).is_some_and(|ending| ending != CallEnding::Hold);
        if matches!(command.action, OwnerAction::Complete(_))
            && !self.is_refusal
            && let Some(cancelled) = self.cancellation(of)
            && self.records[&cancelled].grant.earlier.contains(&fence)
        {
            self.reopen(&cancelled);
        }
        let Some(mut record) = self.records.get(of).cloned() else { return Said::Refused(Code::StaleFence) };
        let is_last = record.grant.fence == fence && record.grant.attempt > 0;
        let Some(word) = record.word(self.now, self.quarantine).filter(|_| is_last && fence >= self.floor) else {
            return self.stale(command, &record, is_last);
        };
        if let Some(said) = self.find(command, option, &record) {
            return said;
        }
        record.grant.steps.iter_mut().flat_map(|steps| &mut steps.call).for_each(|call| call.is_promised |= keeps);
        let has_steps = record.grant.steps.is_some();
        let action = match &command.action {
            OwnerAction::Begin(lease_ms) if has_steps => &OwnerAction::Renew(*lease_ms),
            OwnerAction::Checkpoint(_) if has_steps && !matches!(record.state, State::Done(_)) => {
                return Said::Refused(Code::InvalidArgument);
            }
            OwnerAction::Suspend(_) | OwnerAction::SuspendInFlight(_) if has_steps && !self.goes_on(&record.grant) => {
                &OwnerAction::Release(None)
            }
            action => action,
        };
        match (action, record.state.clone()) {
            (OwnerAction::Complete(outcome), State::Done(done)) if outcome.digest == done.outcome.digest => {
                self.changed(&record)
            }
            (OwnerAction::Complete(_), State::Done(_)) => Said::Refused(Code::OutcomeImmutable),
            (_, State::Done(_)) => Said::Refused(Code::WrongState),
            (OwnerAction::Complete(_), _) if self.is_corrected_since(&record.grant) => Said::Refused(Code::StaleFence),
            (OwnerAction::Complete(_), _) if self.reads_old_value(of, &record.grant, fence) => {
                Said::Refused(Code::StaleFence)
            }
            (OwnerAction::Complete(_), _) if !self.may_end(of) => Said::Refused(Code::WrongState),
            (OwnerAction::Complete(outcome), _) => self.complete(of, record, fence, outcome),
            (OwnerAction::Begin(_) | OwnerAction::Renew(_) | OwnerAction::Checkpoint(_), _) => match word {
                Word::Owned { lapsed: false } => self.go_on(of, action, record, actual),
                Word::Unsettled(unsettled) if unsettled.tag != ReasonTag::LeaseLapsed => {
                    Said::Refused(Code::WrongState)
                }
                _ => Said::Refused(Code::LeaseLapsed),
            },
            // R25: this attempt has failed, so the report that waited for that counts.
            (_, State::Owned(Some(waiting))) => {
                record.state = State::Done(waited_until(waiting, self.now, false));
                self.put(of, record)
            }
            (OwnerAction::Release(evidence), _) => self.release(of, record, evidence.is_some(), option),
            (action, state) => {
                let is_harmless = record.grant.step_of.is_some()
                    && !has_steps
                    && record.grant.method.is_some_and(|method| method.on_failure == OnFailure::Retry);
                let is_over = matches!(action, OwnerAction::Suspend(_)) || (asks && is_harmless);
                let tag = if is_over { ReasonTag::Owner } else { ReasonTag::InFlight };
                let unsettled = match state {
                    State::Unsettled(before) if [tag, ReasonTag::InFlight].contains(&before.tag) => {
                        return self.changed(&record);
                    }
                    State::Unsettled(before) => Unsettled { since: self.now, tag, ..before },
                    _ => Unsettled::new(self.now, tag),
                };
                let ending = if has_ended { Ending::Ended } else { Ending::Unknown };
                record.grant.method = record.grant.method.map(|method| Method { ending, ..method });
                for steps in
                    record.grant.steps.iter_mut().filter(|steps| steps.path.has_strayed && !self.has_error(steps))
                {
                    steps.path.missed = steps.missing();
                }
                record.note(self.now, "suspended", None);
                self.put(of, Record { state: State::Unsettled(unsettled), ..record })
            }
        }
    }

    /// A command whose fence may not act. It can still repeat a release, or report a success.
    fn stale(&mut self, command: &OwnerCommand, record: &Record, is_last: bool) -> Said {
        let (of, fence) = (&command.record, command.fence.0);
        let was_granted = match &record.state {
            State::Gone { released, .. } => {
                if matches!(command.action, OwnerAction::Release(_)) && *released == Some(fence) && fence >= self.floor
                {
                    return Said::absent();
                }
                if let OwnerAction::Complete(outcome) = &command.action
                    && let Some(said) = self.overrule(of, fence, outcome)
                {
                    return said;
                }
                false
            }
            _ if record.grant.fence == fence => is_last,
            State::Done(done) => done.fence == fence,
            _ => record.grant.earlier.contains(&fence),
        };
        if let OwnerAction::Complete(outcome) = &command.action
            && was_granted
            && self.level >= 6
            && let Some(said) = self.late_report(of, fence, outcome)
        {
            return said;
        }
        if matches!(command.action, OwnerAction::Complete(_)) && !self.is_refusal {
            self.lose_success(of, fence);
        }
        self.records.get_mut(of).expect("it was just read").note(self.now, "stale_fence", Some(fence));
        Said::Refused(Code::StaleFence)
    }

    /// R25: the success of an earlier attempt at this request. None if it is not recorded, or not yet.
    pub(super) fn late_report(&mut self, of: &RecordRef, fence: u64, outcome: &ProposedOutcome) -> Option<Said> {
        let (word, record) = self.read(of)?;
        let mut record = record.clone();
        match (&word, &record.state) {
            (_, State::Done(done)) => {
                let is_kept = matches!(word, Word::Completed);
                (is_kept && done.fence == fence && done.outcome.digest == outcome.digest).then(|| self.changed(&record))
            }
            _ if self.is_outdated(of, &record.grant, fence) || self.reads_old_value(of, &record.grant, fence) => None,
            (Word::Owned { lapsed: false }, State::Owned(waiting))
                if record.grant.fence != fence && record.grant.steps.is_none() =>
            {
                if waiting.is_none() {
                    let Some(done) = self.done(of, &record, fence, outcome) else {
                        return Some(Said::Refused(Code::OutcomeTooLarge));
                    };
                    record.state = State::Owned(Some(done));
                    self.records.insert(of.clone(), record);
                    self.waiting.insert(of.clone());
                }
                None
            }
            _ => Some(self.complete(of, record, fence, outcome)),
        }
    }

    /// Completes the records whose running attempt has lapsed or was restored while a report waited.
    pub(super) fn complete_waiting(&mut self) {
        let Self { waiting, records, now, quarantine, stops, .. } = self;
        waiting.retain(|of| {
            let Some(record @ Record { state: State::Owned(Some(_)), .. }) = records.get_mut(of) else { return false };
            let is_running = matches!(record.word(*now, *quarantine), Some(Word::Owned { lapsed: false }));
            if let (false, State::Owned(Some(done))) = (is_running, record.state.clone()) {
                let stopped_ms = super::stopped_ms(stops, record.grant.deadline);
                record.state = State::Done(Done { stopped_ms, ..waited_until(done, record.grant.deadline, true) });
            }
            is_running
        });
    }

    /// Begin, renew or checkpoint while the lease runs.
    fn go_on(&mut self, of: &RecordRef, action: &OwnerAction, mut record: Record, actual: &Said) -> Said {
        let (policy, before) = (self.policy(of), record.grant.clone());
        let closes = before
            .method
            .filter(|_| before.begun_before && before.turn != Turn::Ask)
            .and_then(|one| self.window_closes(of, &[of.operation], one));
        let is_closed = closes.is_some_and(|closes| before.deadline >= closes);
        if let (false, Err(refused)) = (is_closed || matches!(action, OwnerAction::Renew(_)), self.may_begin(&before)) {
            return refused;
        }
        let wanted = match action {
            OwnerAction::Begin(lease_ms) => lease_ms.filter(|ms| *ms > 0),
            OwnerAction::Renew(lease_ms) => Some(lease_ms.filter(|ms| *ms > 0).unwrap_or(before.lease_ms)),
            _ => None,
        };
        if wanted.is_some() {
            record.grant.lease_ms = self.lease_ms(&policy, wanted);
            record.grant.deadline = before.deadline.max(self.now + u64::from(record.grant.lease_ms));
        }
        if closes.is_some_and(|closes| record.grant.deadline >= closes) {
            return Said::Refused(Code::LeaseLapsed);
        }
        if let OwnerAction::Checkpoint(point) = action
            && (before.begun_at.is_none() || before.point != Some(point.digest))
        {
            if point.data_bytes > policy.checkpoint_bytes_max {
                return Said::Refused(Code::InvalidArgument);
            }
            if policy.bytes_max.is_some() && *actual == Said::Refused(Code::QuotaExceeded) {
                return actual.clone();
            }
            record.grant.point = Some(point.digest);
            record.note(self.now, "checkpointed", None);
        }
        if !matches!(action, OwnerAction::Renew(_)) {
            record.grant.begun_at.get_or_insert(self.now);
        }
        let after = &record.grant;
        let is_same = (before.begun_at, before.lease_ms, before.deadline, before.point)
            == (after.begun_at, after.lease_ms, after.deadline, after.point);
        if is_same { self.changed(&record) } else { self.put(of, record) }
    }

    fn release(
        &mut self,
        of: &RecordRef,
        mut record: Record,
        has_evidence: bool,
        option: Option<&OwnerOption>,
    ) -> Said {
        let is_fenced = option.is_some_and(OwnerOption::has_ended);
        let waits = matches!(option, Some(OwnerOption::Delayed(delay, _)) if delay.is_wait);
        let stays = match &record.grant {
            grant if grant.steps.is_some() => self.goes_on(grant),
            grant if grant.has_items() => true,
            grant if waits && self.is_of_call(of, grant) => true,
            grant
                if is_fenced
                    && grant.step_of.is_some()
                    && grant.method.is_some_and(|method| method.on_failure == OnFailure::Receipt) =>
            {
                self.is_optional(of, grant)
            }
            // R16: it speaks for this attempt alone.
            grant => {
                grant.begun_before
                    || grant.method.is_some_and(|method| method.others_sent_until.is_some())
                    || self.is_optional(of, grant)
            }
        };
        let grant = &mut record.grant;
        if let Some(method) = grant.method.filter(|_| stays) {
            if method.ending == Ending::Released {
                return self.changed(&record);
            }
            if method.on_failure == OnFailure::Hold && !has_evidence {
                return Said::Refused(Code::InvalidArgument);
            }
            grant.method = Some(Method { ending: Ending::Released, ..method });
            record.note(self.now, "released", None);
            return self
                .put(of, Record { state: State::Unsettled(Unsettled::new(self.now, ReasonTag::Owner)), ..record });
        }
        if grant.ever_begun() && grant.call().is_none() && !has_evidence {
            return Said::Refused(Code::InvalidArgument);
        }
        let fence = grant.fence;
        record.note(self.now, "released", None);
        if is_fenced {
            self.find_no_receipt(of, &record.grant, fence);
        }
        self.free_released(of, record)
    }

    /// Completes the record with the outcome of this attempt.
    pub(super) fn complete(
        &mut self,
        of: &RecordRef,
        mut record: Record,
        fence: u64,
        outcome: &ProposedOutcome,
    ) -> Said {
        if self.has_open_step(&record.grant) || (record.grant.has_items() && self.items(of)[0] > 0) {
            return Said::Refused(Code::WrongState);
        }
        let Some(mut done) = self.done(of, &record, fence, outcome) else {
            return Said::Refused(Code::OutcomeTooLarge);
        };
        self.end_attempts(&mut record.grant, &mut done);
        let grant = Grant { is_inferred: record.grant.is_inferred && record.grant.is_barred, ..record.grant };
        self.put(of, Record { grant, state: State::Done(done), ..record })
    }

    /// The outcome as it is recorded now. None if the policy refuses its size.
    fn done(&self, of: &RecordRef, record: &Record, fence: u64, outcome: &ProposedOutcome) -> Option<Done> {
        let (policy, grant) = (self.policy(of), &record.grant);
        let is_stored = outcome.body_bytes <= policy.outcome_bytes_max;
        let (replay_ms, evidence_ms) = self.windows_ms(of, grant.replay_asked, grant.evidence_asked);
        let lag_ms = at_least_zero(self.leads_now().1.least_ms);
        let end = |ms| if self.is_needed(of, grant) || grant.is_item() { WHILE_OPEN.0 } else { self.now + ms };
        (is_stored || policy.oversize != Oversize::Reject).then(|| Done {
            at: self.now,
            outcome: outcome.clone(),
            fence,
            is_by_other: grant.earlier.contains(&fence) || fence < self.floor.min(grant.fence),
            is_refusal: (self.level >= 9).then_some(self.is_refusal),
            given_at: None,
            corrected_at: None,
            is_stored,
            has_lapsed: record.has_lapsed(self.now),
            replay_until: end(replay_ms.max(grant.replay_ms) + lag_ms),
            evidence_until: end(evidence_ms.max(grant.evidence_ms) + self.evidence_lag_ms()),
            stopped_ms: 0,
            forgotten: None,
        })
    }

    /// Leaves only the record's history.
    pub(super) fn free(&mut self, of: &RecordRef, mut record: Record, released: Option<u64>, may_return: bool) -> Said {
        self.drop_call(&mut record.grant);
        self.strike(of, &record.grant, may_return);
        record.end_attempt(self.now);
        let state = State::Gone { until: self.now + record.grant.evidence_ms, released, may_return };
        self.put(of, Record { state, cleared: self.position, ..record })
    }

    /// Keeps a record that was visibly changed.
    pub(super) fn put(&mut self, of: &RecordRef, record: Record) -> Said {
        let record = Record { version: self.position, ..record };
        let said = self.changed(&record);
        self.records.insert(of.clone(), record);
        said
    }

    /// What a command answers of the record as it is now.
    pub(super) fn changed(&self, record: &Record) -> Said {
        let word = record.word(self.now, self.quarantine).filter(|_| !record.is_over(self.now));
        let Some(state) = word.map(|word| word.state()) else { return Said::absent() };
        let owned = state == StateWord::InProgress;
        Said::Changed {
            state,
            begun: owned.then_some(record.grant.begun_at.is_some()),
            lease_ms: owned.then_some(record.grant.lease_ms),
            deadline: owned.then_some(record.grant.deadline),
            version: Some(record.version),
        }
    }
}

/// A report that has waited until `at`, when its windows start.
fn waited_until(done: Done, at: u64, has_lapsed: bool) -> Done {
    let (replay_until, evidence_until) = (at + done.replay_until - done.at, at + done.evidence_until - done.at);
    Done { at, replay_until, evidence_until, has_lapsed, ..done }
}

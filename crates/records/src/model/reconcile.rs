//! Investigate, resolve and forget.

use semel_core::{refusal::Code, services::selects};

use super::{
    Model, Record, Said, State, Word,
    record::{Method, Unsettled},
};
use crate::data::{
    Basis, Forget, Investigate, KeyedDigest, OnFailure, ProposedOutcome, ReasonTag, RecordRef, Resolve,
    ResolverOptions, StateWord, Verdict, WHILE_OPEN,
};

impl Model {
    /// The record, if it is unsettled, nobody else investigates it, and it is of the resolver's service.
    fn unsettled(
        &self,
        of: &RecordRef,
        by: &KeyedDigest,
        resolver: &ResolverOptions,
    ) -> Result<(Record, Unsettled), Code> {
        let (word, record) = self.read(of).ok_or(Code::NotFound)?;
        let unsettled = match word {
            Word::Unsettled(unsettled) => unsettled,
            Word::Owned { lapsed: true } if record.grant.ever_begun() && self.level >= 3 => {
                Unsettled::new(record.grant.deadline, ReasonTag::LeaseLapsed)
            }
            _ => return Err(Code::WrongState),
        };
        let is_taken = unsettled.looking.is_some_and(|(other, until)| other != *by && self.now < until);
        if is_taken || !selects(&resolver.services, record.grant.service.as_deref()) {
            return Err(Code::WrongState);
        }
        Ok((record.clone(), unsettled))
    }

    pub(super) fn investigate(&mut self, command: &Investigate, resolver: &ResolverOptions) -> Said {
        let of = &command.record;
        let (mut record, mut unsettled) = match self.unsettled(of, &command.by.digest, resolver) {
            Ok(found) => found,
            Err(code) => return Said::Refused(code),
        };
        if command.version.is_some_and(|version| version.0 != record.version) {
            return Said::Refused(Code::VersionChanged);
        }
        let until = self.now + u64::from(self.lease_ms(&self.policy(of), command.lease_ms));
        let until = unsettled.looking.map_or(until, |(_, running)| running.max(until));
        unsettled.looking = Some((command.by.digest, until));
        if resolver.resend && self.may_resend(of, &record.grant) {
            let sent =
                |method: Method| Method { others_sent_until: method.others_sent_until.max(Some(until)), ..method };
            record.grant.method = record.grant.method.map(sent);
        }
        record.note(self.now, "investigated", merged(resolver));
        self.leave_unsettled(of, record, unsettled);
        Said::Investigated { version: self.position }
    }

    /// Applies a decision, unless its request is known.
    pub(super) fn once(&mut self, command: &Resolve, decide: impl FnOnce(&mut Self) -> Said) -> Said {
        let of = &command.record;
        if let Some(record) = self.records.get(of)
            && let Some((_, state, version)) = record.verdicts.iter().find(|(id, ..)| *id == command.request_id)
        {
            let version = (*state != StateWord::Absent).then_some(*version);
            return Said::Changed { state: *state, begun: None, lease_ms: None, deadline: None, version };
        }
        let said = decide(self);
        let Said::Changed { state, .. } = said else { return said };
        let verdicts = &mut self.records.get_mut(of).expect("it was just stored").verdicts;
        verdicts.push((command.request_id, state, self.position));
        verdicts.drain(..verdicts.len().saturating_sub(self.limits.resolves_kept.max(1).into()));
        said
    }

    pub(super) fn resolve(&mut self, command: &Resolve, resolver: &ResolverOptions, has_receipt: bool) -> Said {
        let of = &command.record;
        if let Verdict::Completed(outcome) = &command.verdict
            && resolver.services.is_empty()
            && (self.released.contains(of) || self.is_released_item(of))
        {
            return self.settle_released(command, outcome, self.is_refusal && !has_receipt);
        }
        let (mut record, unsettled) = match self.unsettled(of, &command.by.digest, resolver) {
            Ok(found) => found,
            Err(code) => return Said::Refused(code),
        };
        if command.version.0 != record.version {
            return Said::Refused(Code::VersionChanged);
        }
        let is_of_call = self.is_of_call(of, &record.grant);
        let is_held =
            matches!(self.read(of), Some((word @ Word::Unsettled(_), _)) if self.next_attempt_at(of, &word).is_none());
        let held_call = record.grant.step_of.clone().filter(|_| is_of_call && is_held);
        let is_question = matches!(command.verdict, Verdict::Unknown(_));
        record.note(self.now, "resolved", merged(resolver).filter(|_| is_question));
        let is_guess = is_of_call && self.is_refusal && !has_receipt && resolver.services.is_empty();
        let said = match &command.verdict {
            Verdict::Completed(_) if self.holds_an_open_call(of, &record.grant) => Said::Refused(Code::WrongState),
            Verdict::Completed(_) if is_guess && let Some(refused) = self.may_still_act(of, &record) => refused,
            Verdict::Completed(_) if self.holds_an_open_step(of, &record) => Said::Refused(Code::WrongState),
            Verdict::Completed(outcome) => self.complete_by_verdict(of, record, outcome),
            Verdict::NoEffect(()) => match self.objection(of, &record, resolver) {
                Some(refused) => refused,
                None if self.stays_queued(of, &record) => self.keep_for_first_run(of, record),
                None if record.grant.is_barred => self.finish_cancellation(of, record),
                None => {
                    let grant = &record.grant;
                    let may_report =
                        grant.attempt > 0 && (unsettled.tag != ReasonTag::Owner || !grant.earlier.is_empty());
                    let may_return = self.level >= 7 && may_report && resolver.basis.is_none() && grant.steps.is_none();
                    self.free(of, record, None, may_return)
                }
            },
            Verdict::Unknown(check_at) => {
                self.leave_unsettled(of, record, Unsettled { check_at: Some(check_at.0), looking: None, ..unsettled })
            }
        };
        if let Some(request) = held_call.filter(|_| !is_question && matches!(said, Said::Changed { .. })) {
            let now = self.now;
            self.steps_mut(&request).call.iter_mut().for_each(|call| call.start_over(now));
        }
        said
    }

    pub(super) fn complete_by_verdict(&mut self, of: &RecordRef, record: Record, outcome: &ProposedOutcome) -> Said {
        let fence = record.grant.fence;
        let said = self.complete(of, Record { cleared: self.position, ..record }, fence, outcome);
        if let Some(Record { state: State::Done(done), .. }) = self.records.get_mut(of) {
            done.is_by_other = true;
        }
        said
    }

    /// R48: whether a step without effect is left to a worker.
    fn stays_queued(&self, of: &RecordRef, record: &Record) -> bool {
        let is_in_question = |call| {
            matches!(self.read(call), Some((Word::Unsettled(_), Record { grant, .. }))
                if (grant.is_barred || self.may_have_run_elsewhere(call, false)) && !self.has_finished_step(grant)
                    && self.steps_of(grant).last().is_some_and(|(last, ..)| last == of))
        };
        self.is_of_call(of, &record.grant)
            && self.is_optional(of, &record.grant)
            && !record.grant.step_of.iter().any(is_in_question)
    }

    /// Why `no_effect` proves nothing, or nothing yet.
    fn objection(&self, of: &RecordRef, record: &Record, resolver: &ResolverOptions) -> Option<Said> {
        let (method, refused) = (record.grant.method, Some(Said::Refused(Code::WrongState)));
        let goes_by_key = !resolver.services.is_empty() || resolver.basis.is_some();
        let steps = record.grant.steps.as_ref();
        if steps.is_some_and(|steps| !steps.started.is_empty() || !resolver.services.is_empty())
            || record.grant.call().is_some_and(|call| call.has_waited)
            || (record.grant.has_items() && self.items(of) != [0; 3])
            || (record.grant.asks_for_person && !resolver.services.is_empty())
        {
            return refused;
        }
        let request = record.grant.step_of.as_ref().and_then(|request| self.read(request));
        let link = request.as_ref().and_then(|(_, request)| request.grant.steps.as_ref()?.link(of));
        let may_act = |link| self.inner_call(link).is_some_and(|inner| !self.records[&inner].grant.is_cancelled);
        if link.is_some_and(|link| !resolver.services.is_empty() || may_act(link)) {
            return refused;
        }
        let runs_it = request.is_some_and(|(word, Record { grant, .. })| {
            (matches!(word, Word::Unsettled(_)) || grant.call().is_some())
                && grant.steps.iter().all(|steps| steps.substitutes(of).is_empty())
        });
        if (self.is_optional(of, &record.grant) && !runs_it) || self.is_superseded(of, &record.grant) {
            return refused;
        }
        if self.never_ran(record) && !resolver.services.is_empty() && self.stays_queued(of, record) {
            return refused;
        }
        if goes_by_key && self.may_have_run_elsewhere(of, false) {
            return refused;
        }
        match (resolver.basis, method.map(|method| method.on_failure)) {
            (Some(_), Some(OnFailure::Receipt)) => return None,
            (Some(Basis::Receipt), None) | (Some(_), Some(_)) => return refused,
            _ => {}
        }
        self.may_still_act(of, record)
    }

    pub(super) fn may_still_act(&self, of: &RecordRef, record: &Record) -> Option<Said> {
        let by_others = record
            .grant
            .method
            .and_then(|method| method.others_sent_until)
            .map(|at| self.at_the_latest(&record.grant, at));
        let until = self.last_sent(record).max(by_others)?
            + self.effect_ms(of, &[of.operation]).max(record.grant.lag_ms.unwrap_or(0));
        (self.now < until).then(|| Said::OwnerMayAct { retry_after_ms: until - self.now })
    }

    /// Gives the record a new version. An abandoned one stays open to retries.
    fn leave_unsettled(&mut self, of: &RecordRef, record: Record, unsettled: Unsettled) -> Said {
        let is_abandoned = matches!(record.word(self.now, self.quarantine), Some(Word::Owned { .. }));
        self.put(of, if is_abandoned { record } else { Record { state: State::Unsettled(unsettled), ..record } })
    }

    pub(super) fn forget(&mut self, command: &Forget) -> Said {
        let of = &command.record;
        let Some((word, record)) = self.read(of) else { return Said::Refused(Code::NotFound) };
        let mut record = record.clone();
        match (word, &mut record.state) {
            (_, State::Done(done)) if done.replay_until >= WHILE_OPEN.0 => Said::Refused(Code::WrongState),
            (Word::Completed, State::Done(done)) => {
                done.forgotten = Some(self.now);
                self.end_steps(&record.grant, self.now);
                record.note(self.now, "forgotten", None);
                self.put(of, record)
            }
            (Word::Expired { .. }, _) => self.changed(&record),
            _ => Said::Refused(Code::WrongState),
        }
    }
}

/// An automatic resolver's questions are counted in one event.
fn merged(resolver: &ResolverOptions) -> Option<u64> {
    (!resolver.services.is_empty()).then_some(0)
}

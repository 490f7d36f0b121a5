//! Calls of durable functions (R46 and R48 to R51).

use std::collections::{BTreeMap, BTreeSet};

use semel_core::refusal::Code;

use super::{
    Done, Grant, Model, Record, Request, Said, State, Word, links::Link, path::WRONG_STATE, progress::Attempts,
    steps::is_open, waits::Delays,
};
use crate::{
    codec::flat::FlatOptions,
    data::{
        Command, OnFailure, Oversize, ProposedOutcome, RecordRef, Resolve, Runner, SearchTerm, Steering, WHILE_OPEN,
    },
};

#[derive(Clone, Debug, Default)]
pub(super) struct Call {
    pub has_caller: bool,
    pub since: u64,
    pub tried_at: u64,
    pub wanted: u64,
    pub is_stopped: bool,
    pub reads: Vec<RecordRef>,
    /// A lost attempt may have read other values, and whether an operator has accepted that.
    pub is_unsure: bool,
    pub is_accepted: bool,
    /// Once it has its result: the lengths of its two windows.
    pub windows_ms: Option<(u64, u64)>,
    pub has_context: bool,
    pub is_promised: bool,
    /// Its last attempt's code can't succeed.
    pub is_hopeless: bool,
    pub makes_links: bool,
    pub links: BTreeMap<RecordRef, Link>,
    pub attempts: Option<Attempts>,
    /// Whether its last attempt supports checks and waits, and whether the next one must.
    pub supports_later: bool,
    pub needs_later: bool,
    /// The steps whose checks have said no, each with the fence of that check.
    pub denied: BTreeMap<RecordRef, u64>,
    pub has_waited: bool,
    pub delays: Delays,
    pub superseded: BTreeSet<RecordRef>,
    /// From level 8: where an operator last let it go on.
    pub continued: u64,
    /// A worker has been unable to run it since its last attempt.
    pub lacks_worker: bool,
    /// What is known of the items that were lost before this position.
    pub unknown_items: Option<(u64, crate::data::UnknownItems)>,
    /// Every name and value that its labels have had.
    pub wakes: BTreeSet<SearchTerm>,
}

impl Call {
    pub(super) fn is_held(&self, now: u64) -> bool {
        self.is_stopped
            || self.attempts.as_ref().is_some_and(|attempts| attempts.has_waited_too_long)
            || self.attempts.as_ref().map_or(now.saturating_sub(self.since), Attempts::failing_ms) >= 86_400_000
    }

    fn rests_until(&self) -> u64 {
        if self.delays.is_woken || self.attempts.as_ref().is_some_and(|attempts| attempts.skips_backoff) {
            return 0;
        } else if self.ends_with_wait() {
            return self.tried_at + 1_000;
        }
        self.tried_at + (self.tried_at.saturating_sub(self.since) / 2).clamp(1_000, 60_000)
    }
}

impl Grant {
    /// R52: whether a claim lacks the support that this call needs.
    pub(super) fn needs_more_than(&self, options: &FlatOptions) -> bool {
        let supports = options.call.supports;
        self.call().is_some_and(|call| (call.has_context && !supports.context) || (call.needs_later && !supports.later))
    }

    pub(super) fn call(&self) -> Option<&Call> {
        self.steps.as_ref()?.call.as_ref()
    }
}

impl Model {
    /// The call as a new attempt leaves it.
    pub(super) fn call(&self, runner: Runner, options: &FlatOptions, before: Option<Call>) -> Call {
        let first = Call {
            since: self.now,
            has_context: options.call.origin.iter().any(|origin| origin.has_context),
            makes_links: options.call.supports.calls,
            supports_later: options.call.supports.later,
            attempts: (self.level >= 8).then(Attempts::default),
            ..Call::default()
        };
        let (before, has_caller) = (before.unwrap_or(first), runner == Runner::Caller);
        Call {
            has_caller,
            tried_at: self.now,
            wanted: if has_caller { self.position } else { before.wanted },
            ..before
        }
    }

    pub(super) fn is_read(&self, step: &RecordRef, options: &FlatOptions) -> bool {
        let of = options.step_of.filter(|of| !of.is_optional && options.on_failure == Some(OnFailure::Retry));
        let steps = of.and_then(|of| self.records.get(&of.request.within(&step.tenant))?.grant.steps.as_ref());
        options.call.link.is_none()
            && options.each.is_none()
            && steps.is_some_and(|steps| steps.call.is_some() && steps.started.iter().all(|(one, _)| one != step))
    }

    /// A read comes with its result.
    pub(super) fn bring_read(&mut self, read: &Request<'_>, result: &ProposedOutcome, actual: &Said) -> Said {
        let (step, Some(of)) = (&read.claim.record, read.options.step_of) else { return WRONG_STATE };
        let request = of.request.within(&step.tenant);
        let is_its = |(word, record): (Word, &Record)| {
            is_open(&word) && record.grant.fence == of.fence.0 && record.grant.call().is_some()
        };
        if self.read(&request).is_some_and(is_its) {
            let steps = self.steps_mut(&request);
            steps.call.iter_mut().for_each(|call| call.is_unsure |= steps.follows_loss && !call.is_accepted);
        }
        let policy = self.policy(step);
        if let Err(refused) = self.may_bring(read, &of) {
            return refused;
        } else if policy.oversize == Oversize::Reject && result.body_bytes > policy.outcome_bytes_max {
            return Said::Refused(Code::OutcomeTooLarge);
        }
        match self.noted_claim(read, actual) {
            Said::New { .. } => {
                self.complete(step, self.records[step].clone(), of.fence.0, result);
                // The links inside it are no longer owed, which may end a divergence.
                self.reach(step, &of, &read.options);
            }
            Said::Completed { .. } => {}
            refused @ (Said::Refused(_) | Said::Moved) => return refused,
            _ => return WRONG_STATE,
        }
        match &self.records[step].state {
            State::Done(done) if done.fence == of.fence.0 && done.outcome.digest == result.digest => {
                self.found(step, read.claim.attempt_id)
            }
            _ => WRONG_STATE,
        }
    }

    pub(super) fn is_of_call(&self, step: &RecordRef, grant: &Grant) -> bool {
        self.is_needed(step, grant) && grant.step_of.iter().any(|request| self.records[request].grant.call().is_some())
    }

    /// From when an open call may run, if its steps allow it from `ready_at`.
    pub(super) fn call_runs_at(
        &self,
        of: &RecordRef,
        call: &Call,
        runner: Option<Runner>,
        ready_at: u64,
    ) -> Option<u64> {
        let grant = &self.records[of].grant;
        let asks = |read| self.read(read).is_some_and(|(word, it)| is_open(&word) && it.grant.asks_for_person);
        let ready_at = ready_at.max(self.paused_until(of));
        match runner? {
            _ if call.is_held(self.now) || call.reads.iter().any(asks) || self.awaits_decision(grant) => None,
            Runner::Worker
                if call.wanted < self.loss.floor
                    && !call.has_waited
                    && !self.has_finished_step(grant)
                    && (!call.is_promised || !self.stood_still(grant)) =>
            {
                None
            }
            Runner::Worker if grant.steps.iter().any(|steps| self.awaits_statement(steps)) => None,
            Runner::Caller if grant.attempt <= 3 => Some(ready_at),
            Runner::Caller => Some(ready_at.max(call.rests_until())),
            Runner::Worker => Some(ready_at.max(call.rests_until()).max(self.left_alone_until(of))),
        }
    }

    /// Whether a worker would be given this request now.
    pub fn is_due(&self, of: &RecordRef) -> bool {
        let Some((word, record)) = self.read(of) else { return false };
        let Some(call) = record.grant.call() else { return false };
        let may_run = |of, word: &Word| {
            matches!(word, Word::Unsettled(_)) && self.next_attempt_at(of, word).is_some_and(|at| at <= self.now)
        };
        if is_open(&word) {
            return may_run(of, &word);
        }
        let is_over = |step: &RecordRef, word: &Word| {
            let halfway = self.halfway(step, self.records[step].since(word));
            self.delay_ends(call, step).is_none_or(|until| self.now >= until.min(halfway))
        };
        let mut open = self.unfinished(&record.grant).peekable();
        self.now >= call.rests_until()
            && (open.peek().is_none()
                || (!call.is_held(self.now)
                    && self.now >= self.left_alone_until(of)
                    && open.any(|(step, word)| may_run(step, &word) && is_over(step, &word))))
    }

    /// A worker takes a completed call, which has no lease.
    pub(super) fn resume(&mut self, of: &RecordRef, options: &FlatOptions) -> Said {
        self.steps_mut(of).call = self.retried(of, options);
        let (version, Grant { fence, attempt, point, .. }) = (self.records[of].version, self.records[of].grant.clone());
        Said::New { fence, attempt, begun: true, version, repeated: true, lease_ms: 0, deadline: 0, point }
    }

    /// A request gets its result.
    pub(super) fn end_attempts(&mut self, grant: &mut Grant, done: &mut Done) {
        let (now, is_unfinished) = (self.now, self.unfinished(grant).next().is_some());
        let in_doubt = self.in_doubt(grant, done);
        let windows_ms = (done.replay_until - now, done.evidence_until - now);
        if is_unfinished && grant.call().is_some() {
            (done.replay_until, done.evidence_until) = (WHILE_OPEN.0, WHILE_OPEN.0);
        }
        self.end_steps(grant, done.replay_until);
        let Some(steps) = &mut grant.steps else { return };
        steps.path = Default::default();
        let Some(mut call) = steps.call.take() else { return };
        call.start_over(now);
        call.superseded.extend(in_doubt);
        if let Some(attempts) = &mut call.attempts {
            (attempts.skips_backoff, attempts.is_waiting, call.delays.has_new_label) = (false, false, true);
        }
        steps.started.splice(..0, call.reads.drain(..).map(|step| (step, false)));
        steps.no_receipt_before = 0;
        steps.call = is_unfinished.then_some(Call {
            lacks_worker: false,
            tried_at: now,
            windows_ms: Some(windows_ms),
            is_unsure: false,
            ..call
        });
    }

    /// A request is freed or cancelled.
    pub(super) fn drop_call(&mut self, grant: &mut Grant) {
        if grant.call().is_some() {
            self.end_steps(grant, self.now);
            grant.steps.iter_mut().for_each(|steps| steps.call = None);
        }
    }

    /// The request whose last optional step a command may end.
    pub(super) fn concerned(&self, command: &Command<'_>) -> Option<RecordRef> {
        let of = match command {
            Command::Claim(request) | Command::LateReport(request, _) => {
                let (own, options) = (&request.claim.record, Request::of(request).options);
                return options
                    .step_of
                    .map(|of| of.request.within(&own.tenant))
                    .or(options.runner.and(Some(own.clone())));
            }
            Command::Owner(command, _) => &command.record,
            Command::Investigate(command, _) => &command.record,
            Command::Resolve(command, ..) | Command::Correct(command, _) | Command::Steer(command, _) => {
                &command.record
            }
            Command::Wake(call) => return Some((*call).clone()),
            _ => return None,
        };
        self.records.get(of)?.grant.step_of.clone().or(Some(of.clone()))
    }

    pub(super) fn end_if_done(&mut self, of: &RecordRef) {
        self.complete_waiting();
        let Some(mut record) = self.records.get(of).filter(|record| record.grant.call().is_some()).cloned() else {
            return;
        };
        if let (Some((replay_ms, evidence_ms)), State::Done(done)) =
            (record.grant.call().and_then(|call| call.windows_ms), &mut record.state)
            && self.unfinished(&record.grant).next().is_none()
        {
            (done.replay_until, done.evidence_until) = (self.now + replay_ms, self.now + evidence_ms);
            self.end_steps(&record.grant, done.replay_until);
            self.records.insert(of.clone(), record);
            self.steps_mut(of).call = None;
        }
    }

    pub(super) fn steer(&mut self, command: &Resolve, steering: Steering) -> Said {
        let Some((word, record)) = self.read(&command.record) else { return Said::Refused(Code::NotFound) };
        let seen = command.version.0;
        let is_stale = match steering {
            Steering::Stop => seen > record.version || record.verdicts.iter().any(|(.., at)| *at > seen),
            _ => seen != record.version,
        };
        if self.level >= 10 && seen != 0 && is_stale {
            return Said::Refused(Code::VersionChanged);
        }
        if record.grant.call().is_none() && !matches!(word, Word::Unsettled(_)) {
            return WRONG_STATE;
        }
        let mut record = record.clone();
        if steering != Steering::Stop
            && self.may_have_run_elsewhere(&command.record, true)
            && self.has_finished_step(&record.grant)
        {
            record.cleared = self.position;
        }
        let is_stuck = |(step, word)| matches!(word, Word::Unsettled(_)) && self.next_attempt_at(step, &word).is_none();
        let is_in_doubt = |step| self.read(step).is_some_and(|(word, _)| is_open(&word));
        let decides_on_optional = self.level >= 10
            && !is_open(&word)
            && self.unfinished(&record.grant).all(is_stuck)
            && record.grant.call().is_some_and(|it| it.superseded.iter().any(is_in_doubt));
        if steering == Steering::Continue && self.awaits_decision(&record.grant) {
            return WRONG_STATE;
        }
        let decision = steering.unknown_items().map(|decision| (self.loss.floor, decision));
        let Some(steps) = &mut record.grant.steps else { return Said::Refused(Code::InvalidArgument) };
        let mut skipped = steps.path.missed.clone();
        match (&mut steps.call, steering) {
            (None, Steering::Stop | Steering::RunItems | Steering::HoldItems) => {
                return Said::Refused(Code::InvalidArgument);
            }
            (Some(call), Steering::Stop) => (call.is_stopped, skipped) = (true, Default::default()),
            (Some(call), _) => {
                if decides_on_optional && !call.is_stopped {
                    call.superseded.clear();
                }
                (call.is_stopped, call.wanted) = (false, self.position);
                call.unknown_items = decision.or(call.unknown_items);
                call.continued = if self.level >= 8 { self.position } else { 0 };
                call.start_over(self.now);
                call.delays.is_woken |= call.ends_with_wait();
                call.is_accepted |= std::mem::take(&mut call.is_unsure);
            }
            (None, _) if skipped.is_empty() => skipped = &steps.missing() | &steps.blockers(),
            (None, _) => {}
        }
        if steering != Steering::Skip && steps.started.iter().any(|(step, _)| skipped.contains(step)) {
            return WRONG_STATE;
        }
        for step in skipped {
            steps.path.missed.remove(&step);
            steps.path.owed.remove(&step);
            steps.path.failed.remove(&step);
            steps.path.errors.remove(&step);
            if steps.has(&step) {
                steps.path.excused.insert(step);
            }
        }
        record.note(self.now, "resolved", None);
        let said = self.put(&command.record, record);
        if steering != Steering::Stop {
            self.end_pauses(&command.record);
            for step in self.records[&command.record].grant.steps.clone().unwrap_or_default().all() {
                let Some(Record { grant, state, .. }) = self.records.get_mut(step) else { continue };
                if std::mem::take(&mut grant.asks_for_person)
                    && !matches!(state, State::Done(_))
                    && let Some(super::items::Each::Step { is_accepted, .. }) = &mut grant.each
                {
                    *is_accepted = self.level >= 10;
                }
            }
        }
        self.end_quiet(&command.record);
        said
    }
}

//! Claims, in the order of precedence of their answers.

use semel_core::{id::Uuid, refusal::Code};

use super::{
    Grant, Model, Record, Said, State, Word, at_least_zero,
    names::{Found, names},
    path::WRONG_STATE,
    policy::Declared,
    record::{Method, Unsettled},
    restores::RETRIED_MS,
    steps::{Steps, is_open},
};
use crate::{
    codec::flat::FlatOptions,
    data::{
        Claim, EARLIER_FENCES_MAX, Ending, ExpiredReason, Identity, LapseRule, LostReport, NameOwner, OnFailure,
        ReasonTag, RecordRef, Runner, StateWord, Turn, UnknownItems,
    },
};

const TOO_OLD: Said = Said::Expired { reason: ExpiredReason::TooOld, at: None, until: None };
pub(super) const OVER_QUOTA: Said = Said::Refused(Code::QuotaExceeded);

impl Model {
    pub(super) fn claim(
        &mut self,
        claim: &Claim,
        options: &FlatOptions,
        report: Option<&LostReport>,
        actual: &Said,
    ) -> Said {
        let (holder, mut found) = self.holder(claim, options, report.is_some());
        let of = &claim.record;
        let is_listed = options.step_of.is_some_and(|step_of| self.is_listed(of, &step_of));
        if found == Found::Conflict && is_listed {
            found = Found::Same;
        }
        if report.is_none() && claim.not_after.is_some_and(|not_after| self.now > not_after.0) {
            return Said::Refused(Code::Unavailable);
        }
        if holder != *of {
            return Said::Moved;
        }
        if let Some(report) = report {
            return self.lost_report(claim, options, found, report);
        }
        if let Err(refused) = self.call_of_item(of, options)
            && !self.repeats_item(claim, options)
        {
            return refused;
        }
        if options.step_of.is_some_and(|step_of| self.reach(of, &step_of, options)) {
            return WRONG_STATE;
        }
        if options.runner == Some(Runner::Worker)
            && self.read(of).is_none_or(|(_, record)| record.grant.call().is_none())
        {
            return TOO_OLD;
        }
        let blocks = |name: &Identity| {
            !name.shared
                && name.window_s.is_none()
                && !matches!(name.owner, NameOwner::User(_))
                && self.is_crowded(&name.name.within(&of.tenant))
        };
        if found == Found::Vacant && (self.is_crowded(of) || options.identities.all.iter().any(blocks)) {
            return Said::Conflict { state: StateWord::Indeterminate, since: self.now };
        }
        let has_window = options.identities.all.iter().any(|name| name.window_s.is_some());
        if has_window && matches!(found, Found::Duplicate | Found::Enclosing) {
            if *actual == OVER_QUOTA && self.policy(of).bytes_max.is_some() {
                return OVER_QUOTA;
            }
            self.reserve_for_record(claim, options);
        }
        if let Some(step_of) = options.step_of.filter(|_| !is_listed && self.read(of).is_some())
            && ![Found::Conflict, Found::Enclosing].contains(&found)
            && self.may_start(of, options).is_ok()
        {
            self.adopt(of, &step_of);
            self.list_link(of, options);
        }
        if options.call.promises
            && !options.identities.read_only
            && ![Found::Conflict, Found::Enclosing].contains(&found)
            && self.read(of).is_some_and(|(word, record)| is_open(&word) && !record.grant.needs_more_than(options))
            && let Some(call) = self.call_mut(of)
        {
            call.is_promised = true;
        }
        if self.level >= 9
            && options.runner == Some(Runner::Worker)
            && !options.identities.read_only
            && ![Found::Conflict, Found::Enclosing].contains(&found)
            && self.is_due(of)
            && self.records[of].grant.needs_more_than(options)
            && self.records[of].grant.call().is_some_and(|call| !call.lacks_worker)
        {
            self.call_mut(of).into_iter().for_each(|call| call.lacks_worker = true);
            self.end_quiet(of);
        }
        let said = self.answer(claim, options, found, actual).unwrap_or_else(|refused| refused);
        if self.records.get(of).is_some_and(|record| record.grant.fence == self.position) {
            self.add_wakes(of, &options.wakes);
        }
        said
    }

    fn answer(&mut self, claim: &Claim, options: &FlatOptions, found: Found, actual: &Said) -> Result<Said, Said> {
        let of = &claim.record;
        let declared = self.declared(claim, options, of.operation);
        let step_of = options.step_of.as_ref();
        let may_start = self.may_run(of, options).and(self.may_go_on(of, step_of)).and(self.may_start(of, options));
        let may_start = may_start.and(if self.is_too_deep(of, options) {
            Err(Said::Refused(Code::InvalidArgument))
        } else {
            Ok(())
        });
        let may_start = may_start.and(self.may_start_item(of, options));
        let Some((word, record)) = self.read(of) else {
            if self.is_too_old(claim, *actual == TOO_OLD) {
                return Ok(TOO_OLD);
            }
            let declared = declared?;
            may_start?;
            if self.is_over_quota(of, step_of.is_some() || options.each.is_some(), *actual == OVER_QUOTA) {
                return Err(OVER_QUOTA);
            }
            return self.start(claim, options, declared, actual);
        };
        let grant = &record.grant;
        // Below level 7, the sweep decides which of the two refusals another request gets.
        let is_tombstone = (self.level >= 7 || matches!(actual, Said::Expired { .. }))
            && matches!(&record.state, State::Done(done) if self.now >= done.replay_until);
        match (found, &word) {
            (Found::Enclosing, _) => {
                let outer = grant.method.map_or(OnFailure::Hold, |method| method.on_failure);
                let is_ruled_out = (outer != OnFailure::Hold && options.on_failure.is_some_and(|own| own != outer))
                    || options.has_steps != grant.steps.is_some();
                Ok(if is_ruled_out { Said::Refused(Code::InvalidArgument) } else { granted(record, true) })
            }
            (Found::Conflict, _)
                if !grant.is_inferred && (!grant.is_barred || (grant.steps.is_some() && !is_tombstone)) =>
            {
                Ok(Said::Conflict { state: word.state(), since: record.since(&word) })
            }
            (Found::Conflict, _) if let State::Done(done) = &record.state => Ok(Said::Expired {
                reason: ExpiredReason::Forgotten,
                at: Some(done.at),
                until: Some(done.evidence_until + record.lengthened_ms()),
            }),
            (_, Word::Owned { lapsed: false }) => match self.found(of, claim.attempt_id) {
                waits @ Said::InProgress { .. } => declared.map(|_| waits),
                repeated => Ok(repeated),
            },
            (_, Word::Owned { .. }) if options.identities.read_only => Ok(self.wait(grant, grant.lease_ms.into())),
            (_, Word::Owned { .. }) if !grant.ever_begun() => {
                let declared = declared?;
                may_start.map(|()| self.grant(claim, options, declared, Start::Takeover))
            }
            (_, Word::Unsettled(_)) if self.reruns_item(of, options) => {
                let declared = declared?;
                may_start?;
                self.start(claim, options, declared, actual)
            }
            (_, Word::Owned { .. } | Word::Unsettled(_)) => {
                let (declared, runs_at) = self.takeover(claim, options, &word, record)?;
                let is_put_off = self.is_paused(of, &word) || self.is_deferred(of, grant);
                Ok(match (runs_at.filter(|_| !options.identities.read_only && !is_put_off), &word) {
                    (Some(at), _) if at <= self.now => {
                        if self.was_never_lost(of, grant) {
                            may_start?;
                            return self.start(claim, options, declared, actual);
                        }
                        may_start.map(|()| self.grant(claim, options, declared, Start::Repeat))?
                    }
                    (Some(at), _) => self.wait(grant, at - self.now),
                    (None, Word::Unsettled(unsettled)) => self.held(unsettled),
                    (None, _) => self.held(&Unsettled::new(grant.deadline, ReasonTag::LeaseLapsed)),
                })
            }
            (_, Word::Completed) if options.runner == Some(Runner::Worker) => {
                if grant.needs_more_than(options) {
                    return Ok(self.held(&Unsettled::new(record.since(&word), ReasonTag::Owner)));
                }
                Ok(if self.is_due(of) && !options.identities.read_only {
                    self.resume(of, options)
                } else {
                    self.wait(grant, 0)
                })
            }
            (_, Word::Expired { .. }) if self.may_start_afresh(of) => {
                if self.is_too_old(claim, *actual == TOO_OLD) {
                    return Ok(TOO_OLD);
                }
                let declared = declared?;
                may_start?;
                self.start(claim, options, declared, actual)
            }
            _ => Ok(self.found(of, claim.attempt_id)),
        }
    }

    /// What a claim of the same request finds if it may take nothing over. `Done` if it would be granted.
    pub fn found(&self, of: &RecordRef, attempt_id: Uuid) -> Said {
        let Some((word, record)) = self.read(of) else { return Said::Done };
        let grant = &record.grant;
        match (&word, &record.state) {
            (Word::Owned { lapsed: false }, _) if grant.attempt_id == attempt_id && grant.fence >= self.floor => {
                granted(record, true)
            }
            (Word::Owned { lapsed: false }, _) => {
                self.wait(grant, (grant.deadline - self.now).min(grant.lease_ms.into()))
            }
            (Word::Unsettled(unsettled), _) => self.held(unsettled),
            (Word::Completed, State::Done(done)) => {
                let body = done.is_stored.then(|| done.outcome.body.clone());
                Said::Completed { at: done.at, meta: done.outcome.meta.clone(), body }
            }
            (Word::Expired { .. }, State::Done(done)) => {
                let reason =
                    if done.forgotten.is_some() { ExpiredReason::Forgotten } else { ExpiredReason::ReplayOver };
                Said::Expired {
                    reason,
                    at: (!grant.is_cancelled).then_some(done.at),
                    until: Some(done.evidence_until + record.lengthened_ms()),
                }
            }
            _ => Said::Done,
        }
    }

    fn wait(&self, grant: &Grant, for_ms: u64) -> Said {
        Said::InProgress { retry_after_ms: for_ms.max(self.limits.retry_after_ms_min.into()), since: grant.since }
    }

    fn held(&self, unsettled: &Unsettled) -> Said {
        let (least, most) = (self.limits.retry_after_ms_min.into(), self.limits.retry_after_ms_max.into());
        let retry_after_ms = match unsettled.check_at {
            Some(at) => at.saturating_sub(self.now).clamp(least, most),
            None => self.limits.retry_after_ms_indeterminate.into(),
        };
        Said::Indeterminate { since: unsettled.since, tag: unsettled.tag, retry_after_ms }
    }

    /// A request of which no attempt is known. In a quarantine, one may have been lost (R21).
    fn start(
        &mut self,
        claim: &Claim,
        options: &FlatOptions,
        declared: Option<Declared>,
        actual: &Said,
    ) -> Result<Said, Said> {
        let cleared = self.records.get(&claim.record).map_or(0, |old| old.cleared);
        let may_be_lost = self.may_be_lost(claim, options, cleared);
        let call = options.step_of.or(self.call_of_item(&claim.record, options)?);
        if self.is_read(&claim.record, options)
            || options.call.link.is_some()
            || self.decision_for(&claim.record, options) == Some(UnknownItems::Run)
            || !call.map_or(may_be_lost, |of| self.lost_since(&claim.record, &of).is_some())
        {
            return Ok(self.grant(claim, options, declared, Start::First));
        }
        if let Some(since) = call.and_then(|of| self.lost_since(&claim.record, &of)) {
            self.ask_about_items(&claim.record, options, since)?;
        }
        let held = self.grant(claim, options, declared, Start::Lost);
        if declared.is_some() { self.answer(claim, options, Found::Same, actual) } else { Ok(held) }
    }

    /// Whether the quarantine may hide an attempt at a key that was last cleared at this position.
    pub(super) fn may_be_lost(&self, claim: &Claim, options: &FlatOptions, cleared: u64) -> bool {
        let (ended, ended_at) = self.ended_gap().unzip();
        self.quarantine.or(ended).is_some_and(|quarantine| {
            let created = claim.first_sent_at.into_iter().chain(options.created_at).min();
            let skew_ms =
                u64::from(self.limits.gap_skew_ms) + at_least_zero(self.leads_since(quarantine.since).most_ms);
            let windows = options.identities.all.iter().filter_map(|name| name.window_s).filter(|_| self.level >= 6);
            let window_ms = u64::from(windows.max().unwrap_or(0)) * 1_000;
            let is_new =
                created.zip(quarantine.gap_end.or(self.gap_end()).or(ended_at)).is_some_and(|(created, gap_end)| {
                    let ahead_ms = if self.level >= 5 { 5_000 } else { 0 } + at_least_zero(self.leads_now().1.least_ms);
                    created.0 > gap_end + skew_ms + window_ms && created.0 <= self.now + ahead_ms
                });
            let is_expected = ended_at.is_none_or(|gap_end| {
                let now = self.now - super::stopped_ms(&self.stops, gap_end);
                (window_ms > 0 && now <= gap_end + skew_ms + window_ms)
                    || (now < gap_end + RETRIED_MS && self.may_lack_a_name(claim, options))
            });
            cleared < quarantine.first && !is_new && is_expected
        })
    }

    /// R25: the outcome of an attempt that a restore has lost.
    fn lost_report(&mut self, claim: &Claim, options: &FlatOptions, found: Found, report: &LostReport) -> Said {
        let (of, stale) = (&claim.record, Said::Refused(Code::StaleFence));
        let is_own_name = names(claim, options)[0].name.within(&of.tenant) == *of;
        let gives_way = self.read(of).is_some_and(|(word, Record { grant, .. })| {
            (is_own_name || (grant.attempt == 0 && grant.is_barred))
                && matches!(word, Word::Unsettled(_))
                && (grant.attempt == 0 || grant.fence < report.fence.0)
        });
        if report.fence.0 >= self.floor || (found == Found::Conflict && !gives_way) || options.identities.read_only {
            return stale;
        }
        let is_lost_call = self.level >= 9 && options.runner.is_some() && report.fence.0 < self.loss.floor;
        let is_overruled = |grant: &Grant| {
            self.level >= 7
                && grant.is_cancelled
                && !report.is_refusal
                && (report.fence.0 + 1..=grant.fence).contains(&self.loss.floor)
        };
        if self.read(of).is_some_and(|(_, record)| !is_overruled(&record.grant)) && found != Found::Conflict {
            self.reserve_for_record(claim, options);
            if is_lost_call && self.read(of).is_some_and(|(word, _)| super::steps::is_open(&word)) {
                return stale;
            }
        } else if self.level >= 8 && report.is_refusal && options.has_steps && report.fence.0 < self.loss.floor {
            if self.read(of).is_none() {
                self.infer(claim, options.service.clone());
            }
            return stale;
        } else if is_lost_call {
            self.infer(claim, options.service.clone());
            self.reserve_for_record(claim, options);
            return stale;
        } else {
            self.grant(claim, options, None, Start::Reported);
        }
        let said = self.late_report(of, report.fence.0, &report.outcome);
        if said.is_none() && !report.is_refusal {
            self.lose_success(of, report.fence.0);
        }
        let said = said.unwrap_or(stale);
        if let (Said::Changed { .. }, Some(step_of), Some(request)) = (&said, &options.step_of, &report.request)
            && self.records[of].version == self.position
        {
            self.return_step(of, report.fence.0, step_of, Some(request));
        }
        said
    }

    /// Records a lost request of which only a step is known.
    pub(super) fn infer(&mut self, claim: &Claim, service: Option<String>) {
        let options =
            FlatOptions { on_failure: Some(OnFailure::Retry), has_steps: true, service, ..Default::default() };
        let declared = self.declared(claim, &options, claim.record.operation).expect("retry needs no settings");
        self.records.retain(|of, old| *of != claim.record || !old.is_over(self.now));
        if let Some((_, Record { grant, .. })) = self.read(&claim.record) {
            self.end_steps(&grant.clone(), self.now);
        }
        self.grant(claim, &options, declared, Start::Lost);
        let grant = &mut self.records.get_mut(&claim.record).expect("it was just stored").grant;
        grant.is_inferred = true;
        if let (None, Some(method)) = (self.quarantine, &mut grant.method) {
            (method.first_at, grant.deadline) = (self.now, self.now + u64::from(grant.lease_ms));
        }
    }

    fn reserve_for_record(&mut self, claim: &Claim, options: &FlatOptions) {
        let Record { grant, state, .. } = self.records[&claim.record].clone();
        let until = if matches!(state, State::Done(_)) { 0 } else { grant.deadline + grant.evidence_ms };
        self.reserve(claim, options, &grant.prints, until);
    }

    /// Starts an attempt, or records one that may have been lost.
    fn grant(&mut self, claim: &Claim, options: &FlatOptions, declared: Option<Declared>, start: Start) -> Said {
        let of = &claim.record;
        let old = self.records.get(of).cloned();
        let mut grant = self.first_grant(claim, options, declared);
        let step_of = options.step_of.filter(|_| start != Start::Reported);
        let call = step_of.or(self.call_of_item(of, options).ok().flatten());
        let step_lost_since = call.and_then(|call| self.lost_since(of, &call));
        if start != Start::Reported {
            self.learn_from_step(of, options);
        }
        if let Some(before) = old.as_ref().filter(|_| matches!(start, Start::Takeover | Start::Repeat)) {
            (grant.attempt, grant.point) = (before.grant.attempt + 1, before.grant.point);
            if start == Start::Repeat {
                (grant.lag_ms, grant.turn) =
                    (grant.lag_ms.max(before.grant.lag_ms), self.turn(claim, options, declared));
                self.continue_attempts(&mut grant, before);
                if let Some(method) = grant.method.as_mut().filter(|_| self.is_unsent(of, before)) {
                    method.first_at = self.now;
                }
                for steps in grant.steps.iter_mut().filter(|_| self.level >= 7) {
                    steps.call = options.runner.map(|runner| self.call(runner, options, self.retried(of, options)));
                    steps.call.iter_mut().for_each(|call| call.is_accepted &= before.grant.fence >= self.loss.floor);
                    self.before_first_effect(of, steps);
                    steps.restart();
                }
            }
        }
        let cleared = old.as_ref().map_or(0, |old| old.cleared);
        let is_job = start == Start::Repeat && grant.steps.is_none() && grant.step_of.is_none();
        let stays_uncertain = self.level >= 7 && is_job && self.may_have_run_elsewhere(of, grant.has_other_names);
        self.reserve(claim, options, &grant.prints, grant.deadline + grant.evidence_ms);
        self.unreserve(of);
        let mut record = Record {
            version: self.position,
            cleared: if stays_uncertain { cleared } else { self.position },
            grant,
            state: State::Owned(None),
            verdicts: Vec::new(),
            events: Vec::new(),
        };
        if let Some(mut old) = old {
            if start == Start::Reported && !matches!(old.state, State::Gone { .. }) {
                self.end_steps(&old.grant, self.now);
            }
            old.end_attempt(self.now);
            (record.verdicts, record.events) = (old.verdicts, old.events);
        }
        let mut said = granted(&record, false);
        if matches!(start, Start::Lost | Start::Reported) {
            let (grant, unsettled) = (&mut record.grant, Unsettled::new(self.now, ReasonTag::Restored));
            let ended_at = self.ended_gap().map(|(_, end)| end).filter(|_| call.is_none());
            let gap_end = self.gap_end().or(ended_at).filter(|_| start == Start::Lost);
            (grant.attempt, grant.deadline) = (0, gap_end.unwrap_or(self.now) + u64::from(grant.lease_ms));
            let gap_start = step_lost_since.or(self.gap_start).unwrap_or(0);
            grant.method = grant.method.map(|method| Method { first_at: gap_start, ..method });
            said = self.held(&unsettled);
            (record.cleared, record.state) = (cleared, State::Unsettled(unsettled));
        }
        if let Some(call) = record.grant.lag_ms.and(record.grant.step_of.as_ref()).and_then(|call| self.call_mut(call))
        {
            call.needs_later = true;
        }
        self.records.insert(of.clone(), record);
        match step_of {
            Some(step_of) if self.is_read(of, options) => {
                self.expect_undo_by_read(&step_of.request.within(&of.tenant), of);
                let Steps { call, path, follows_loss, .. } = self.steps_mut(&step_of.request.within(&of.tenant));
                path.failed.remove(of);
                call.iter_mut().for_each(|call| call.is_unsure |= *follows_loss && !call.is_accepted);
                call.iter_mut().filter(|call| !call.reads.contains(of)).for_each(|call| call.reads.push(of.clone()));
            }
            Some(step_of) => {
                self.enlist(of, &step_of);
                self.list_link(of, options);
            }
            None => {}
        }
        said
    }

    pub(super) fn first_grant(&self, claim: &Claim, options: &FlatOptions, declared: Option<Declared>) -> Grant {
        let (of, names) = (&claim.record, names(claim, options));
        let policy = self.policy(of);
        let lease_ms = declared.map_or(self.lease_ms(&policy, claim.lease_ms), |(_, lease_ms)| lease_ms);
        let (replay_ms, evidence_ms) = self.windows_ms(of, claim.replay_s, claim.evidence_s);
        let own = names.iter().find(|name| name.name.within(&of.tenant) == *of);
        Grant {
            fence: self.position,
            since: self.now,
            attempt: 1,
            attempt_id: claim.attempt_id,
            prints: claim.fingerprints.keyed.clone(),
            lease_ms,
            deadline: self.now + u64::from(lease_ms),
            hold: declared.is_some()
                || options.never_retake
                || claim.on_lapse.unwrap_or(policy.on_lapse) == LapseRule::Hold,
            begun_at: ((!claim.staged && !options.has_steps) || options.runner.is_some()).then_some(self.now),
            begun_before: false,
            replay_asked: claim.replay_s,
            evidence_asked: claim.evidence_s,
            replay_ms,
            evidence_ms,
            point: None,
            service: options.service.clone(),
            method: declared.map(|(method, _)| method),
            owner: own.map_or(NameOwner::Named, |name| name.owner),
            has_other_names: self.level >= 6 && names.iter().any(|name| name.is_renamed || name.window_s.is_some()),
            earlier: Vec::new(),
            steps: options.has_steps.then(|| Steps {
                call: declared.and(options.runner).map(|runner| self.call(runner, options, None)),
                ..Steps::default()
            }),
            step_of: options.step_of.map(|step_of| step_of.request.within(&of.tenant)),
            is_barred: false,
            is_cancelled: false,
            is_inferred: false,
            has_returned: false,
            lag_ms: self.declared_lag_ms(of, options),
            turn: Turn::Run,
            is_waiting: false,
            each: self.first_each(of, options),
            asks_for_person: false,
        }
    }

    /// What a further attempt keeps of the ones that may have acted.
    fn continue_attempts(&self, grant: &mut Grant, before: &Record) {
        let old = &before.grant;
        (grant.begun_before, grant.owner, grant.service) =
            (true, if old.is_inferred { grant.owner } else { old.owner }, old.service.clone());
        grant.has_other_names |= old.has_other_names;
        grant.steps = old.steps.clone().map(|steps| Steps {
            follows_loss: self.follows_loss(old),
            backup_of: self.is_of_backup(old).then_some(self.loss.floor),
            ..steps
        });
        grant.step_of = grant.step_of.take().or(old.step_of.clone());
        grant.each.clone_from(&old.each);
        grant.earlier.extend(old.earlier.iter().chain((self.level >= 6 && old.attempt > 0).then_some(&old.fence)));
        grant.earlier.drain(..grant.earlier.len().saturating_sub(EARLIER_FENCES_MAX));
        let is_same = grant.prints.iter().any(|one| old.prints.contains(one));
        if old.is_inferred {
            grant.steps.iter_mut().for_each(|steps| steps.started.retain(|_| is_same));
        } else if grant.method.is_some() || (self.level >= 6 && !is_same) {
            grant.prints.clone_from(&old.prints);
        }
        let Some(new) = grant.method else { return };
        let sent = if grant.lag_ms.is_some() { self.last_acted(before) } else { self.last_sent(before) };
        let so_far = old.method.unwrap_or(Method { first_at: old.since, ..new });
        grant.method = Some(Method {
            window_ms: new.window_ms.min(so_far.window_ms),
            has_own_window: new.has_own_window && so_far.has_own_window,
            first_at: so_far.first_at,
            failures: so_far.failures + u32::from(so_far.ending != Ending::Released),
            others_sent_until: so_far.others_sent_until.max(sent),
            ..new
        });
        grant.begun_at = Some(self.now);
        (grant.replay_ms, grant.evidence_ms) =
            (grant.replay_ms.max(old.replay_ms), grant.evidence_ms.max(old.evidence_ms));
    }
}

/// What a new grant follows.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Start {
    First,
    /// An attempt that never began.
    Takeover,
    /// An attempt that may have acted.
    Repeat,
    /// It stands for an attempt that a restore may have lost.
    Lost,
    /// It stands for one that has reported its outcome.
    Reported,
}

fn granted(record: &Record, repeated: bool) -> Said {
    let grant = &record.grant;
    Said::New {
        fence: grant.fence,
        attempt: grant.attempt,
        begun: grant.begun_at.is_some(),
        version: record.version,
        repeated,
        lease_ms: grant.lease_ms,
        deadline: grant.deadline,
        point: grant.point,
    }
}

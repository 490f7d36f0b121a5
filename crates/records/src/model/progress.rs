//! How the attempts at a call fare, and the order of its steps (R53, R54 and R57 to R59).

use std::collections::{BTreeMap, BTreeSet};

use semel_core::refusal::Code;

use super::{
    Grant, Model, Request, Said, State, Word,
    functions::Call,
    steps::{Steps, is_open},
    waits::Delays,
};
use crate::{
    codec::flat::FlatOptions,
    data::{CallEnding, ReasonTag, RecordRef, WHILE_OPEN},
};

/// What is kept of a call from its first attempt at level 8 on.
#[derive(Clone, Debug, Default)]
pub(super) struct Attempts {
    has_reported: bool,
    pub skips_backoff: bool,
    /// The last attempt has ended with a wait.
    pub is_waiting: bool,
    /// The start of the first wait since the last success, and whether a step has asked to wait beyond the limit.
    pub waits_since: Option<u64>,
    pub has_waited_too_long: bool,
    results: usize,
    lapses: u32,
    /// The times of the failures since the last success.
    failures: Vec<u64>,
    /// The time and position at which a step ended, other than by getting its result.
    pub ends: BTreeMap<RecordRef, (u64, u64)>,
    /// The optional steps from level 7, whose places are left open.
    pub unplaced: BTreeSet<RecordRef>,
}

impl Attempts {
    pub(super) fn failing_ms(&self) -> u64 {
        self.failures.windows(2).map(|pair| (pair[1] - pair[0]).min(3_600_000)).sum()
    }

    fn start_over(&mut self) {
        (self.lapses, self.failures, self.waits_since, self.has_waited_too_long) = (0, Vec::new(), None, false);
    }

    fn fail(&mut self, now: u64) {
        self.failures.push(now);
        self.lapses = 0;
    }
}

impl Call {
    pub(super) fn start_over(&mut self, now: u64) {
        (self.since, self.is_hopeless) = (now, false);
        self.attempts.iter_mut().for_each(Attempts::start_over);
    }
}

impl Model {
    pub(super) fn call_mut(&mut self, of: &RecordRef) -> Option<&mut Call> {
        self.records.get_mut(of)?.grant.steps.as_mut()?.call.as_mut()
    }

    pub(super) fn has_result(&self, step: &RecordRef) -> bool {
        self.read(step).is_some_and(|(word, record)| !is_open(&word) && !record.grant.is_cancelled)
    }

    /// A call's counts, which a new result of a step starts anew.
    pub(super) fn recounted(&self, grant: &Grant) -> Option<(Attempts, bool)> {
        let mut attempts = grant.call()?.attempts.clone().unwrap_or_default();
        let results = grant
            .steps
            .iter()
            .flat_map(Steps::all)
            .map(|step| usize::from(self.has_result(step)) + self.finished_items(step))
            .sum();
        let has_more = results > std::mem::replace(&mut attempts.results, results);
        if has_more {
            attempts.start_over();
        }
        Some((attempts, has_more))
    }

    fn died_at(&self, of: &RecordRef) -> Option<u64> {
        let (word, record) = self.read(of)?;
        let call = record.grant.call()?;
        let leased = if is_open(&word) { vec![(of, word)] } else { self.unfinished(&record.grant).collect() };
        let lapsed = leased
            .into_iter()
            .filter(|(_, word)| matches!(word, Word::Unsettled(why) if why.tag == ReasonTag::LeaseLapsed));
        let own = lapsed.map(|(one, _)| &self.records[one].grant).filter(|grant| grant.since >= call.tried_at);
        own.map(|grant| grant.deadline).max().filter(|at| *at > call.since)
    }

    /// The attempts in a row at this call that have lapsed without a new result.
    pub fn lapses(&self, of: &RecordRef) -> u32 {
        let grant = self
            .read(of)
            .map(|(_, record)| &record.grant)
            .filter(|grant| grant.call().is_some_and(|call| call.attempts.is_some()));
        match grant.and_then(|grant| self.recounted(grant)) {
            Some((attempts, false)) => attempts.lapses + u32::from(self.died_at(of).is_some()),
            _ => 0,
        }
    }

    /// Whether the code of this call's last attempt can't succeed.
    pub fn is_hopeless(&self, of: &RecordRef) -> bool {
        self.read(of).and_then(|(_, record)| record.grant.call()).is_some_and(|call| call.is_hopeless)
    }

    /// The time before which no worker gets this call, because it waits, pauses or keeps lapsing.
    pub(super) fn left_alone_until(&self, of: &RecordRef) -> u64 {
        let Some((word, record)) = self.read(of) else { return 0 };
        let (from, until) = match (word, self.died_at(of), self.lapses(of)) {
            (Word::Unsettled(why), ..) if let Some(until) = self.wait_ends(&record.grant) => (why.since, until),
            (Word::Unsettled(why), ..) if self.waits_for_inner_call(&record.grant) => (why.since, WHILE_OPEN.0),
            (_, Some(at), count @ 2..) => {
                let delay_s = [5, 20, 80, 320, 1280].get(count as usize - 2).unwrap_or(&3600);
                (at, at + delay_s * 1_000 * (512 + u64::from(of.record.0[count as usize % 16])) / 512)
            }
            (Word::Unsettled(why), ..) if let Some(until) = self.pause_ends(&record.grant) => (why.since, until),
            _ => return 0,
        };
        self.unfinished(&record.grant).fold(until, |until, (step, _)| until.min(self.halfway(step, from)))
    }

    /// The latest end of a delay that begins `from`, which leaves half of a step's resend window.
    pub(super) fn halfway(&self, step: &RecordRef, from: u64) -> u64 {
        let grant = &self.records[step].grant;
        let closes = grant.method.and_then(|method| self.window_closes(step, &[step.operation], method));
        let last = closes.map(|at| at.saturating_sub(grant.lease_ms.into())).filter(|last| *last >= from);
        last.map_or(u64::MAX, |last| from.midpoint(last))
    }

    /// The stored call as a further attempt finds it.
    pub(super) fn retried(&self, of: &RecordRef, options: &FlatOptions) -> Option<Call> {
        let grant = &self.records[of].grant;
        let (call, (mut attempts, _)) = (grant.call()?.clone(), self.recounted(grant)?);
        (attempts.lapses, attempts.has_reported, attempts.skips_backoff) = (self.lapses(of), false, false);
        attempts.is_waiting = false;
        if call.attempts.is_none() {
            attempts
                .unplaced
                .extend(self.steps_of(grant).filter(|(_, is_optional, _)| *is_optional).map(|(step, ..)| step.clone()));
        }
        if call.windows_ms.is_some() && self.died_at(of).is_none() && !call.delays.has_wait() {
            attempts.fail(self.now);
        }
        let attempts = (self.level >= 8).then_some(attempts);
        let mut delays = Delays::default();
        delays.pauses = self.optional_pauses(grant);
        delays.is_woken =
            call.delays.is_woken && self.unfinished(grant).any(|(_, word)| matches!(word, Word::Owned { .. }));
        Some(Call {
            attempts,
            delays,
            supports_later: options.call.supports.later,
            since: if self.level >= 9 && call.ends_with_wait() { self.now } else { call.since },
            tried_at: self.now,
            makes_links: options.call.supports.calls,
            is_hopeless: false,
            lacks_worker: false,
            ..call
        })
    }

    /// An owner has reported that its attempt is over, and got this answer.
    pub(super) fn note_report(&mut self, of: &RecordRef, fence: u64, ending: Option<CallEnding>, said: &Said) {
        let Some((word, record)) = self.read(of).filter(|_| self.level >= 8) else { return };
        let (grant, now) = (record.grant.clone(), self.now);
        if said.code().is_some() {
            let attempts = self.call_mut(of).and_then(|call| call.attempts.as_mut());
            let is_late = is_open(&word) && grant.earlier.contains(&fence);
            attempts
                .into_iter()
                .filter(|attempts| is_late && attempts.lapses > 0)
                .for_each(|attempts| attempts.fail(now));
            return;
        }
        if let Some(request) = &grant.step_of
            && self.records.get(request).is_some_and(|call| call.grant.fence < grant.fence)
        {
            self.pass(request, of);
        }
        let waits = self.waits_for_inner_call(&grant);
        let Some(((mut attempts, _), call)) = self.recounted(&grant).zip(self.call_mut(of)) else { return };
        call.is_promised |= call.makes_links || ending.is_some();
        call.is_hopeless |= ending == Some(CallEnding::Hold);
        if call.attempts.is_some() && !attempts.has_reported {
            attempts.is_waiting = ending == Some(CallEnding::Wait);
            match ending {
                _ if waits || attempts.is_waiting => attempts.failures.clear(),
                Some(CallEnding::HandOver) => {}
                _ => attempts.fail(now),
            }
            let skips_backoff = (waits && !attempts.is_waiting) || ending == Some(CallEnding::HandOver);
            call.attempts = Some(Attempts { has_reported: true, lapses: 0, skips_backoff, ..attempts });
        }
    }

    /// Answers a claim. If it is a step's, its call takes note of the answer.
    pub(super) fn noted_claim(&mut self, request: &Request<'_>, actual: &Said) -> Said {
        let (said, step) = (self.claim(request.claim, &request.options, None, actual), &request.claim.record);
        let Some(of) = request.options.step_of.filter(|of| self.running_request(step, of).is_ok()) else { return said };
        let call = of.request.within(&step.tenant);
        let is_hopeless = match (&said, self.read(step)) {
            (Said::Indeterminate { .. }, _) if of.is_optional => {
                self.pass(&call, step);
                false
            }
            (Said::Indeterminate { .. }, Some((word @ Word::Unsettled(_), _))) => {
                self.next_attempt_at(step, &word).is_some()
            }
            (Said::Refused(Code::WrongState), _) => self.records[&call].grant.steps.iter().any(|steps| {
                steps.call.as_ref().is_some_and(|call| call.windows_ms.is_some())
                    && !(of.is_optional && steps.has(step))
            }),
            (said, _) => {
                matches!(said, Said::Conflict { .. } | Said::Expired { .. } | Said::Refused(Code::InvalidArgument))
            }
        };
        self.call_mut(&call).into_iter().for_each(|call| call.is_hopeless |= is_hopeless && call.attempts.is_some());
        said
    }

    /// A call's function goes on without a step, if that is optional.
    fn pass(&mut self, call: &RecordRef, step: &RecordRef) {
        let Some(steps) = self.records.get(call).and_then(|record| record.grant.steps.as_ref()) else { return };
        let has_ended =
            steps.call.iter().flat_map(|call| &call.attempts).any(|attempts| attempts.ends.contains_key(step));
        if steps.started.contains(&(step.clone(), true)) && !has_ended {
            self.place(call, step, true);
        }
    }

    /// A step ends now, or loses its place.
    pub(super) fn place(&mut self, call: &RecordRef, step: &RecordRef, has_ended: bool) {
        let end = has_ended.then(|| (step.clone(), (self.now, self.position)));
        if let Some(attempts) = self.call_mut(call).and_then(|call| call.attempts.as_mut()) {
            attempts.ends.remove(step);
            attempts.ends.extend(end);
        }
    }

    /// A call's steps in the order in which they first ended, and the steps whose places are left open.
    pub fn order(&self, of: &RecordRef) -> Option<(Vec<&RecordRef>, &BTreeSet<RecordRef>)> {
        let steps = self.read(of)?.1.grant.steps.as_ref()?;
        let attempts = steps.call.as_ref()?.attempts.as_ref()?;
        let mut order = BTreeSet::new();
        for step in steps.all().filter(|step| steps.link(step).is_none_or(|link| link.inside.is_none())) {
            let result =
                self.read(step).filter(|_| self.has_result(step)).and_then(|(_, record)| match &record.state {
                    State::Done(done) => Some((done.at, done.given_at.unwrap_or(record.version))),
                    _ => None,
                });
            if !attempts.unplaced.contains(step) {
                order.extend(attempts.ends.get(step).copied().or(result).map(|end| (end, step)));
            }
        }
        Some((order.into_iter().map(|(_, step)| step).collect(), &attempts.unplaced))
    }
}

//! Turns the protocol's writes into requests to the store, and the store's answers into the protocol's.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use semel_core::refusal::{Code, Effect};
use semel_proto::v1::{self, item::Command};
use semel_runtime::entropy;
use tokio::{sync::oneshot, time::Instant};

use super::{
    attempt::{Attempt, Lane, State, Turn},
    calls,
};
use crate::{
    Done, Error, Outcome, StepError,
    attempt::{
        Id, Owner, answer_of,
        protocol::{Answer, CallEnding, Event, Subject, Verb, Write},
    },
    transport::{
        link::ms,
        report::{Proof, Report},
        retry::Kind,
    },
    values::{done::answering_record, outcome::statement, results},
};

impl Attempt {
    pub(super) async fn send(self: Arc<Self>, write: Write<Id>) {
        let answer = match (write.verb, write.subject) {
            (Verb::Claim, Subject::Step(id)) => self.claim(id, &write).await,
            (Verb::Replay, Subject::Step(id)) => Ok(self.lock().replay(id)),
            (Verb::Renew, subject) => self.renew(subject, Kind::Owner).await,
            _ => self.send_report(&write).await,
        };
        let mut state = self.lock();
        let answer = answer.unwrap_or_else(|error| {
            // An invalid write is the fault of the code, and not of the function's caller.
            let (answer, error) = match answer_of(&error) {
                Answer::Refused if error.code() == Some(Code::InvalidArgument) => {
                    (Answer::Invalid, Error::setting("step", error.to_string()))
                }
                answer => (answer, error),
            };
            // Of a joint write that is refused, each part is sent again.
            if write.after.is_none() || answer == Answer::Lost {
                state.note_error(&write, error);
            }
            answer
        });
        self.tell(&mut state, Event::Answered(write.subject, answer));
    }

    async fn claim(&self, id: Id, write: &Write<Id>) -> Result<Answer, Error> {
        let (mut request, labels, sent_replaced) = {
            let state = self.lock();
            let mut request = state.lanes[id].claim.clone().unwrap_or_default();
            (request.after, request.reads, request.reached) = state.carried(write);
            (request, self.unsent_labels(&state), state.sent_replaced)
        };
        let step_of = request.step_of.get_or_insert_default();
        (step_of.labels, step_of.replaced_labels) = (labels.clone(), self.labels.replaced_after(sent_replaced));
        let sent_replaced = sent_replaced + step_of.replaced_labels.len();
        loop {
            request.attempt_id = Some(entropy::uuid().hyphenated());
            let mut answer = calls::claim(&self.link, &request, Duration::ZERO).await.inspect_err(|error| {
                if error.effect() != Effect::None {
                    // If it was granted after all, this releases it.
                    self.link.reports.push(&self.link, Command::Claim(request.clone()).into());
                }
            })?;
            let record = answering_record(&answer).or(request.record.clone());
            let is_indeterminate = answer.answer() == v1::Answer::Indeterminate
                && !matches!(answer.held(), "diverged" | "passed" | "stopped" | "overdue");
            if is_indeterminate && let Some(tried) = { self.lock().lanes[id].ask_receipt(&record) } {
                drop(tried.await);
                continue;
            }
            let mut state = self.lock();
            let Some(done) = Done::unless_granted(&mut answer)? else {
                state.sent_labels.extend(labels);
                state.sent_replaced = state.sent_replaced.max(sent_replaced);
                let (lane, lease_ms) = (&mut state.lanes[id], answer.lease_ms());
                lane.claim =
                    Some(v1::ClaimRequest { record, after: None, reads: Vec::new(), reached: Vec::new(), ..request });
                lane.grant = answer;
                return Ok(Answer::Leased(lease_ms.into()));
            };
            return Ok(state.lanes[id].note_answer(done));
        }
    }

    async fn send_report(&self, write: &Write<Id>) -> Result<Answer, Error> {
        let mut report = self.report(&self.lock(), write);
        let fallback = report.fallback;
        let answer = report.send(&self.link, Kind::Owner, Instant::now() + self.link.options.report).await;
        let answer = answer.inspect_err(|error| {
            if error.is_final() && write.after.is_none() {
                report.summary(&self.link).log_lost(&error.to_string());
            }
        })?;
        let mut state = self.lock();
        if let (Some(fallback), None) = (fallback, report.fallback) {
            // The store has taken it only without its body.
            state.lane(write.subject).outcome = Some(Outcome::of_message(fallback()));
        }
        if write.subject != Subject::Call {
            return Ok(Answer::Recorded);
        }
        state.answer = answer;
        Ok(if state.answer.state() == v1::State::Absent { Answer::Freed } else { Answer::Recorded })
    }

    pub(super) fn report(&self, state: &State, write: &Write<Id>) -> Report {
        let (lane, is_call) = match write.subject {
            Subject::Call => (&state.call, true),
            Subject::Step(id) => (&state.lanes[id], false),
        };
        let (record, fence) = (lane.record(), lane.grant.fence);
        let checked = matches!(write.verb, Verb::CompleteChecked | Verb::ReleaseChecked).then_some(true);
        let later_ms = lane.later.as_ref().map(|later| ms(later.delay)).filter(|_| checked.is_none());
        let reason = match if is_call { state.failure() } else { lane.error.as_ref().map(StepError::copy) } {
            _ if checked.is_some() => "the step's check has found no effect".to_owned(),
            _ if let Some(reason) = &lane.needs_person => reason.clone(),
            Some(StepError::Semel { source: Error::NoEffect { reason }, .. })
                if !is_call && !reason.trim().is_empty() =>
            {
                reason
            }
            Some(StepError::NoValue { .. }) if let Some(advice) = &state.advice => advice.clone(),
            Some(error) => error.reason(),
            None if lane.has_panicked => "the step panicked".to_owned(),
            None => "the step was dropped".to_owned(),
        };
        let reason = Some(statement(&reason));
        let replaced_labels = if is_call { self.labels.replaced_after(state.sent_replaced) } else { Vec::new() };
        let (after, reads, reached) = state.carried(write);
        match write.verb {
            Verb::Suspend(ending) => {
                let is_plain_end = matches!(ending, None | Some(CallEnding::Keep));
                let mut waits = state.lanes.iter().filter_map(|lane| lane.later.as_ref()?.json());
                Command::SuspendInFlight(v1::SuspendRequest {
                    record,
                    fence,
                    reason,
                    ended: (!lane.is_dropped || lane.has_panicked).then_some(true),
                    labels: if is_call { self.unsent_labels(state) } else { BTreeMap::new() },
                    replaced_labels,
                    ending: ending.and_then(word).map(str::to_owned),
                    needs_person: (ending == Some(CallEnding::NeedsPerson)).then_some(true),
                    later_ms,
                    data: waits.next().filter(|_| ending == Some(CallEnding::Wait)),
                    retry_after_ms: state.unreported_pause().filter(|_| is_call && is_plain_end).map(ms),
                    after,
                    reads,
                    reached,
                })
                .into()
            }
            Verb::Release | Verb::ReleaseChecked => {
                let retry_after_ms = lane.no_effect.as_ref().and_then(|it| it.retry_after).map(ms);
                let (evidence, fenced) = (reason, lane.is_fenced.then_some(true));
                Command::Release(v1::ReleaseRequest {
                    record,
                    fence,
                    evidence,
                    fenced,
                    checked,
                    later_ms,
                    retry_after_ms,
                })
                .into()
            }
            _ => {
                let v1::StepResult { outcome, receipt_fence, .. } = lane.result();
                let labels = if is_call { self.labels.all() } else { BTreeMap::new() };
                let request = v1::CompleteRequest {
                    record,
                    fence,
                    outcome,
                    labels,
                    replaced_labels,
                    receipt_fence,
                    after,
                    reads,
                    reached,
                    checked,
                    ..Default::default()
                };
                let mut report = Report::from(Command::Complete(request));
                // If a write with two results is too large, the protocol sends each alone.
                report.fallback = lane.outcome.as_ref().filter(|_| write.after.is_none()).map(results::fallback);
                let (claim, grant) = if is_call {
                    (Some(&self.call.claim), &self.call.grant)
                } else {
                    (lane.claim.as_ref(), &lane.grant)
                };
                report.proof = claim.zip(grant.proof.clone()).map(|(claim, proof)| Proof::new(claim, proof));
                report
            }
        }
    }

    fn unsent_labels(&self, state: &State) -> BTreeMap<String, String> {
        let mut labels = self.labels.all();
        labels.retain(|name, value| state.sent_labels.get(name) != Some(value));
        labels
    }
}

impl State {
    /// The longest pause that a read has asked for. Without a claim, it has no report of its own.
    fn unreported_pause(&self) -> Option<Duration> {
        let unclaimed = self.lanes.iter().filter(|lane| lane.grant.fence.is_none());
        unclaimed.filter_map(|lane| lane.no_effect.as_ref()?.retry_after).max()
    }

    fn replay(&mut self, id: Id) -> Answer {
        let outcome = self.results.remove(&id).expect("only a result of the grant is replayed, and only once");
        self.lanes[id].note_answer(Done::Replayed(Outcome::of_message(outcome)))
    }

    /// The members `after`, `reads` and `reached` of a write.
    fn carried(&self, write: &Write<Id>) -> (Option<Box<v1::StepResult>>, Vec<v1::StepRead>, Vec<v1::RecordId>) {
        let read = |id: &Id| {
            let v1::StepResult { record, outcome, .. } = self.lanes[*id].result();
            let later_ms = self.lanes[*id].later.as_ref().map(|later| ms(later.delay));
            let fingerprints = self.lanes[*id].claim.iter().flat_map(|claim| claim.fingerprints.clone()).collect();
            v1::StepRead { record, fingerprints, outcome: outcome.filter(|_| later_ms.is_none()), later_ms }
        };
        let reached = write.reached.iter().filter_map(|id| self.lanes[*id].record()).collect();
        (write.after.map(|id| Box::new(self.lanes[id].result())), write.reads.iter().map(read).collect(), reached)
    }

    fn note_error(&mut self, write: &Write<Id>, error: Error) {
        if error.ends_ownership() {
            self.loss = Some(error.clone());
        }
        // The caller needs the failure that was being reported, and not that of its report.
        if matches!(write.verb, Verb::Release | Verb::Suspend(_)) {
            return;
        }
        let lane = self.lane(write.subject);
        let (result, error) = match (write.verb, write.subject, lane.outcome.clone()) {
            (Verb::Complete | Verb::CompleteChecked, Subject::Step(_), Some(outcome)) => {
                ("unrecorded", Error::Unrecorded { outcome: Box::new(outcome), source: Box::new(error) })
            }
            _ => (error.label(), error),
        };
        (lane.result, lane.error) = (Some(result), Some(StepError::semel(lane.name(), error)));
    }
}

impl Lane {
    pub(super) fn record(&self) -> Option<v1::RecordId> {
        self.claim.as_ref()?.record.clone()
    }

    fn result(&self) -> v1::StepResult {
        let outcome = self.outcome.clone().expect("only a step with an outcome is completed").into_message();
        let receipt_fence = self.receipt_fence.filter(|_| self.grant.wants_receipt_fence());
        v1::StepResult { record: self.record(), fence: self.grant.fence, outcome: Some(outcome), receipt_fence }
    }

    fn ask_receipt(&mut self, record: &Option<v1::RecordId>) -> Option<oneshot::Receiver<()>> {
        std::mem::take(&mut self.reads_receipts).then(|| {
            let (sender, tried) = oneshot::channel();
            self.push(Turn::Unknown(record.clone().unwrap_or_default(), sender));
            tried
        })
    }

    /// Takes the answer to a claim that was not granted.
    fn note_answer(&mut self, done: Done) -> Answer {
        self.result = Some(done.label());
        let answer = match &done {
            Done::Ran(outcome) | Done::Replayed(outcome) => {
                (self.outcome, self.error) = (Some(outcome.clone()), None);
                return if outcome.is_declined() { Answer::Refusal } else { Answer::Result };
            }
            Done::InProgress(other) => Answer::InProgress(ms(other.retry_after).into()),
            Done::Indeterminate(open) if !matches!(open.held(), Some("diverged" | "stopped")) => Answer::Held,
            _ => Answer::Refused,
        };
        self.error = Some(StepError::NoOutcome { name: self.name().to_owned(), done: Box::new(done) });
        answer
    }
}

fn word(ending: CallEnding) -> Option<&'static str> {
    Some(match ending {
        CallEnding::Keep => "keep",
        CallEnding::HandOver => "hand_over",
        CallEnding::Hold => "hold",
        CallEnding::Wait => "wait",
        CallEnding::NeedsPerson => return None,
    })
}

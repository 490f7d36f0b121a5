//! Claims the items of a step, and reports how they have ended.
//!
//! One batch is under way at a time, and no claim overtakes a report. So the store never has more items open than run
//! side by side. The batches have a task of their own, which a slow source can't delay and a dropped step can't cancel.

use std::{
    mem,
    sync::{Arc, OnceLock},
    time::Duration,
};

use futures_util::{FutureExt, future::join_all};
use semel_core::refusal::Effect;
use semel_proto::v1::{self, item::Command, item_answer::Answer};
use tokio::{
    sync::{mpsc, oneshot},
    time::{Instant, timeout_at},
};

use crate::{
    Claim, Client, Done, Error,
    attempt::{Clocks, Owner},
    durable::{Attempt, calls},
    transport::{link::Link, report::Report, retry::Kind},
};

/// How long a report waits for a claim to travel with.
pub(super) const CARRY: Duration = Duration::from_millis(20);

/// What has become of an item's claim.
pub(super) enum Claimed {
    Granted(Box<Claim>),
    Found(Done),
    Refused(Error),
}

enum Request {
    Report(Box<Report>),
    Claims(Vec<v1::ClaimRequest>, oneshot::Sender<Vec<Claimed>>),
}

/// The pass's end of the task. That sends what is left, and ends, once this is dropped.
pub(super) struct Writes {
    requests: mpsc::UnboundedSender<Request>,
    error: Arc<OnceLock<Error>>,
}

impl Writes {
    pub(super) fn start(attempt: &Attempt) -> Self {
        let ((requests, receiver), error) = (mpsc::unbounded_channel(), Arc::default());
        attempt.link.reports.handler_started();
        let writer = Writer { link: Arc::clone(&attempt.link), reports: Vec::new(), error: Arc::clone(&error) };
        attempt.driver().spawn(writer.run(receiver).boxed());
        Self { requests, error }
    }

    /// Why a write has failed. Nothing is claimed after that.
    pub(super) fn error(&self) -> Option<&Error> {
        self.error.get()
    }

    pub(super) fn report(&self, report: Report) {
        // The task is gone only if the runtime is.
        drop(self.requests.send(Request::Report(Box::new(report))));
    }

    /// Sends the waiting reports and these claims. After an [`error`](Self::error), there may be no answers.
    pub(super) fn claim(&self, claims: Vec<v1::ClaimRequest>) -> impl Future<Output = Vec<Claimed>> + use<> {
        let (sender, answers) = oneshot::channel();
        drop(self.requests.send(Request::Claims(claims, sender)));
        let error = Arc::clone(&self.error);
        answers.map(move |answers| answers.inspect_err(|_| drop(error.set(Error::Closed))).unwrap_or_default())
    }
}

struct Writer {
    link: Arc<Link>,
    reports: Vec<Report>,
    error: Arc<OnceLock<Error>>,
}

impl Writer {
    async fn run(mut self, mut requests: mpsc::UnboundedReceiver<Request>) {
        let mut due = None;
        loop {
            let request = match due {
                Some(due) => timeout_at(due, requests.recv()).await.ok().flatten(),
                None => requests.recv().await,
            };
            match request {
                Some(Request::Report(report)) => {
                    self.reports.push(*report);
                    due.get_or_insert_with(|| Instant::now() + CARRY);
                    continue;
                }
                // If the step was dropped meanwhile, each guard releases its item.
                Some(Request::Claims(claims, answers)) => drop(answers.send(self.send(claims).await)),
                None if due.is_some() => drop(self.send(Vec::new()).await),
                None => return,
            }
            due = None;
        }
    }

    async fn send(&mut self, mut claims: Vec<v1::ClaimRequest>) -> Vec<Claimed> {
        #[cfg(feature = "testing")]
        self.apply_faults(!claims.is_empty()).await;
        if self.error.get().is_some() {
            claims.clear();
            self.queue_reports();
        }
        let reports = self.reports.iter().map(|report| report.command().clone());
        let commands = reports.chain(claims.iter().cloned().map(Command::Claim));
        let items: Vec<_> = commands.map(|command| v1::Item { command: Some(command) }).collect();
        if items.is_empty() {
            return Vec::new();
        }
        let (client, count, sent_at) = (Client { link: Arc::clone(&self.link) }, items.len(), Clocks::read(&self.link));
        let answers = client.batch(v1::BatchRequest { items }).await.and_then(|answer| {
            let answers: Vec<_> = answer.items.into_iter().filter_map(|item| item.answer).collect();
            if answers.len() == count { Ok(answers) } else { Err(Error::Protocol { missing: "an item's answer" }) }
        });
        let mut answers = match answers {
            Ok(answers) => answers.into_iter(),
            Err(error) => {
                self.queue_reports();
                if error.effect() != Effect::None {
                    claims.into_iter().for_each(|claim| self.withdraw(claim));
                }
                self.fail(error);
                return Vec::new();
            }
        };
        let reports = mem::take(&mut self.reports).into_iter().zip(answers.by_ref());
        let refused = reports.filter_map(|(report, answer)| matches!(answer, Answer::Refused(_)).then_some(report));
        join_all(refused.map(|report| self.report_alone(report))).await;
        join_all(claims.into_iter().zip(answers).map(|(claim, answer)| self.claimed(claim, answer, sent_at))).await
    }

    /// A batch repeats none of its commands. Alone, a report also gets its proof after a restore, and its fallback.
    async fn report_alone(&self, mut report: Report) {
        let give_up = Instant::now() + self.link.options.report;
        let Err(error) = report.send(&self.link, Kind::Owner, give_up).await else { return };
        if !error.is_final() {
            self.link.reports.push(&self.link, report);
            return self.fail(error);
        }
        let summary = report.summary(&self.link);
        summary.log_lost(&error.to_string());
        // Without its release or suspend, an item's lease ends instead.
        if summary.is_outcome() {
            self.fail(error);
        }
    }

    async fn claimed(&self, claim: v1::ClaimRequest, answer: Answer, sent_at: Clocks) -> Claimed {
        let (answer, may_be_granted) = match answer {
            Answer::Claim(answer) => (Ok(answer), true),
            Answer::Refused(refused) => {
                let (is_unknown, error) = (refused.effect() != v1::Effect::None, Error::of_refused(refused));
                let repeats = error.repeats_by_itself() && self.error.get().is_none();
                (if repeats { calls::claim(&self.link, &claim, Duration::ZERO).await } else { Err(error) }, is_unknown)
            }
            _ => (Err(Error::Protocol { missing: "a claim's answer" }), true),
        };
        match answer.and_then(|mut answer| Ok((Done::unless_granted(&mut answer)?, answer))) {
            Ok((None, grant)) => {
                Claimed::Granted(Box::new(Claim::new(Arc::clone(&self.link), &claim, grant, sent_at).for_handler()))
            }
            Ok((Some(done), _)) => Claimed::Found(done),
            Err(error) => {
                if may_be_granted || error.effect() != Effect::None {
                    self.withdraw(claim);
                }
                Claimed::Refused(error)
            }
        }
    }

    /// If it was granted after all, this releases it.
    fn withdraw(&self, claim: v1::ClaimRequest) {
        self.link.reports.push(&self.link, Command::Claim(claim).into());
    }

    fn queue_reports(&mut self) {
        self.reports.drain(..).for_each(|report| self.link.reports.push(&self.link, report));
    }

    fn fail(&self, error: Error) {
        self.error.get_or_init(|| error);
    }

    /// The test kit's faults name commands, which it doesn't see inside a batch.
    #[cfg(feature = "testing")]
    async fn apply_faults(&mut self, has_claims: bool) {
        let Some(scene) = &self.link.options.scene else { return };
        for report in mem::take(&mut self.reports) {
            match scene.before_report(&self.link, report.command()).await {
                Ok(()) => self.reports.push(report),
                Err(crash) => self.fail(crash),
            }
        }
        if self.error.get().is_none() {
            let reports = self.reports.iter().map(|report| crate::transport::link::name_of(report.command()));
            scene.before_batch(reports.chain(has_claims.then_some("claim")));
        }
    }
}

impl Drop for Writer {
    fn drop(&mut self) {
        // Reports are left only if the runtime has stopped, and the queue logs them as lost.
        self.queue_reports();
        self.link.reports.handler_ended();
    }
}

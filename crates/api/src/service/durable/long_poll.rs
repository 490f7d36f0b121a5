//! Serves `due`, which may wait for a call.
//!
//! A wait only decides when the queue is read. Each read follows a barrier and a check of the credential, as without one.

use std::time::Duration;

use semel_core::{id::Time, limits, refusal::Refusal};
use tokio::time::{Instant, timeout, timeout_at};

use super::{
    due::{Dispatcher, DueAnswer, DueRequest},
    workers::{Alarm, Place, Question, Workers},
};
use crate::{
    auth::Caller,
    service::{
        claim::Claims,
        replica::{Replica, log::Log},
    },
};

/// How often a waiting worker's credential, its node's contact with the cluster and the cluster's time are checked.
const CHECK_EVERY: Duration = Duration::from_millis(limits::STREAM_JUDGED_MS);

/// One request.
pub(crate) struct LongPoll<'a, L> {
    pub claims: &'a Claims<L>,
    pub dispatcher: &'a Dispatcher,
    pub workers: &'a Workers,
    pub caller: &'a Caller,
    pub request: DueRequest,
}

impl<L: Log> LongPoll<'_, L> {
    pub(crate) async fn answer(&self) -> Result<DueAnswer, Refusal> {
        let Self { claims: Claims { replica, .. }, caller, request, .. } = self;
        let asked_at = Instant::now();
        let until = asked_at + Duration::from_millis(request.wait_ms.into());
        caller.permit_finish()?;
        let question = Question {
            tenant: caller.tenant(request.tenant.as_ref())?,
            operations: request.operations.iter().filter(|operation| caller.allows(operation)).cloned().collect(),
            service: request.service.clone(),
            supports: request.supports,
        };
        let (first, _) = self.dispatcher.read(replica, caller, &question, request, asked_at).await?;
        if request.wait_ms == 0 || !first.records.is_empty() {
            return Ok(first);
        }
        let place = self.workers.enter(&question)?;
        tokio::select! {
            biased;
            ended = self.end(&question, until) => ended?,
            answer = self.next_calls(&question, &place, asked_at) => return answer,
        }
        Ok(DueAnswer { now: first.now.max(replica.log.now()), index: replica.position(), ..first })
    }

    /// Returns when the time is up or the node stops, and fails once waiting here can lead to nothing.
    async fn end(&self, question: &Question, until: Instant) -> Result<(), Refusal> {
        while timeout_at(until.min(Instant::now() + CHECK_EVERY), self.workers.ended()).await.is_err()
            && Instant::now() < until
        {
            self.claims.decider(self.caller).check_wait(Some(&question.tenant))?;
        }
        Ok(())
    }

    async fn next_calls(
        &self,
        question: &Question,
        place: &Place<'_>,
        asked_at: Instant,
    ) -> Result<DueAnswer, Refusal> {
        let (replica, _first) = (&*self.claims.replica, place.first().await);
        let names = replica.names_of(&question.tenant)?;
        let hashes = names.map(|names| question.operations.iter().map(|one| names.operation(one)).collect());
        let watch = self.workers.watch(&question.tenant, hashes);
        loop {
            watch.alarm.clear();
            let (answer, next_read) =
                self.dispatcher.read(replica, self.caller, question, &self.request, asked_at).await?;
            if !answer.records.is_empty() {
                return Ok(answer);
            }
            next_read.into_iter().for_each(|at| watch.alarm.advance_to(at));
            ring(replica, &watch.alarm, answer.now).await;
        }
    }
}

/// Waits until cluster time, which is `start` now, has reached the alarm's.
async fn ring(replica: &Replica<impl Log>, alarm: &Alarm, start: Time) {
    let started = Instant::now();
    loop {
        // An idle follower's time stands still, and the leader's may jump. The next barrier corrects this estimate.
        let elapsed_ms = u64::try_from(started.elapsed().as_millis()).unwrap_or(u64::MAX);
        let left_ms = alarm.at().since_ms(start.plus_ms(elapsed_ms).max(replica.log.now()));
        if left_ms == 0 {
            return;
        }
        let _ = timeout(Duration::from_millis(left_ms).min(CHECK_EVERY), alarm.moved()).await;
    }
}

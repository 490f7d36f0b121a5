//! Runs an attempt with less care than an SDK, so that only the store keeps it on its path.
//!
//! It goes on after any error that the store knows of, and after its lease has lapsed. It uses nothing of feature level 8.

use std::cell::Cell;

use serde_json::Value;

use super::{
    FUNCTION, STEP,
    attempt::{Attempt, Reply, carried, completion, release, suspension},
    decode,
    interpreter::{self, Reach, Steps},
    step::{Failure, Reached},
};
use crate::{
    handlers::{Kind, Outcome},
    world::recovery::{RETRY_PAUSE_MS, Shop, pause},
};

/// How often a claim is sent while the step is in progress or waits for others.
const CLAIMS_MAX: u32 = 5;
/// An attempt ends instead of pausing for longer, ms. A restore that a fast clock has dated makes steps wait for hours.
const PAUSE_MS_MAX: u64 = 600_000;

struct Careless<'a> {
    attempt: &'a Attempt,
    shop: &'a Shop,
    /// It has met an error that the store may not know of, so it starts no step and records no result.
    is_broken: Cell<bool>,
    /// A step's completion, which travels with the next write.
    held_back: Cell<Option<Value>>,
}

pub async fn run(attempt: &Attempt) -> Reply {
    let (is_broken, held_back) = Default::default();
    let steps = Careless { attempt, shop: &attempt.functions.shop, is_broken, held_back };
    let outcome = tokio::select! {
        biased;
        outcome = interpreter::run(attempt, &steps) => outcome,
        () = steps.keep_lease() => Outcome::Failed,
    };
    if attempt.has_result() {
        return Reply::Done(outcome);
    }
    attempt.risk_process(6).await;
    if attempt.is_dead.get() { Reply::Pending } else { steps.end(outcome).await }
}

impl Steps for Careless<'_> {
    async fn step(&self, reach: Reach) -> Outcome {
        let outcome = self.claim(Reached::new(self.attempt, reach)).await;
        self.is_broken.update(|was| was || outcome.is_none());
        outcome.unwrap_or(Outcome::Failed)
    }

    async fn fork(&self) {
        self.flush().await;
    }
}

impl Careless<'_> {
    async fn keep_lease(&self) {
        let attempt = self.attempt;
        while !attempt.is_dead.get() {
            pause(FUNCTION.lease_ms / 2).await;
            if !(attempt.has_result() || attempt.has_stalled.get() || attempt.is_dead.get()) {
                self.shop.post("renew", attempt.owner()).await;
            }
        }
    }

    /// None after an error that the handler must not catch, because the store can't tell that it has happened.
    async fn claim(&self, step: Reached) -> Option<Outcome> {
        let (attempt, is_optional) = (self.attempt, step.reach.step.is_optional);
        attempt.risk_process(24).await;
        for _ in (0..CLAIMS_MAX).take_while(|_| !attempt.is_dead.get() && !self.is_broken.get()) {
            let sent_at = self.shop.now();
            let answer = self.write("claim", &step.claim).await?;
            match (answer["answer"].as_str()?, answer["held"].as_str()) {
                ("new", _) => return self.run(Reached { grant: answer, ..step }, sent_at).await,
                ("completed", _) => return Some(decode(&answer["outcome"])),
                (_, Some("diverged" | "stopped")) => return None,
                ("indeterminate", _) if is_optional => return Some(Outcome::Failed),
                ("in_progress", _) => pause(answer["retry_after_ms"].as_u64().filter(|ms| *ms <= PAUSE_MS_MAX)?).await,
                _ => return None,
            }
        }
        None
    }

    async fn run(&self, granted: Reached, sent_at: u64) -> Option<Outcome> {
        let (Self { attempt, shop, .. }, Reach { step, is_beside, .. }) = (self, granted.reach);
        let now = shop.now();
        let has_lease = now < sent_at + STEP.lease_ms
            || (shop.post("renew", granted.owner()).await.is_some() && shop.now() < now + STEP.lease_ms);
        let result = if has_lease { granted.work(attempt).await } else { Err(Failure::NoEffect) };
        let answer = match (result, step.kind) {
            _ if attempt.is_dead.get() => return None,
            (Ok(outcome), _) => {
                self.held_back.set(Some(Reached { outcome, ..granted }.completion(attempt)));
                if attempt.has_result() || is_beside || shop.one_in(4) {
                    self.flush().await;
                }
                return Some(outcome);
            }
            (Err(Failure::NoEffect), _) | (_, Kind::Retry) => shop.post("release", release(granted.owner())).await,
            _ => shop.post("suspend", suspension(granted.owner())).await,
        };
        // A verdict, a late report or a second copy of the claim would hide the failure from the store.
        let was_sent_once = now < sent_at + RETRY_PAUSE_MS;
        let stays_failed = attempt.case.call.borrow().first_run(step).is_none() && was_sent_once;
        (step.is_optional || (answer.is_some() && stays_failed)).then_some(Outcome::Failed)
    }

    /// Records the outcome, or else suspends the request.
    async fn end(&self, outcome: Outcome) -> Reply {
        let attempt = self.attempt;
        attempt.case.call.borrow_mut().has_declined |= matches!(outcome, Outcome::Declined(_));
        let mut suspend = suspension(attempt.owner());
        if outcome != Outcome::Failed && !self.is_broken.get() {
            let report = completion(&attempt.claim, &attempt.grant, outcome);
            let Some(answer) = self.write("complete", &report).await else {
                if !self.is_broken.get() {
                    attempt.report_later("complete", report);
                }
                return Reply::Pending;
            };
            if answer["state"] == "completed" {
                attempt.case.note_answer(&answer, &report["outcome"]);
                return Reply::Done(outcome);
            }
            suspend["reason"] = answer["detail"].clone();
        }
        self.flush().await;
        self.shop.post("suspend", suspend).await;
        Reply::Pending
    }

    /// Sends a write together with the result that was held back. Returns its answer or its error.
    async fn write(&self, method: &str, body: &Value) -> Option<Value> {
        if let Some(report) = self.held_back.take() {
            let mut joint = body.clone();
            joint["after"] = carried(&report);
            if let Some(answer) = self.shop.post(method, joint).await {
                return Some(answer);
            }
            self.held_back.set(Some(report));
            self.flush().await;
        }
        if self.is_broken.get() { None } else { self.shop.ask_validly(method, body.clone()).await }
    }

    async fn flush(&self) {
        let Some(report) = self.held_back.take().filter(|_| !self.attempt.is_dead.get()) else { return };
        let answer = self.shop.ask_validly("complete", report.clone()).await;
        if answer.is_none() {
            self.attempt.report_later("complete", report);
        }
        if answer.is_none_or(|answer| answer["state"] != "completed") {
            self.is_broken.set(true);
        }
    }
}

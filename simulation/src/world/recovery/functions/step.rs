//! One step of a generated handler: its requests to the store, and its provider.

use serde_json::{Value, json};
use tokio::task::spawn_local;

use super::{
    LINK, STEP,
    attempt::{self, Attempt, Reply},
    interpreter::Reach,
    later::{LONG_WAIT_MS, SETTLES_AFTER_MS, SHORT_WAIT_MS},
};
use crate::{
    calls::Run,
    handlers::{Kind, Outcome},
    orders::KEY_LIFE_MS,
    world::recovery::{id, number, pause, text},
};

/// Most providers remember their keys for longer than any run or clock error.
const RESEND_FOR_S: u32 = 90 * 24 * 3_600;

/// How a step's function ends without an outcome.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Failure {
    /// It knows that it had no effect.
    NoEffect,
    /// Its request is lost.
    RequestLost,
    /// The provider's answer is lost.
    AnswerLost,
    /// It asks to run again after this many ms.
    Later(u64),
}

/// A step that an attempt has reached.
#[derive(Clone)]
pub struct Reached {
    pub reach: Reach,
    pub claim: Value,
    /// Null until it is granted.
    pub grant: Value,
    /// `Failed` until it has one.
    pub outcome: Outcome,
    /// Set while it waits.
    pub later_ms: Option<u64>,
}

impl Reached {
    pub fn new(attempt: &Attempt, reach: Reach) -> Self {
        let step = reach.step;
        let key = format!("{}-{}-{}", text(&attempt.grant["downstream_key"]), step.number, step.item);
        let name = if step.kind == Kind::Link { LINK } else { STEP }.record(key);
        let mut claim = json!({
            "record": id(&name),
            "fingerprints": attempt.claim["fingerprints"],
            "attempt_id": attempt.functions.shop.attempt_id(),
            "lease_ms": STEP.lease_ms,
            "on_failure": match step.kind {
                Kind::Retry | Kind::Link => "retry",
                Kind::Once => "hold",
                Kind::Resend => "resend",
                Kind::Transaction => "receipt",
            },
            "resend_for_s": (step.kind == Kind::Resend).then_some(RESEND_FOR_S),
            "step_of": attempt.owner(),
        });
        claim["step_of"]["optional"] = step.is_optional.into();
        if step.kind == Kind::Link {
            claim["step_of"]["link"]["call"] = id(&attempt.functions.inner(&attempt.case, step).call.borrow().name);
        }
        if attempt.case.has_check(step) {
            claim["settles_after_ms"] = SETTLES_AFTER_MS.into();
        }
        if attempt.case.has_short_key_life(step) {
            claim["resend_for_s"] = (KEY_LIFE_MS / 1_000).into();
            attempt.case.call.borrow_mut().short_key_lives.insert(step);
        }
        attempt.case.add_labels(step, &mut claim["step_of"]);
        attempt.reached.borrow_mut().push(name.key.clone().into());
        attempt.case.call.borrow_mut().steps.insert(name, step);
        Self { reach, claim, grant: Value::Null, outcome: Outcome::Failed, later_ms: None }
    }

    pub fn owner(&self) -> Value {
        json!({"record": self.claim["record"], "fence": self.grant["fence"]})
    }

    pub fn completion(&self, attempt: &Attempt) -> Value {
        let mut report = attempt::completion(&self.claim, &self.grant, self.outcome);
        if self.grant["wants_receipt_fence"] == true {
            let first = attempt.case.call.borrow().first_run(self.reach.step);
            report["receipt_fence"] = first.map(|run| run.fence.to_string()).into();
        }
        report
    }

    /// Runs the step's function. It acts at once, so within the lease in which it starts.
    pub async fn work(&self, attempt: &Attempt) -> Result<Outcome, Failure> {
        use Failure::{AnswerLost, Later, NoEffect, RequestLost};
        let (Attempt { functions, case, .. }, Reach { step, is_caught, .. }) = (attempt, self.reach);
        if step.kind == Kind::Link {
            return self.call_inner(attempt).await;
        }
        let (odds, failures) = if case.has_check(step) {
            (2, [NoEffect, RequestLost, AnswerLost, AnswerLost, Later(SHORT_WAIT_MS)])
        } else {
            (if is_caught { 2 } else { 5 }, [NoEffect, NoEffect, NoEffect, RequestLost, AnswerLost])
        };
        let fails = attempt.is_unlucky(if step.number >= case.outage_from { 1 } else { odds });
        let failure = fails.then(|| functions.shop.choose(&failures));
        if matches!(failure, Some(AnswerLost | Later(_))) {
            self.act(attempt);
        }
        let payments = case.later.as_ref().filter(|_| case.is_payment(step));
        let failure = failure.or_else(|| payments?.wait_ms(attempt, step).map(Later));
        let result = failure.map_or_else(|| Ok(self.act(attempt)), Err);
        pause(functions.shop.choose(&[5, 20, 80, 400])).await;
        attempt.risk_process(24).await;
        result
    }

    async fn call_inner(&self, attempt: &Attempt) -> Result<Outcome, Failure> {
        let inner = attempt.functions.inner(&attempt.case, self.reach.step);
        match spawn_local(attempt.functions.clone().send(inner, false)).await.expect("a caller does not panic") {
            Reply::Done(outcome) => {
                // Half of the links stay open until the idle hours are over, because their process keeps dying here.
                let setting = &attempt.functions.shop.setting;
                if setting.options.idle_hours > 0 && (setting.is_faulty)() && attempt.case.argument.is_multiple_of(2) {
                    attempt.is_dead.set(true);
                }
                Ok(self.book(attempt, outcome))
            }
            Reply::Waiting => Err(Failure::Later(LONG_WAIT_MS)),
            Reply::Freed => Err(Failure::NoEffect),
            Reply::Busy | Reply::Pending => Err(Failure::AnswerLost),
        }
    }

    /// The provider's answer. A key or a receipt gives the first one again, and a read gives a new one each time.
    fn act(&self, attempt: &Attempt) -> Outcome {
        let (shop, step) = (&attempt.functions.shop, self.reach.step);
        let outcome = match attempt.case.call.borrow().first_run(step) {
            Some(first) if matches!(step.kind, Kind::Resend | Kind::Transaction) => first.outcome,
            _ if shop.one_in(if self.reach.is_beside { 4 } else { 8 }) => Outcome::Declined(shop.draw(1..1_000_000)),
            _ => Outcome::Value(shop.draw(1..1_000_000)),
        };
        self.book(attempt, outcome)
    }

    pub fn book(&self, attempt: &Attempt, outcome: Outcome) -> Outcome {
        // A read without a claim runs under its call's grant.
        let fence = number(self.grant.get("fence").unwrap_or(&attempt.grant["fence"]));
        let (Reach { step, input, .. }, at) = (self.reach, attempt.functions.shop.now());
        attempt.case.call.borrow_mut().runs.push(Run { step, fence, input, outcome, at });
        outcome
    }
}

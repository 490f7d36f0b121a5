//! Claims one step of a generated handler, and plays its provider. A step acts only within its own lease.

use serde_json::{Value, json};

use super::{STEP, attempt::Attempt, decode, encode};
use crate::{
    calls::Run,
    handlers::{Kind, Outcome, Step},
    world::recovery::{RETRY_PAUSE_MS, id, number, pause, text},
};

/// The provider remembers its keys for longer than any run or clock error. The shop's other orders test that window.
const RESEND_FOR_S: u32 = 90 * 24 * 3_600;
/// How often a claim is sent while the step is in progress or waits for others.
const CLAIMS_MAX: u32 = 5;
/// An attempt ends instead of pausing for longer, ms. A restore that a fast clock has dated makes steps wait for hours.
const PAUSE_MS_MAX: u64 = 600_000;

/// Replays or runs a step. It fails more often if its error `is_caught`.
pub async fn run(attempt: &Attempt, step: Step, input: u64, is_caught: bool) -> Outcome {
    let outcome = try_to_run(attempt, step, input, is_caught).await;
    if outcome.is_none() {
        attempt.is_broken.set(true);
    }
    outcome.unwrap_or(Outcome::Failed)
}

/// None after an error that the handler must not catch, because the store can't tell that it has happened.
async fn try_to_run(attempt: &Attempt, step: Step, input: u64, is_caught: bool) -> Option<Outcome> {
    let (shop, claim) = (&attempt.functions.shop, claim_of(attempt, step));
    attempt.risk_process(24).await;
    let is_going = !attempt.is_dead.get() && !attempt.is_broken.get();
    if is_going && step.is_read() && attempt.grant["takes_reads"] == true && !shop.one_in(3) {
        return Granted { attempt, step, is_caught, claim, grant: attempt.grant.clone(), sent_at: 0 }.read(input);
    }
    for _ in (0..CLAIMS_MAX).take_while(|_| !attempt.is_dead.get() && !attempt.is_broken.get()) {
        let sent_at = shop.now();
        let answer = attempt.write("claim", &claim).await?;
        match (answer["answer"].as_str()?, answer["held"].as_str()) {
            ("new", _) => return Granted { attempt, step, is_caught, claim, grant: answer, sent_at }.run(input).await,
            ("completed", _) => return Some(decode(&answer["outcome"])),
            (_, Some("diverged" | "stopped")) => return None,
            (_, Some("passed")) => return Some(Outcome::Failed),
            ("in_progress", _) if step.is_optional && !attempt.is_durable() => return Some(Outcome::Failed),
            ("indeterminate", _) if step.is_optional => return Some(Outcome::Failed),
            ("in_progress", _) => pause(answer["retry_after_ms"].as_u64().filter(|ms| *ms <= PAUSE_MS_MAX)?).await,
            _ => return None,
        }
    }
    None
}

fn claim_of(attempt: &Attempt, step: Step) -> Value {
    let name = STEP.record(format!("{}-{}-{}", text(&attempt.grant["downstream_key"]), step.number, step.item));
    let mut claim = json!({
        "record": id(&name),
        "fingerprints": attempt.claim["fingerprints"],
        "attempt_id": attempt.functions.shop.attempt_id(),
        "lease_ms": STEP.lease_ms,
        "on_failure": match step.kind {
            Kind::Retry => "retry",
            Kind::Once => "hold",
            Kind::Resend => "resend",
            Kind::Transaction => "receipt",
        },
        "resend_for_s": (step.kind == Kind::Resend).then_some(RESEND_FOR_S),
        "step_of": attempt.owner(),
    });
    claim["step_of"]["optional"] = step.is_optional.into();
    attempt.reached.borrow_mut().push(name.key.clone().into());
    attempt.case.call.borrow_mut().steps.insert(name, step);
    claim
}

/// How a step's function fails.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Failure {
    /// It knows that it had no effect.
    NoEffect,
    /// Its request is lost.
    RequestLost,
    /// The provider's answer is lost.
    AnswerLost,
}

struct Granted<'a> {
    attempt: &'a Attempt,
    step: Step,
    is_caught: bool,
    claim: Value,
    grant: Value,
    sent_at: u64,
}

impl Granted<'_> {
    async fn run(&self, input: u64) -> Option<Outcome> {
        let Self { attempt, step, .. } = *self;
        let (shop, case) = (&attempt.functions.shop, &attempt.case);
        let was_sent_once = shop.now() < self.sent_at + RETRY_PAUSE_MS;
        let failure = if self.has_lease().await { self.draw_failure() } else { Some(Failure::NoEffect) };
        let outcome = matches!(failure, None | Some(Failure::AnswerLost)).then(|| self.act(input));
        pause(shop.choose(&[5, 20, 80, 400])).await;
        attempt.risk_process(24).await;
        if attempt.is_dead.get() {
            return None;
        }
        if let Some(outcome) = outcome.filter(|_| failure.is_none()) {
            attempt.complete_step(self.report(outcome)).await;
            return Some(outcome);
        }
        let mut report = self.owner();
        let answer = if failure == Some(Failure::NoEffect) || step.kind == Kind::Retry {
            report["evidence"] = "nothing has changed".into();
            shop.post("release", report).await
        } else {
            (report["in_flight"], report["ended"]) = (true.into(), true.into());
            shop.post("suspend", report).await
        };
        // A verdict, a late report or a second copy of the claim would hide the failure from the store.
        let stays_failed = case.call.borrow().first_run(step).is_none() && (was_sent_once || !attempt.is_durable());
        (step.is_optional || (answer.is_some() && stays_failed)).then_some(Outcome::Failed)
    }

    /// Runs a `retry` step under its request's grant.
    fn read(&self, input: u64) -> Option<Outcome> {
        let (outcome, claim) = (self.draw_failure().is_none().then(|| self.act(input))?, &self.claim);
        let read =
            json!({"record": claim["record"], "fingerprints": claim["fingerprints"], "outcome": encode(outcome)});
        self.attempt.reads.borrow_mut().push(read);
        Some(outcome)
    }

    fn owner(&self) -> Value {
        json!({"record": self.claim["record"], "fence": self.grant["fence"]})
    }

    /// Renews the lease if the claim has taken too long to be sure of it.
    async fn has_lease(&self) -> bool {
        let shop = &self.attempt.functions.shop;
        let now = shop.now();
        now < self.sent_at + STEP.lease_ms
            || (shop.post("renew", self.owner()).await.is_some() && shop.now() < now + STEP.lease_ms)
    }

    fn draw_failure(&self) -> Option<Failure> {
        use Failure::{AnswerLost, NoEffect, RequestLost};
        let Attempt { functions, case, .. } = self.attempt;
        let fails = self.step.number >= case.outage_from || functions.shop.one_in(if self.is_caught { 2 } else { 5 });
        (fails && functions.is_in_trouble(case))
            .then(|| functions.shop.choose(&[NoEffect, NoEffect, NoEffect, RequestLost, AnswerLost]))
    }

    /// The provider's answer. A key or a receipt gives the first one again, and a read gives a new one each time.
    fn act(&self, input: u64) -> Outcome {
        let (shop, step, mut call) = (&self.attempt.functions.shop, self.step, self.attempt.case.call.borrow_mut());
        let outcome = match call.first_run(step) {
            Some(first) if matches!(step.kind, Kind::Resend | Kind::Transaction) => first.outcome,
            _ if shop.one_in(8) => Outcome::Declined(shop.draw(1..1_000_000)),
            _ => Outcome::Value(shop.draw(1..1_000_000)),
        };
        call.runs.push(Run { step, fence: number(&self.grant["fence"]), input, outcome, at: shop.now() });
        outcome
    }

    fn report(&self, outcome: Outcome) -> Value {
        let (mut report, case) = (self.owner(), &self.attempt.case);
        (report["outcome"], report["claim"]) = (encode(outcome).into(), self.claim.clone());
        report["proof"] = self.grant["proof"].clone();
        if self.grant["wants_receipt_fence"] == true {
            report["receipt_fence"] = case.call.borrow().first_run(self.step).map(|run| run.fence.to_string()).into();
        }
        report
    }
}

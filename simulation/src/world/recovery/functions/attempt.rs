//! Interprets a handler for one attempt, and reports how it ended.
//!
//! It takes less care than an SDK. It goes on after any error that the store knows of, and after its lease has lapsed.

use std::{
    cell::{Cell, RefCell},
    rc::Rc,
};

use futures_util::future::join;
use serde_json::{Value, json};
use tokio::task::spawn_local;

use super::{Case, FUNCTION, Functions, encode, pause, step};
use crate::handlers::{Outcome, Statement, Variant};

/// How often a completion without an answer is sent again in the background.
const REPORTS_MAX: u32 = 3;

pub struct Attempt {
    pub functions: Rc<Functions>,
    pub case: Rc<Case>,
    pub claim: Value,
    pub grant: Value,
    variant: Variant,
    /// It has met an error that the store may not know of, so it starts no step and records no result.
    pub is_broken: Cell<bool>,
    /// Its process has died, and reports nothing.
    pub is_dead: Cell<bool>,
    /// It no longer renews its lease.
    pub has_stalled: Cell<bool>,
    /// The keys of the steps that it has claimed.
    pub reached: RefCell<Vec<Value>>,
    /// How many forks are under way.
    forks: Cell<u32>,
    /// A step's completion, which travels with the next write.
    held_back: Cell<Option<Value>>,
    /// The `retry` steps that have run without a claim, and do so too.
    pub reads: RefCell<Vec<Value>>,
}

impl Attempt {
    /// Sends a claim, and runs the handler if it is granted. True if the request has an outcome.
    pub async fn run(functions: Rc<Functions>, case: Rc<Case>, claim: Value) -> bool {
        case.ended_after.set(None);
        let grant = functions.shop.post("claim", claim.clone()).await.unwrap_or_default();
        if grant["answer"] == "completed" {
            case.note_answer(&grant, &grant["outcome"]);
        }
        if grant["answer"] != "new" {
            return grant["answer"] == "completed";
        }
        let variant = functions.variant_for(&case);
        case.call.borrow_mut().variants.insert(variant);
        let handler = case.call.borrow().handler[variant.version].clone();
        let (is_broken, is_dead, has_stalled, reached, forks, held_back, reads) = Default::default();
        let attempt = Self {
            functions,
            case,
            claim,
            grant,
            variant,
            is_broken,
            is_dead,
            has_stalled,
            reached,
            forks,
            held_back,
            reads,
        };
        // A call whose first step fails reaches a worker only if its caller dies first.
        if attempt.case.outage_from == 1 && attempt.grant["attempt"] == 1 {
            attempt.risk_process(2).await;
        }
        let outcome = tokio::select! {
            biased;
            outcome = attempt.block(&handler, 0) => outcome,
            () = attempt.keep_lease() => Outcome::Failed,
        };
        if attempt.is_nested() {
            attempt.case.reached_after_result.replace(Some(attempt.reached.take()));
            return true;
        }
        attempt.risk_process(if attempt.is_durable() { 6 } else { 3 }).await;
        !attempt.is_dead.get() && attempt.end(outcome).await
    }

    /// Whether the request has its result, and only optional steps are left.
    fn is_nested(&self) -> bool {
        self.grant["nested"] == true
    }

    pub fn is_durable(&self) -> bool {
        self.claim["durable"] == true
    }

    pub fn owner(&self) -> Value {
        json!({"record": self.claim["record"], "fence": self.grant["fence"]})
    }

    async fn keep_lease(&self) {
        while !self.is_dead.get() {
            pause(FUNCTION.lease_ms / 2).await;
            if !(self.is_nested() || self.has_stalled.get() || self.is_dead.get()) {
                self.functions.shop.post("renew", self.owner()).await;
            }
        }
    }

    /// One time in `odds`, the process dies here, or stalls until another attempt can have taken over.
    pub async fn risk_process(&self, odds: u64) {
        let shop = &self.functions.shop;
        if !self.functions.is_in_trouble(&self.case) || !shop.one_in(odds) {
            return;
        }
        if shop.one_in(3) {
            self.has_stalled.set(true);
            pause(FUNCTION.lease_ms + shop.draw(0..3_000)).await;
        } else {
            self.is_dead.set(true);
        }
    }

    async fn block(&self, block: &[Statement], mut value: u64) -> Outcome {
        for statement in block {
            match Box::pin(self.statement(statement, value)).await {
                Outcome::Value(next) => value = next,
                other => return other,
            }
        }
        Outcome::Value(value)
    }

    async fn statement(&self, statement: &Statement, value: u64) -> Outcome {
        let (unchanged, catches_errors) = (Outcome::Value(value), self.case.call.borrow().catches_errors);
        match statement {
            Statement::Run(step) => {
                let outcome = step::run(self, *step, value, step.is_optional).await;
                if step.is_optional { unchanged } else { unchanged.and(outcome) }
            }
            Statement::Try(step, fallback) => match step::run(self, *step, value, catches_errors).await {
                Outcome::Failed if !catches_errors => Outcome::Failed,
                Outcome::Failed | Outcome::Declined(_) => self.block(fallback, value).await,
                result => unchanged.and(result),
            },
            Statement::Loop(step) => self.block(&step.rounds(value), value).await,
            Statement::If(arms) => self.block(&arms[value as usize % 2], value).await,
            Statement::Outside(arms) => self.block(&arms[self.variant.outside], value).await,
            Statement::Fork([left, right]) => {
                self.flush().await;
                self.forks.update(|count| count + 1);
                let (left, right) = join(self.block(left, value), self.block(right, value)).await;
                self.forks.update(|count| count - 1);
                left.and(right)
            }
            Statement::Decline => Outcome::Declined(value),
        }
    }

    /// Records the outcome, or else suspends the request. True if it was recorded.
    async fn end(&self, outcome: Outcome) -> bool {
        self.case.call.borrow_mut().has_declined |= matches!(outcome, Outcome::Declined(_));
        // Outside durable functions, this check is the SDK's.
        let mut earlier = self.grant["earlier_steps"].as_array().into_iter().flatten();
        let has_skipped = !self.is_durable() && earlier.any(|step| !self.reached.borrow().contains(&step["key"]));
        let (mut report, mut suspend) = (self.owner(), self.owner());
        if let Some(outcome) = encode(outcome).filter(|_| !self.is_broken.get() && !has_skipped) {
            (report["outcome"], report["claim"], report["proof"]) =
                (outcome, self.claim.clone(), self.grant["proof"].clone());
            report["reads"] = self.reads.borrow().clone().into();
            let Some(answer) = self.write("complete", &report).await else {
                if !self.is_broken.get() {
                    self.report_later(report);
                }
                return false;
            };
            if answer["state"] == "completed" {
                self.case.note_answer(&answer, &report["outcome"]);
                return true;
            }
            suspend["reason"] = answer["detail"].clone();
        }
        self.flush().await;
        (suspend["in_flight"], suspend["ended"]) = (true.into(), true.into());
        self.functions.shop.post("suspend", suspend).await;
        false
    }

    /// Sends a call together with the results that were held back. Returns its answer or its error.
    pub async fn write(&self, method: &str, body: &Value) -> Option<Value> {
        let (mut body, reads) = (body.clone(), self.reads.borrow().clone());
        body["reads"] = reads.clone().into();
        let answer = self.write_after_completion(method, &body).await?;
        if answer["code"].is_null() {
            self.reads.borrow_mut().retain(|read| !reads.contains(read));
        }
        Some(answer)
    }

    async fn write_after_completion(&self, method: &str, body: &Value) -> Option<Value> {
        let shop = &self.functions.shop;
        if let Some(report) = self.held_back.take() {
            let mut joint = body.clone();
            for member in ["record", "fence", "outcome", "receipt_fence"] {
                joint["after"][member] = report[member].clone();
            }
            let answer = shop.ask_validly(method, joint).await;
            if answer.as_ref().is_some_and(|answer| answer["code"].is_null()) {
                return answer;
            }
            self.held_back.set(Some(report));
            self.flush().await;
        }
        if self.is_broken.get() { None } else { shop.ask_validly(method, body.clone()).await }
    }

    /// Reports a step's outcome, or holds it back.
    pub async fn complete_step(&self, report: Value) {
        self.held_back.set(Some(report));
        if !self.is_durable() || self.is_nested() || self.forks.get() > 0 || self.functions.shop.one_in(4) {
            self.flush().await;
        }
    }

    async fn flush(&self) {
        let Some(report) = self.held_back.take().filter(|_| !self.is_dead.get()) else { return };
        let answer = self.functions.shop.ask_validly("complete", report.clone()).await;
        if answer.is_none() {
            self.report_later(report);
        }
        if answer.is_none_or(|answer| answer["state"] != "completed") {
            self.is_broken.set(true);
        }
    }

    fn report_later(&self, report: Value) {
        let functions = Rc::clone(&self.functions);
        spawn_local(async move {
            for _ in 0..REPORTS_MAX {
                pause(2_000).await;
                if functions.shop.ask_validly("complete", report.clone()).await.is_some() {
                    return;
                }
            }
        });
    }
}

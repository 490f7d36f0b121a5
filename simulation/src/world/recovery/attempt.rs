//! A handler. It acts only within its lease and never reports anything false, but it runs whenever a claim is granted.

use std::rc::Rc;

use serde_json::{Value, json};
use tokio::task::spawn_local;

use super::{EXPORT, Operation, Shop, id, number, pause, resolver, text};
use crate::{
    fault::FaultKind,
    history::Name,
    orders::{FORGED_FENCE, Kind, Request},
};

/// How often an outcome is sent again in the background.
const REPORTS_MAX: u32 = 4;

/// How an attempt ends.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Ending {
    Success,
    /// A success that is reported only after the lease has lapsed.
    Slow,
    /// The handler returns an error. A charge or a commit may still be on its way.
    Error,
    /// The caller stops waiting for a handler that is still running.
    Timeout,
    /// The owner reports nothing, and acts as late as it may.
    Silence,
    /// The handler gives up before it sends anything.
    Unsent,
    /// The same, reported only after the lease has lapsed.
    Stalled,
}

fn draw_ending(shop: &Shop, operation: Operation, always_fails: bool) -> Ending {
    use Ending::{Error, Silence, Slow, Stalled, Success, Timeout, Unsent};
    if operation == EXPORT {
        shop.choose(&[Silence, Silence, Timeout])
    } else if always_fails {
        Error
    } else if shop.draw(0..1_000) < u64::from(shop.setting.options.rate(FaultKind::HandlerFailure)) {
        shop.choose(&[Error, Error, Timeout, Silence, Unsent, Unsent, Stalled, Slow, Slow])
    } else {
        Success
    }
}

pub struct Attempt<'a> {
    pub shop: &'a Rc<Shop>,
    pub operation: Operation,
    pub name: &'a Name,
    pub claim: Value,
    pub answer: Value,
    pub amount: u64,
    /// Its code is not safe to repeat, whatever the record's method is.
    pub must_not_repeat: bool,
}

impl Attempt<'_> {
    /// Runs the handler, and returns the answer to its report.
    pub async fn run(&self, always_fails: bool, mut lease_end: u64) -> Option<Value> {
        let Self { shop, operation, name, .. } = *self;
        let ending = draw_ending(shop, operation, always_fails);
        let fence = &self.answer["fence"];
        if self.answer["recovering"] == true {
            shop.setting.fired.hit(FaultKind::HandlerFailure);
        }
        if self.claim["staged"] == true {
            if self.answer["phase"] == "staged" && shop.one_in(2) {
                self.lose_begin();
                return None;
            }
            // A checkpoint begins an attempt too, and the next one inherits it.
            match number(fence) % 2 {
                0 => shop.call("begin", name, json!({"fence": fence})).await?,
                _ => shop.call("checkpoint", name, json!({"fence": fence, "name": "begun"})).await?,
            };
        }
        if shop.one_in(8) {
            self.claim_again_within().await;
        }
        if ending == Ending::Silence && operation != EXPORT {
            for _ in 0..shop.draw(0..4) {
                pause(operation.lease_ms / 2).await;
                lease_end = shop.now() + operation.lease_ms;
                shop.call("renew", name, json!({"fence": fence})).await?;
            }
        }
        let release = json!({"fence": fence, "evidence": "nothing was sent"});
        if ending == Ending::Stalled {
            let (shop, name) = (Rc::clone(shop), name.clone());
            spawn_local(async move {
                pause(operation.lease_ms).await;
                resolver::settle(&shop, operation, &name).await;
                shop.call("release", &name, release).await
            });
            return None;
        }
        if ending == Ending::Unsent || shop.now() >= lease_end {
            return shop.call("release", name, release).await;
        }
        self.act(ending, lease_end).await;
        if ending == Ending::Silence {
            return None;
        }
        let is_done = shop.order(name).effects().iter().any(|effect| effect.ends <= shop.now());
        if ending == Ending::Slow && is_done {
            self.report_later(operation.lease_ms + shop.choose(&[0, 500, 1_500, 7_000]));
            return None;
        }
        if ending == Ending::Success && is_done {
            let answer = shop.call("complete", name, self.report()).await;
            if answer.is_none() {
                self.report_later(0);
            }
            return answer;
        }
        if shop.one_in(8) {
            self.forge_report().await;
        }
        let ended = ending != Ending::Timeout && self.answer["on_failure"].is_string();
        shop.call("suspend", name, json!({"fence": fence, "in_flight": true, "ended": ended.then_some(true)})).await
    }

    fn report(&self) -> Value {
        let Self { answer, claim, .. } = self;
        json!({"fence": answer["fence"], "outcome": {"status": 201}, "claim": claim, "proof": answer["proof"]})
    }

    /// Keeps the outcome until it is recorded, as a client library does.
    fn report_later(&self, after_ms: u64) {
        let (shop, name, report) = (Rc::clone(self.shop), self.name.clone(), self.report());
        spawn_local(async move {
            pause(after_ms).await;
            for _ in 0..REPORTS_MAX {
                if shop.call("complete", &name, report.clone()).await.is_some() {
                    return;
                }
                pause(2_000).await;
            }
        });
    }

    /// Somebody who never owned the key reports on it, with the proof of another fence.
    async fn forge_report(&self) {
        let mut report = self.report();
        (report["record"], report["fence"]) = (id(self.name), FORGED_FENCE.to_string().into());
        let answer = self.shop.post("complete", report).await;
        assert!(answer.is_none(), "R25: a fence that was never granted has completed {}", self.name);
    }

    /// An inner layer claims the same key. If the lease has lapsed meanwhile, it may get a grant that nobody uses.
    async fn claim_again_within(&self) {
        let mut claim = self.claim.clone();
        (claim["within"], claim["attempt_id"]) = (self.claim["attempt_id"].clone(), self.shop.attempt_id().into());
        claim["wait_ms"] = 0.into();
        self.shop.post("claim", claim).await;
    }

    /// The `begin` is lost on its way. The owner can't know that, and suspends the record after its lease has lapsed.
    fn lose_begin(&self) {
        let (shop, name, fence) = (Rc::clone(self.shop), self.name.clone(), self.answer["fence"].clone());
        let after_ms = self.operation.lease_ms + shop.draw(0..2_000);
        spawn_local(async move {
            pause(after_ms).await;
            shop.call("suspend", &name, json!({"fence": fence})).await
        });
    }

    /// Sends the request that the declared method promises, and waits for as long as the handler would.
    async fn act(&self, ending: Ending, lease_end: u64) {
        let shop = self.shop;
        let kind = match self.claim["on_failure"].as_str().or(self.answer["on_failure"].as_str()) {
            _ if self.must_not_repeat => Kind::Charge,
            Some("resend") => Kind::KeyedCharge,
            Some("retry") => Kind::Job,
            Some("receipt") => Kind::Transaction,
            _ => Kind::Charge,
        };
        let (sent, waits_ms, longest_ms) = (shop.now(), shop.draw(20..100), self.operation.request_ms_max());
        let ends = match (ending, kind) {
            (Ending::Success | Ending::Slow, _) | (Ending::Error, Kind::Job) => sent + waits_ms / 2,
            (Ending::Silence, _) => lease_end + longest_ms,
            _ => sent + shop.choose(&[waits_ms / 2, longest_ms / 2, longest_ms]),
        };
        let fails = !matches!(ending, Ending::Success | Ending::Slow) && shop.one_in(3);
        let (downstream_key, position) = (text(&self.answer["downstream_key"]), number(&self.answer["fence"]));
        let request = Request { kind, downstream_key, amount: self.amount, position, sent, ends, fails };
        shop.order(self.name).requests.push(request);
        pause(waits_ms).await;
    }
}

//! Calls with three fixed steps. Each step counts as a separate order, so the orders' checks apply to it too.
//!
//! The request's handler takes no care at all: it ignores its lease, answers while steps are open, and releases or
//! suspends as it likes. Only the store keeps each effect to once.

use std::rc::Rc;

use semel_core::id::Time;
use semel_storage::backup::manifest::time_text;
use serde_json::{Value, json};
use tokio::task::spawn_local;

use super::{
    CHARGE, CHECKOUT, MAIL, Operation, ROW, SERVICES, Shop, attempt::Attempt, fingerprints, id, pause, record_in, text,
};
use crate::{
    fault::FaultKind,
    history::Name,
    orders::{LONG_KEY_LIFE_MS, OLD_SCHEME, Order, Part, new_name},
    world::interpose,
};

const CLAIMS_MAX: usize = 14;
const AMOUNT: u64 = 100;

/// Retries a new request until it completes, or until its caller gives up and leaves it to [`finish`].
pub async fn place(shop: Rc<Shop>) {
    let name = CHECKOUT.record(format!("cart-{}", shop.orders.borrow().len()));
    let created_at = shop.one_in(2).then(|| interpose::date_ms(shop.now()));
    let order = Order { service: SERVICES[0], created_at, part: Part::Request, ..Order::default() };
    shop.orders.borrow_mut().insert(name.clone(), order);
    let is_mail_optional = shop.one_in(2);
    for _ in 0..shop.choose(&[1, CLAIMS_MAX, CLAIMS_MAX]) {
        if run(&shop, &name, is_mail_optional).await {
            return;
        }
        pause(shop.choose(&[50, 600, 2_500])).await;
    }
}

/// Finishes a request that nobody retries, by running it like a retry. Sometimes it first tries to free the key.
pub async fn finish(shop: &Rc<Shop>, name: &Name, record: &Value) {
    if shop.one_in(3) {
        let mut verdict = json!({"version": record["version"], "verdict": "no_effect", "evidence": "no charge"});
        verdict["services"] = json!([SERVICES[0]]);
        shop.call("resolve", name, verdict).await;
    }
    let (shop, name) = (Rc::clone(shop), name.clone());
    spawn_local(async move { run(&shop, &name, true).await });
}

/// One attempt, by either release. True if the request is finished.
async fn run(shop: &Rc<Shop>, name: &Name, is_mail_optional: bool) -> bool {
    let may_rename = !shop.setting.options.has(FaultKind::Restore);
    let named = if may_rename && shop.one_in(3) { new_name(name) } else { name.clone() };
    let created_at = shop.order(name).created_at;
    let claim = json!({
        "record": id(&named),
        "fingerprints": fingerprints(AMOUNT, OLD_SCHEME),
        "formerly": (named != *name).then(|| json!([{"operation": name.operation, "key": name.key}])),
        "never_retake": true,
        "created_at": created_at.map(|at| time_text(Time(at))),
        "attempt_id": shop.attempt_id(),
        "lease_ms": CHECKOUT.lease_ms,
        "steps": true,
        "durable": true,
        "service": SERVICES[0],
        "kept_request": AMOUNT.to_string(),
    });
    let answer = shop.call("claim", &named, claim.clone()).await.unwrap_or_default();
    if answer["answer"] != "new" {
        return answer["answer"] == "completed";
    }
    let request = Request { shop: Rc::clone(shop), name: record_in(&answer).unwrap_or(named), answer };
    if shop.one_in(8) {
        // It stalls, and goes on when another attempt may have taken over.
        spawn_local(async move {
            pause(CHECKOUT.lease_ms + request.shop.draw(0..2_000)).await;
            request.handle(claim, is_mail_optional).await
        });
        return false;
    }
    request.handle(claim, is_mail_optional).await
}

/// An attempt at a request.
struct Request {
    shop: Rc<Shop>,
    name: Name,
    answer: Value,
}

impl Request {
    async fn handle(&self, claim: Value, is_mail_optional: bool) -> bool {
        let (shop, fence) = (&self.shop, &self.answer["fence"]);
        let is_done = self.step(ROW, "receipt", false).await && {
            let (charge, mail) = (self.step(CHARGE, "resend", false), self.step(MAIL, "hold", is_mail_optional));
            // Side by side, or one after the other.
            let (charged, mailed) = if shop.one_in(3) {
                tokio::join!(charge, mail)
            } else if charge.await {
                (true, mail.await)
            } else {
                (false, false)
            };
            charged && (mailed || is_mail_optional)
        };
        let (method, body) = match (is_done, shop.draw(0..6)) {
            (_, 0) => return false,
            (_, 1) => ("release", json!({"fence": fence, "evidence": "the handler refused"})),
            (true, 3..) | (false, 5) => {
                let proof = &self.answer["proof"];
                ("complete", json!({"fence": fence, "outcome": {"status": 201}, "claim": claim, "proof": proof}))
            }
            _ => ("suspend", json!({"fence": fence, "in_flight": true, "ended": true})),
        };
        shop.call(method, &self.name, body).await.is_some_and(|record| record["state"] == "completed")
    }

    /// True if the step has a result.
    async fn step(&self, operation: Operation, method: &str, is_optional: bool) -> bool {
        let shop = &self.shop;
        let name = operation.record(text(&self.answer["downstream_key"]));
        let request = Box::new(crate::orders::old_name(&self.name));
        shop.orders.borrow_mut().entry(name.clone()).or_insert_with(|| Order {
            service: SERVICES[0],
            effect_ms_max: operation.effect_ms_max,
            has_long_key_life: true,
            created_at: None,
            resolve_from: shop.now() + shop.choose(&[0, 5_000]),
            part: Part::Step(request),
            ..Order::default()
        });
        // A step that a lost report records has its own windows until its request runs again.
        let window_s = (!shop.setting.options.has(FaultKind::Restore)).then_some(1);
        let lease_end = shop.now() + operation.lease_ms;
        let claim = json!({
            "record": id(&name),
            "fingerprints": fingerprints(AMOUNT, OLD_SCHEME),
            "attempt_id": shop.attempt_id(),
            "lease_ms": operation.lease_ms,
            "on_failure": method,
            "resend_for_s": (method == "resend").then_some(LONG_KEY_LIFE_MS / 1_000),
            "replay_s": window_s,
            "evidence_s": window_s,
            "service": SERVICES[0],
            "step_of": {"record": id(&self.name), "fence": self.answer["fence"], "optional": is_optional},
        });
        let answer = shop.call("claim", &name, claim.clone()).await.unwrap_or_default();
        if answer["answer"] != "new" {
            return answer["answer"] == "completed";
        }
        let attempt = Attempt { shop, operation, name: &name, claim, answer, amount: AMOUNT, must_not_repeat: false };
        attempt.run(false, lease_end).await.is_some_and(|record| record["state"] == "completed")
    }
}

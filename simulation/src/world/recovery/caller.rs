//! The callers of an order. The shop's new release has renamed its operations and has a stricter fingerprint.

use std::rc::Rc;

use semel_core::id::Time;
use semel_storage::backup::manifest::time_text;
use serde_json::{Value, json};

use super::{
    CLICK, EXPORT, INVITE, Operation, REFUND, SERVICES, Shop, attempt::Attempt, fingerprints, id, number, pause,
    record_in, resolver,
};
use crate::{
    fault::FaultKind,
    history::Name,
    orders::{ATTEMPTS_MAX, EVIDENCE_MS, NEW_SCHEME, OLD_SCHEME, Order, covered, new_name},
    world::interpose,
};

/// Enough to pass `attempts_max`.
const CLAIMS_MAX: usize = 2 * ATTEMPTS_MAX;
/// A duplicate window that outlasts every run, s.
const WINDOW_S: u64 = 600;

/// Sends a new order under its first name, or under both: in either sequence, or at once.
pub async fn place_order(shop: Rc<Shop>, operation: Operation) {
    let name = operation.record(format!("order-{}", shop.orders.borrow().len()));
    let service = shop.choose(&SERVICES);
    let resolve_from = shop.now() + shop.choose(&[0, 0, 5_000, 12_000]);
    let is_renamed = operation.is_renamed && !shop.one_in(4);
    let (effect_ms_max, created_at) = (operation.effect_ms_max, shop.one_in(2).then(|| interpose::date_ms(shop.now())));
    let order = Order { service, resolve_from, is_renamed, effect_ms_max, created_at, ..Order::default() };
    shop.orders.borrow_mut().insert(name.clone(), order);
    shop.order(&name).has_long_key_life =
        operation == REFUND || (shop.setting.options.has(FaultKind::Restore) && service == SERVICES[0]);
    let method = draw_method(&shop, operation);
    let old = Caller { shop: &shop, operation, name: &name, service, method, is_second: false };
    if !is_renamed && operation != CLICK {
        return old.retry(0).await;
    }
    let new = Caller { is_second: true, ..old };
    let (first, second) = shop.choose(&[(old, new), (new, old)]);
    tokio::join!(first.retry(0), second.retry(shop.choose(&[0, 1_000, 2 * EVIDENCE_MS])));
}

/// None: the claim declares no method.
fn draw_method(shop: &Shop, operation: Operation) -> Option<&'static str> {
    match operation {
        EXPORT => Some("retry"),
        REFUND | INVITE => None,
        _ => shop.choose(&[None, Some("hold"), Some("resend"), Some("resend"), Some("retry"), Some("receipt")]),
    }
}

#[derive(Clone, Copy)]
struct Caller<'a> {
    shop: &'a Rc<Shop>,
    operation: Operation,
    /// The order's old name.
    name: &'a Name,
    service: &'static str,
    method: Option<&'static str>,
    /// It uses the order's other name.
    is_second: bool,
}

impl Caller<'_> {
    fn is_new_release(&self) -> bool {
        self.is_second && self.operation.is_renamed
    }

    fn named(&self) -> Name {
        if self.is_second { new_name(self.name) } else { self.name.clone() }
    }

    /// Claims the key until it completes or the caller gives up.
    async fn retry(mut self, after_ms: u64) {
        let Self { shop, operation, .. } = self;
        pause(after_ms).await;
        let named = self.named();
        let (redeploys, always_fails) = (shop.one_in(3), shop.one_in(3));
        let retry_ms = shop.choose(&[50, 1_500]);
        let claims = if operation != EXPORT && shop.one_in(6) { 1 } else { CLAIMS_MAX };
        for _ in 0..claims {
            if self.may_be_forgotten() {
                return;
            }
            let cents = u64::from(self.is_new_release() && shop.one_in(5));
            let amount = if operation != CLICK && shop.one_in(12) { 200 } else { 100 + cents };
            shop.order(self.name).is_reused |= amount != 100;
            let lease_end = shop.now() + operation.lease_ms;
            let claim = self.claim(amount);
            let answer = shop.call("claim", &named, claim.clone()).await.unwrap_or_default();
            match answer["answer"].as_str() {
                Some("new") => {
                    let name = record_in(&answer).unwrap_or_else(|| named.clone());
                    let may_follow = self.is_second || operation == CLICK;
                    assert!(may_follow || name == named, "R23: old code can't report on {name}, but owns it");
                    let must_not_repeat = operation == INVITE && self.is_second;
                    let attempt = Attempt { shop, operation, name: &name, claim, answer, amount, must_not_repeat };
                    if attempt.run(always_fails, lease_end).await.is_some_and(|record| record["state"] == "completed") {
                        return;
                    }
                    self.after_failure().await;
                }
                Some("completed") => return,
                Some("in_progress") => {}
                Some(_) if shop.one_in(3) => return,
                _ => pause(1_500).await,
            }
            if redeploys && shop.one_in(2) {
                let next = draw_method(shop, operation);
                shop.order(self.name).is_redeployed |= next != self.method;
                self.method = next;
            }
            pause(shop.draw(retry_ms / 2..retry_ms)).await;
        }
    }

    /// Semel assumes that retries end before the evidence window does.
    fn may_be_forgotten(&self) -> bool {
        let order = self.shop.order(self.name);
        order.is_renamed
            && order.reported_at.is_some_and(|at| self.shop.now() + self.operation.lease_ms > at + EVIDENCE_MS)
    }

    async fn after_failure(&self) {
        let Self { shop, operation, name, .. } = *self;
        if shop.one_in(3) {
            // As a proxy does when the retry arrives. The old name may be a reservation.
            resolver::settle(shop, operation, name).await;
        } else if self.service == SERVICES[1] && operation != EXPORT && shop.one_in(4) {
            self.claim_as_stranger().await;
        }
    }

    /// A third service uses the same key. It has another provider, so it must not continue this order's attempts.
    async fn claim_as_stranger(&self) {
        let Self { shop, name, .. } = *self;
        let claim = Caller { service: "billing", is_second: false, ..*self }.claim(100);
        if let Some(answer) = shop.call("claim", name, claim).await.filter(|answer| answer["answer"] == "new") {
            shop.order(name).foreign_fences.push(number(&answer["fence"]));
            let name = &record_in(&answer).unwrap_or_else(|| name.clone());
            shop.call("release", name, json!({"fence": answer["fence"], "evidence": "nothing was sent"})).await;
        }
    }

    fn claim(&self, amount: u64) -> Value {
        let Self { shop, operation, name, service, method, .. } = *self;
        let is_new_release = self.is_new_release();
        // Such a claim has none of the options for recovery.
        let is_old_client = method.is_none() && service == SERVICES[0] && !is_new_release && operation != CLICK;
        let created_at = shop.order(name).created_at.filter(|_| !is_old_client);
        let window_s = shop.order(name).is_renamed.then_some(EVIDENCE_MS / 1_000);
        let key_life_s = shop.order(name).key_life_ms() / 1_000;
        let former = json!({
            "operation": name.operation,
            "key": name.key,
            "fingerprints": fingerprints(amount, OLD_SCHEME),
            "keep_fingerprints": covered(amount, OLD_SCHEME) == amount,
            "shared": shop.one_in(2),
        });
        let content = json!({"operation": name.operation, "key": format!("same-{}", name.key), "window_s": WINDOW_S});
        json!({
            "record": id(&self.named()),
            "created_at": created_at.map(|at| time_text(Time(at))),
            "fingerprints": fingerprints(amount, if is_new_release { NEW_SCHEME } else { OLD_SCHEME }),
            "formerly": if operation == CLICK { Some([content]) } else { is_new_release.then_some([former]) },
            "replay_s": window_s,
            "evidence_s": window_s,
            "attempt_id": shop.attempt_id(),
            "lease_ms": operation.lease_ms,
            "wait_ms": operation.lease_ms / 3,
            "staged": shop.one_in(5),
            "on_failure": method,
            "resend_for_s": (method == Some("resend")).then_some(key_life_s),
            "service": (!is_old_client).then_some(service),
            "kept_request": (!is_old_client).then(|| amount.to_string()),
        })
    }
}

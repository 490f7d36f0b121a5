//! Customers who give up: a cancellation races a route's request and its retries. If it wins, no effect may start.

use std::{cell::Cell, rc::Rc};

use semel_core::id::hex;
use serde_json::{Value, json};
use sha2::{Digest, Sha256};

use super::{Shop, fingerprints, pause};
use crate::{
    orders::{NEW_SCHEME, TENANT},
    world::restores::Shelf,
};

/// The path as it is sent, and as entry points fold it.
const SENT: &str = "POST /Carts/007";
const FOLDED: &str = "POST /carts/7";
const STEP: &str = "cart-charge";
const USER: &str = "ann";

/// Races a cancellation against a request for as long as the run goes on.
pub async fn run(shop: Rc<Shop>, shelf: Rc<Shelf>) {
    for round in (0..).take_while(|_| shop.goes_on()) {
        let (key, losses) = (format!("cart-{round}"), shelf.losses.get());
        let cart = Cart { shop: &shop, key: &key, effects: Cell::new(0) };
        let (_, (), answer) = tokio::join!(cart.request(0..60), cart.retry_late(), cart.cancel());
        let found = shop.post("find", json!({"tenant": TENANT, "text": format!("order {round}")})).await;
        let status = shop.post("key-status", json!({"record": cart.id(SENT, USER)})).await.unwrap_or_default();
        // A restore may lose a cancellation like any write, and an operator may end its quarantine too early.
        if shelf.losses.get() == losses {
            let (effects, state) = (cart.effects.get(), &answer["state"]);
            assert!(state != "cancelled" || effects == 0, "R36, R37: {key} is cancelled, and had {effects} effects");
            assert!(state != "cancelled" || status["state"] != "not_started", "R37: {key} is no longer cancelled");
            assert!(state != "not_started", "R36: a cancellation of {key} neither won nor lost");
            if let Some(found) = found.filter(|_| status["state"] == "completed") {
                assert!(found["records"][0]["record"]["key"] == key, "R38: {key} is not found by its label: {found}");
            }
        }
        pause(shop.draw(500..3_000)).await;
    }
}

struct Cart<'a> {
    shop: &'a Shop,
    key: &'a str,
    effects: Cell<u32>,
}

impl Cart<'_> {
    fn id(&self, operation: &str, principal: &str) -> Value {
        json!({"tenant": TENANT, "principal": principal, "operation": operation, "key": self.key})
    }

    async fn cancel(&self) -> Value {
        pause(self.shop.draw(0..250)).await;
        let record = self.id(self.shop.choose(&[SENT, FOLDED]), USER);
        self.shop.post("cancel", json!({"record": record, "reason": "paid by invoice"})).await.unwrap_or_default()
    }

    async fn retry_late(&self) {
        self.request(300..1_500).await;
    }

    /// Sends the request as middleware does, or as the proxy does, which names the record by the path as sent.
    async fn request(&self, delay_ms: std::ops::Range<u64>) -> Option<()> {
        let shop = self.shop;
        pause(shop.draw(delay_ms)).await;
        let hashed = hex(&Sha256::digest(USER));
        let canonical = json!({"operation": FOLDED, "principal": hashed, "key": self.key, "optional": true});
        let named = if shop.one_in(2) { self.id(FOLDED, &hashed) } else { self.id(SENT, USER) };
        let number = self.key.trim_start_matches("cart-");
        let has_steps = number.ends_with(['0', '3', '6']);
        let mut claim = json!({
            "record": named,
            "formerly": [canonical],
            "fingerprints": fingerprints(100, NEW_SCHEME),
            "attempt_id": shop.attempt_id(),
            "labels": {"order": number},
            "lease_ms": 1_000,
        });
        let is_begun = !has_steps && shop.one_in(3);
        if has_steps {
            (claim["steps"], claim["durable"], claim["kept_request"]) = (true.into(), true.into(), "[]".into());
        } else {
            claim["staged"] = (!is_begun).into();
        }
        let answer = shop.post("claim", claim).await.filter(|answer| answer["answer"] == "new")?;
        let record = if answer["record"].is_object() { &answer["record"] } else { &named };
        let owner = json!({"record": record, "fence": answer["fence"]});
        pause(shop.draw(0..150)).await;
        if has_steps {
            self.step(&answer, &owner).await?;
        } else {
            if !is_begun {
                shop.post("begin", owner.clone()).await?;
            }
            self.effects.set(self.effects.get() + 1);
        }
        pause(shop.draw(0..150)).await;
        self.complete(owner).await
    }

    async fn step(&self, request: &Value, owner: &Value) -> Option<()> {
        let record = json!({"tenant": TENANT, "operation": STEP, "key": request["downstream_key"]});
        let claim = json!({
            "record": record,
            "fingerprints": fingerprints(100, NEW_SCHEME),
            "attempt_id": self.shop.attempt_id(),
            "on_failure": "hold",
            "step_of": owner,
        });
        let answer = self.shop.post("claim", claim).await.filter(|answer| answer["answer"] == "new")?;
        self.effects.set(self.effects.get() + 1);
        self.complete(json!({"record": record, "fence": answer["fence"]})).await
    }

    async fn complete(&self, mut owner: Value) -> Option<()> {
        owner["outcome"] = json!({"status": 201, "headers": {"location": format!("/receipts/r-{}", self.key)}});
        owner["labels"] = json!({"charge": format!("ch-{}", self.key)});
        self.shop.post("complete", owner).await.map(drop)
    }
}

//! Orders that write a receipt and then ship once, and that are sent again after a restore (R40, R42 and R43).
//!
//! No order may ship twice, even if the operator has ended the quarantine too early.

use std::rc::Rc;

use serde_json::{Value, json};

use super::{Shop, fingerprints, pause};
use crate::{
    orders::{NEW_SCHEME, TENANT},
    world::{host::ADMIN_PORT, operator, restores::Shelf},
};

/// How many of the orders before a loss are sent again.
const REPEATED_MAX: usize = 8;

#[derive(Default)]
struct Shipment {
    key: String,
    /// The fence in its receipt.
    receipt: Option<Value>,
    /// The report of the step that has shipped it.
    report: Option<Value>,
    /// The database has lost its receipt, so only a quarantine protects it.
    is_unprotected: bool,
}

/// Places orders, and repeats some after each restore, for as long as the run goes on.
pub async fn run(shop: Rc<Shop>, shelf: Rc<Shelf>) {
    let (mut placed, mut lost, mut losses) = (Vec::<Shipment>::new(), Vec::new(), 0);
    let loses_receipts = shop.one_in(3);
    while shop.goes_on() {
        pause(shop.draw(500..2_000)).await;
        if shelf.is_waiting.get() {
            continue;
        }
        if losses != shelf.losses.get() {
            losses = shelf.losses.get();
            lost = placed.split_off(placed.len().saturating_sub(REPEATED_MAX));
            for shipment in lost.iter_mut().filter(|_| loses_receipts) {
                (shipment.receipt, shipment.is_unprotected) = (None, true);
            }
        }
        if losses > 0
            && !loses_receipts
            && shop.one_in(3)
            && let Some(node) = shop.node.get()
        {
            let address = format!("n{node}:{ADMIN_PORT}");
            drop(operator::ask(&shop.net, &address, "POST /v1/admin/trust_receipts", "{}").await);
        }
        let repeated = lost.pop_if(|_| shelf.is_sure.get() || shop.one_in(4));
        let mut shipment = repeated.unwrap_or_else(|| Shipment { key: shop.attempt_id(), ..Shipment::default() });
        if shop.one_in(3)
            && shipment.report_and_cancel(&shop).await.is_some_and(|answer| answer["state"] == "cancelled")
        {
            assert!(losses != shelf.losses.get(), "R40: {} is cancelled, although its step is recorded", shipment.key);
        }
        shipment.send(&shop).await;
        placed.push(shipment);
    }
}

fn claim(shop: &Shop, operation: &str, key: &Value) -> Value {
    json!({
        "record": {"tenant": TENANT, "operation": operation, "key": key},
        "fingerprints": fingerprints(100, NEW_SCHEME),
        "attempt_id": shop.attempt_id(),
    })
}

impl Shipment {
    fn claim(&self, shop: &Shop) -> Value {
        let mut claim = claim(shop, "shipment", &self.key.clone().into());
        (claim["steps"], claim["durable"], claim["kept_request"]) = (true.into(), true.into(), "[]".into());
        claim
    }

    async fn report_and_cancel(&self, shop: &Shop) -> Option<Value> {
        shop.post("complete", self.report.clone()?).await?;
        shop.post("cancel", json!({"record": self.claim(shop)["record"]})).await
    }

    async fn send(&mut self, shop: &Shop) -> Option<()> {
        let sent = self.claim(shop);
        let request = shop.post("claim", sent.clone()).await.filter(|answer| answer["answer"] == "new")?;
        if self.is_unprotected && request["on_failure"] != "resend" {
            return None;
        }
        let mut owner = json!({"record": sent["record"], "fence": request["fence"]});
        for (operation, method) in [("shipment-row", "receipt"), ("shipment-label", "hold")] {
            let mut step = claim(shop, operation, &request["downstream_key"]);
            (step["on_failure"], step["step_of"]) = (method.into(), owner.clone());
            let answer = shop.post("claim", step.clone()).await?;
            match answer["answer"].as_str()? {
                "new" => shop.post("complete", self.perform(&step, &answer)).await?,
                "completed" => continue,
                _ => return None,
            };
        }
        owner["outcome"] = json!({"status": 201});
        shop.post("complete", owner).await.map(drop)
    }

    /// Runs a step that was granted, and returns its report.
    fn perform(&mut self, step: &Value, answer: &Value) -> Value {
        let mut report = json!({
            "record": step["record"],
            "fence": answer["fence"],
            "outcome": {"status": 200},
            "claim": step,
            "proof": answer["proof"],
        });
        if step["on_failure"] == "receipt" {
            report["receipt_fence"] = self.receipt.get_or_insert_with(|| answer["fence"].clone()).clone();
        } else {
            let rule = if self.is_unprotected { "R43" } else { "R42" };
            assert!(self.report.replace(report.clone()).is_none(), "{rule}: {} ships twice", self.key);
        }
        report
    }
}

//! The resolvers of both services. Each reports truthfully what it can see, and leaves it to the store to refuse a
//! record for which that proves nothing.

use std::rc::Rc;

use serde_json::{Value, json};

use super::{OPERATIONS, Operation, SERVICES, Shop, checkout, number, pause, record_in, text};
use crate::{
    history::Name,
    orders::{Inquiry, Kind, Request, TENANT, old_name},
};

/// Settles the indeterminate records for as long as the run goes on.
pub async fn run(shop: Rc<Shop>) {
    while shop.goes_on() {
        pause(shop.draw(1_000..4_000)).await;
        let page = shop.post("list", json!({"tenant": TENANT, "state": "indeterminate"})).await.unwrap_or_default();
        for record in page["records"].as_array().into_iter().flatten() {
            let Some(name) = record_in(record).filter(|name| shop.orders.borrow().contains_key(&old_name(name))) else {
                continue;
            };
            if record["has_steps"] == true {
                checkout::finish(&shop, &old_name(&name), record).await;
                continue;
            }
            let operation = OPERATIONS.into_iter().find(|one| old_name(&name).operation == one.name);
            settle(&shop, operation.expect("the shop made it"), &name).await;
        }
    }
}

/// Has the record's own service look it up. Sometimes any resolver, of either service, comes first.
pub async fn settle(shop: &Shop, operation: Operation, name: &Name) {
    if shop.now() < shop.order(name).resolve_from {
        return;
    }
    let any = Inquiry { service: shop.choose(&SERVICES), is_by_receipt: shop.one_in(2) };
    let own = Inquiry { service: shop.order(name).service, is_by_receipt: false };
    if shop.one_in(3) || resolve(shop, operation, name, any).await.is_none() {
        resolve(shop, operation, name, own).await;
    }
}

/// Returns the answer to the verdict, if it was accepted.
async fn resolve(shop: &Shop, operation: Operation, name: &Name, inquiry: Inquiry) -> Option<Value> {
    let Inquiry { service, is_by_receipt } = inquiry;
    let services = if service == SERVICES[0] { vec![service, ""] } else { vec![service] };
    let (asked_at, may_resend) = (shop.now(), !is_by_receipt && !shop.one_in(3));
    let ask = json!({"actor": service, "services": services, "lease_ms": operation.lease_ms, "resend": may_resend});
    let record = shop.call("investigate", name, ask).await?;
    let wait_ms = record["owner_may_act_ms"].as_u64().expect("an investigation tells the wait");
    let downstream_key = text(&record["downstream_key"]);
    let is_found = shop.order(name).inquire(inquiry, &downstream_key, number(&record["version"]), shop.now());
    let mut verdict =
        json!({"actor": service, "services": services, "version": record["version"], "evidence": "books"});
    if is_found || resend(shop, operation, name, &record, asked_at).await {
        (verdict["verdict"], verdict["outcome"]) = ("completed".into(), json!({"status": 201}));
    } else if is_by_receipt {
        (verdict["verdict"], verdict["basis"]) = ("no_effect".into(), "receipt".into());
    } else if wait_ms == 0 {
        verdict["verdict"] = "no_effect".into();
    } else {
        shop.order(name).resolve_from = shop.now() + wait_ms;
        (verdict["verdict"], verdict["check_again_at"]) = ("unknown".into(), record["since"].clone());
    }
    shop.call("resolve", name, verdict).await
}

/// Sends the kept request again if the store allows it. True if the provider confirmed the charge.
async fn resend(shop: &Shop, operation: Operation, name: &Name, record: &Value, asked_at: u64) -> bool {
    let sent = shop.now();
    if sent >= asked_at + record["resend_ms_left"].as_u64().unwrap_or(0) || record["kept_request"].is_null() {
        return false;
    }
    let is_answered = shop.one_in(3);
    shop.order(name).requests.push(Request {
        kind: Kind::KeyedCharge,
        downstream_key: text(&record["downstream_key"]),
        amount: number(&record["kept_request"]),
        position: number(&record["version"]),
        sent,
        ends: sent + if is_answered { 20 } else { operation.request_ms_max() },
        fails: !is_answered && shop.one_in(3),
    });
    pause(50).await;
    is_answered
}

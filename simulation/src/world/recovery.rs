//! The recovery workload: orders whose handlers often fail, under every `on_failure` method.
//!
//! It uses the HTTP API, so that only the store stands between a retry and a second effect. `caller` claims an order,
//! `attempt` runs its handler, and `resolver` settles what is left open. What they send goes into [`Orders`]. Beside
//! them, `users` sends the same keys for several principals, `checkout` sends requests with steps, and `cancels` gives up on some.
//! `mistakes` makes the mistakes of people, and `shipments` repeats orders with receipts after a restore.
//! `functions` calls generated handlers, and `mailings` runs steps with items.

mod attempt;
mod caller;
mod cancels;
mod checkout;
mod functions;
mod mailings;
mod mistakes;
mod resolver;
mod shipments;
mod users;

use std::{
    cell::{Cell, RefCell, RefMut},
    ops::Range,
    rc::Rc,
    time::Duration,
};

use futures_util::future::join_all;
use rand::{
    RngExt,
    rngs::SmallRng,
    seq::{IndexedRandom, IteratorRandom},
};
use semel_core::refusal::Refusal;
use semel_storage::encryption::EncryptionError;
use serde_json::{Value, json};
use tokio::task::spawn_local;

pub use self::{functions::Functions, mailings::Mailings};
use super::{
    host::{CLIENT_PORT, Slot},
    net::SimNet,
    operator,
    restores::Shelf,
    trace,
};
use crate::{
    fault::FaultKind,
    history::Name,
    orders::{
        self, ATTEMPTS_MAX, CLOCK_SLACK_MS, KEY_LIFE_MS, LONG_KEY_LIFE_MS, LOOKUP_LAG_MS, Order, Orders, TENANT,
        new_name, old_name,
    },
    workload::Setting,
};

/// The first also owns the records that name no service.
const SERVICES: [&str; 2] = ["checkout", "payouts"];
/// Time between two new orders, ms.
const ORDER_INTERVAL_MS: Range<u64> = 400..2_400;
/// How often a call is sent before its caller gives up.
const TRIES_MAX: u32 = 3;
/// The pause before it is sent again, ms.
const RETRY_PAUSE_MS: u64 = 300;

#[derive(Clone, Copy, PartialEq, Eq)]
struct Operation {
    name: &'static str,
    lease_ms: u64,
    effect_ms_max: u64,
    /// A new release knows it under another name.
    is_renamed: bool,
}

/// Its claims declare their method.
const PAY: Operation = Operation { name: "pay", lease_ms: 1_000, effect_ms_max: 2_000, is_renamed: false };
/// Like [`PAY`], but it is being renamed.
const DEPOSIT: Operation = Operation { name: "deposit", is_renamed: true, ..PAY };
/// Its policy declares the method and the resend window, which change during the run. Its new name has no policy, so
/// records keep the old.
const REFUND: Operation = Operation { name: "refund", ..DEPOSIT };
/// Its old handler may repeat and has the policy `retry`. Its new one may not, and has `hold`.
const INVITE: Operation = Operation { name: "invite", ..DEPOSIT };
/// Like [`PAY`], but the user clicks twice, which sends two keys within a duplicate window.
const CLICK: Operation = Operation { name: orders::CLICK, ..PAY };
/// Jobs under `retry` that run long enough to outlast a restore.
const EXPORT: Operation = Operation { name: "export", lease_ms: 6_000, effect_ms_max: 10_000, ..PAY };
/// A request with the three steps below. Without restores, a new release renames it.
const CHECKOUT: Operation = Operation { name: "checkout", lease_ms: 1_500, ..PAY };
const ROW: Operation = Operation { name: "row", ..PAY };
const CHARGE: Operation = Operation { name: "charge", ..PAY };
const MAIL: Operation = Operation { name: "mail", ..PAY };
const OPERATIONS: [Operation; 9] = [PAY, DEPOSIT, REFUND, INVITE, CLICK, EXPORT, ROW, CHARGE, MAIL];

impl Operation {
    /// The longest that a request may take, so that a lookup shows it within `effect_ms_max`.
    fn request_ms_max(self) -> u64 {
        self.effect_ms_max - LOOKUP_LAG_MS - CLOCK_SLACK_MS
    }

    fn record(self, key: String) -> Name {
        Name { tenant: TENANT.to_owned(), operation: self.name.to_owned(), key, ..Name::default() }
    }
}

/// What the tasks of the workload share.
pub struct Shop {
    setting: Rc<Setting>,
    net: SimNet,
    slots: Vec<Rc<Slot>>,
    rng: RefCell<SmallRng>,
    /// The node that answered last.
    node: Cell<Option<u64>>,
    orders: RefCell<Orders>,
    /// While this is set, calls go on after the other clients have ended.
    stays_open: Cell<bool>,
}

impl Shop {
    pub fn new(setting: Rc<Setting>, net: SimNet, slots: Vec<Rc<Slot>>) -> Self {
        let rng = RefCell::new(setting.options.rng("recovery"));
        Self {
            setting,
            net,
            slots,
            rng,
            node: Cell::default(),
            orders: RefCell::default(),
            stays_open: Cell::default(),
        }
    }

    pub fn orders(&self) -> Orders {
        self.orders.borrow().clone()
    }

    /// Places orders for as long as the run goes on.
    pub async fn run(self: Rc<Self>, shelf: Rc<Shelf>) {
        spawn_local(Rc::clone(&self).maintain_policies(Rc::clone(&shelf)));
        spawn_local(resolver::run(Rc::clone(&self)));
        let operations = [PAY, PAY, DEPOSIT, DEPOSIT, REFUND, REFUND, CLICK, CLICK, INVITE];
        spawn_local(users::run(Rc::clone(&self)));
        if self.setting.options.mistakes {
            spawn_local(mistakes::run(Rc::clone(&self), Rc::clone(&shelf)));
            if self.setting.options.lookalikes {
                spawn_local(mistakes::run_lookalikes(Rc::clone(&self), Rc::clone(&shelf)));
            }
            if self.setting.options.has(FaultKind::Restore) {
                spawn_local(shipments::run(Rc::clone(&self), Rc::clone(&shelf)));
            }
        }
        if self.setting.options.cancels {
            spawn_local(cancels::run(Rc::clone(&self), shelf));
        }
        let mut export = spawn_local(caller::place_order(Rc::clone(&self), EXPORT));
        while self.goes_on() {
            if export.is_finished() {
                export = spawn_local(caller::place_order(Rc::clone(&self), EXPORT));
            }
            spawn_local(caller::place_order(Rc::clone(&self), self.choose(&operations)));
            if self.setting.options.checkouts && self.one_in(2) {
                spawn_local(checkout::place(Rc::clone(&self)));
            }
            pause(self.draw(ORDER_INTERVAL_MS)).await;
        }
    }

    /// Sets the policies and starts the renamings, which every backup must hold.
    pub async fn prepare(&self) {
        let is_used = |one: &Operation| self.setting.options.checkouts || ![ROW, CHARGE, MAIL].contains(one);
        join_all(OPERATIONS.into_iter().filter(is_used).map(async |one| {
            let old = one.record("first".to_owned());
            let new = new_name(&old);
            let mut policy = json!({"effect_ms_max": one.effect_ms_max, "lease_ms_default": one.lease_ms});
            if [DEPOSIT, INVITE].contains(&one) {
                self.set_policy(Some(&new.operation), policy.clone()).await;
            }
            if one == INVITE {
                policy["on_failure"] = "retry".into();
            }
            self.set_policy(Some(one.name), policy).await;
            if one.is_renamed {
                let (formerly, fingerprints) =
                    (json!([{"operation": old.operation, "key": old.key}]), fingerprints(0, 1));
                let claim =
                    json!({"record": id(&new), "fingerprints": fingerprints, "formerly": formerly, "staged": true});
                self.insist("claim", claim).await;
            }
        }))
        .await;
    }

    /// Changes the method of [`REFUND`] now and then, and sets `attempts_max` again after a restore.
    async fn maintain_policies(self: Rc<Self>, shelf: Rc<Shelf>) {
        while self.goes_on() {
            let losses = shelf.losses.get();
            self.set_policy(None, json!({"attempts_max": ATTEMPTS_MAX})).await;
            while self.goes_on() && shelf.losses.get() == losses {
                let method = self.choose(&["hold", "resend", "retry"]);
                let policy = json!({"on_failure": method, "resend_for_s": self.choose(&[KEY_LIFE_MS, LONG_KEY_LIFE_MS]) / 1_000});
                self.post("policy/set", json!({"tenant": TENANT, "operation": REFUND.name, "policy": policy})).await;
                pause(self.draw(2_000..10_000)).await;
            }
        }
    }

    async fn set_policy(&self, operation: Option<&str>, policy: Value) {
        self.insist("policy/set", json!({"tenant": TENANT, "operation": operation, "policy": policy})).await;
    }

    /// Repeats a call until it succeeds, which may take until the end of an upgrade.
    async fn insist(&self, method: &str, body: Value) {
        while self.goes_on() && self.post(method, body.clone()).await.is_none() {
            pause(1_000).await;
        }
    }

    async fn call(&self, method: &str, name: &Name, mut body: Value) -> Option<Value> {
        if body.get("outcome").is_some() {
            self.order(name).reported_at.get_or_insert(self.now());
        }
        body["record"] = id(name);
        self.post(method, body).await
    }

    /// None if the call was refused or got no answer.
    async fn post(&self, method: &str, body: Value) -> Option<Value> {
        self.ask_validly(method, body).await.filter(|answer| answer["code"].is_null())
    }

    /// Like [`Self::ask`], for a call that must not be rejected as invalid.
    async fn ask_validly(&self, method: &str, body: Value) -> Option<Value> {
        let may_lack_settings = self.setting.options.has(FaultKind::Restore);
        let answer = self.ask(method, body.clone()).await?;
        assert!(answer["code"] != "invalid_argument" || may_lack_settings, "{body} got {answer}");
        Some(answer)
    }

    /// The answer or the error. None if the call got neither.
    async fn ask(&self, method: &str, body: Value) -> Option<Value> {
        let (request, body) = (format!("POST /v1/{method}"), body.to_string());
        let (rotated, mut met_rotation) = (Refusal::from(EncryptionError::KeyMissing { key_id: 0 }), false);
        for _ in (0..TRIES_MAX).take_while(|_| self.goes_on()) {
            let members = self.slots.iter().filter(|slot| slot.is_member.get()).map(|slot| slot.id);
            let node = self.node.take().or_else(|| members.choose(&mut *self.rng.borrow_mut()))?;
            let answer = operator::ask(&self.net, &format!("n{node}:{CLIENT_PORT}"), &request, &body).await;
            trace::tell(|| format!("shop: {method} {body}: {answer:?}"));
            assert!(!answer.as_ref().is_ok_and(|answer| answer.status == 500), "{body} got {answer:?}");
            // A rotation can overtake one answer. A data key that was removed too early fails the retry too.
            if answer.as_ref().is_ok_and(|answer| answer.body.contains(&*rotated.detail)) {
                assert!(!std::mem::replace(&mut met_rotation, true), "{body} got {answer:?} twice");
            }
            if let Some(answer) = answer.ok().filter(|answer| answer.status < 429) {
                self.node.set(Some(node));
                return serde_json::from_str(&answer.body).ok();
            }
            pause(RETRY_PAUSE_MS).await;
        }
        None
    }

    fn order(&self, name: &Name) -> RefMut<'_, Order> {
        RefMut::map(self.orders.borrow_mut(), |orders| {
            orders.get_mut(&old_name(name)).expect("every record has an order")
        })
    }

    fn attempt_id(&self) -> String {
        format!("00000000-0000-4000-8000-{:012x}", self.draw(0..1 << 48))
    }

    fn goes_on(&self) -> bool {
        (self.setting.goes_on)() || self.stays_open.get()
    }

    fn now(&self) -> u64 {
        self.setting.watch.now() / 1_000
    }

    fn draw(&self, range: Range<u64>) -> u64 {
        self.rng.borrow_mut().random_range(range)
    }

    fn one_in(&self, count: u64) -> bool {
        self.draw(0..count) == 0
    }

    fn choose<T: Copy>(&self, choices: &[T]) -> T {
        *choices.choose(&mut *self.rng.borrow_mut()).expect("there is a choice")
    }
}

async fn pause(ms: u64) {
    tokio::time::sleep(Duration::from_millis(ms)).await;
}

fn id(name: &Name) -> Value {
    json!({"tenant": name.tenant, "operation": name.operation, "key": name.key})
}

fn fingerprints(amount: u64, scheme: u32) -> Value {
    json!([{"scheme": scheme, "digest": format!("{:064x}", orders::covered(amount, scheme))}])
}

/// The record that an answer names, if any.
fn record_in(answer: &Value) -> Option<Name> {
    let id = answer["record"].as_object()?;
    Some(Name {
        tenant: TENANT.to_owned(),
        operation: text(&id["operation"]),
        key: text(&id["key"]),
        ..Name::default()
    })
}

fn text(value: &Value) -> String {
    value.as_str().expect("the answer has this string").to_owned()
}

/// Reads a number that is sent as a string.
fn number(value: &Value) -> u64 {
    text(value).parse().expect("the string is a number")
}

//! Mailings: durable calls whose one step has some tens of items (R75 to R79, and R95).
//!
//! This file has the caller, the provider and the operator, and `worker` runs the attempts. They go on after the faults
//! until every mailing has ended. Whether an item was allowed to start is judged from the log, in `invariants`.

mod worker;

use std::{
    cell::{Cell, RefCell},
    mem::take,
    ops::Range,
    rc::Rc,
};

use futures_util::future::join_all;
use semel_core::id::Time;
use semel_records::data::{Command, FEATURE_LEVEL};
use semel_storage::backup::manifest::time_text;
use serde_json::{Value, json};

use super::{Operation, PAY, Shop, fingerprints, id, number, pause};
use crate::{
    fault::FaultKind,
    log::Log,
    orders::{LONG_KEY_LIFE_MS, NEW_SCHEME, TENANT},
    world::interpose,
};

const CALL: Operation = Operation { name: "mailing", lease_ms: 3_000, ..PAY };
/// The operation of the step and of its items.
const LETTERS: Operation = Operation { name: "letters", lease_ms: 2_000, ..PAY };
/// How many items a mailing has.
const ITEMS: Range<u64> = 15..45;
/// For how long after its start a mailing meets failing providers, dying workers and stops, ms.
const TROUBLE_MS: u64 = 25_000;
/// Within this time after the faults, every mailing has ended, ms. A worker's backoff takes up to a minute at a time.
const SETTLE_MS: u64 = 300_000;

/// What the tasks of this workload share.
pub struct Mailings {
    shop: Shop,
    log: Log,
}

struct Mailing {
    record: Value,
    /// Under `resend`: for how long the provider ignores a repeat, ms.
    window_ms: Option<u64>,
    letters: Vec<Letter>,
    started_at: u64,
    /// When the provider is down, and whether its requests then time out. Otherwise it refuses the connection.
    outage: (Range<u64>, bool),
    /// The step's downstream key, once a worker has seen it.
    prefix: RefCell<Option<String>>,
    /// The last restore after which the operator may have chosen `run`, counted from 1.
    run_after: Cell<usize>,
}

/// An item, and what the provider has on record for it.
struct Letter {
    address: Address,
    /// The last request that the provider has delivered or refused.
    handled: Cell<Option<Handled>>,
    /// The log positions at which the store has shown its outcome.
    shown_at: RefCell<Vec<u64>>,
    is_given_up: Cell<bool>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Address {
    Good,
    Refused,
    /// Every request for it fails without an effect, until the operator declines it.
    Broken,
}

#[derive(Clone, Copy)]
struct Handled {
    fence: u64,
    at: u64,
}

/// What the sender of a request learns.
enum Reply {
    Handled,
    NoEffect,
    Timeout,
}

impl Mailings {
    pub fn new(shop: Shop, log: Log) -> Self {
        shop.rng.replace(shop.setting.options.rng("mailings"));
        shop.stays_open.set(shop.setting.options.mailings > 0);
        Self { shop, log }
    }

    pub fn is_running(&self) -> bool {
        self.shop.stays_open.get()
    }

    /// Sets the policy that every backup must hold.
    pub async fn prepare(&self) {
        let mut policy = json!({"effect_ms_max": LETTERS.effect_ms_max});
        if let Some(replay_s) = self.shop.setting.options.lasting_replay_s() {
            policy["replay_s"] = replay_s.into();
        }
        join_all([CALL, LETTERS].map(|one| self.shop.set_policy(Some(one.name), policy.clone()))).await;
    }

    /// Returns when every mailing has ended, and no restore can bring it back.
    pub async fn run(self: Rc<Self>) {
        let options = &self.shop.setting.options;
        join_all((0..options.mailings).map(async |place| {
            pause(self.shop.draw(0..1 + options.duration_ms * 2 / 3)).await;
            while self.log.level() < FEATURE_LEVEL {
                pause(500).await;
            }
            self.see_through(&Rc::new(self.draw_mailing(place))).await;
        }))
        .await;
        self.shop.stays_open.set(false);
    }

    fn draw_mailing(&self, place: u16) -> Mailing {
        let shop = &self.shop;
        let broken_place = shop.one_in(2).then(|| shop.choose(&[0, 0, 7]));
        let letter = |place| Letter {
            address: match place {
                _ if broken_place == Some(place) => Address::Broken,
                _ if shop.one_in(8) => Address::Refused,
                _ => Address::Good,
            },
            handled: Cell::default(),
            shown_at: RefCell::default(),
            is_given_up: Cell::default(),
        };
        let outage_from = shop.now() + shop.draw(0..6_000);
        Mailing {
            record: id(&CALL.record(format!("mailing-{place}"))),
            window_ms: shop.choose(&[None, None, Some(LONG_KEY_LIFE_MS), Some(3_600_000)]),
            letters: (0..shop.draw(ITEMS)).map(letter).collect(),
            started_at: shop.now(),
            outage: (outage_from..outage_from + shop.choose(&[0, 4_000, 12_000]), shop.one_in(2)),
            prefix: RefCell::default(),
            run_after: Cell::default(),
        }
    }

    /// Starts a mailing, and then lets the operator and a worker look at it in turn.
    async fn see_through(self: &Rc<Self>, mailing: &Rc<Mailing>) {
        let (shop, mut deadline, mut seen_at, mut is_unchecked) = (&self.shop, u64::MAX, None, false);
        loop {
            pause(shop.draw(300..1_200)).await;
            let is_healed = !(shop.setting.is_faulty)();
            if is_healed {
                deadline = deadline.min(shop.now() + SETTLE_MS);
            }
            let call = self.ask("get", json!({"record": mailing.record, "with_outcome": true})).await;
            assert!(shop.now() < deadline, "R77: {} neither ends nor needs a person: {call}", mailing.record);
            if call["code"] == "not_found" {
                let is_lost = |at: u64| self.restores_by(at) < self.log.restores().len();
                assert!(seen_at.is_none_or(is_lost), "R53: {} has vanished", mailing.record);
                let mut claim = self.claim_of(mailing);
                (claim["start"], claim["kept_request"]) = (true.into(), "[]".into());
                self.ask("claim", claim).await;
                is_unchecked = true;
            } else if call["state"] == "completed" {
                mailing.check_result(&call["outcome"]);
                if is_healed {
                    return;
                }
            } else if call["state"].is_string() {
                if take(&mut is_unchecked) && seen_at.is_some_and(|at| self.has_quarantine_ended_since(at)) {
                    // A restore has lost it, and it now looks like a new one. So nobody runs it again.
                    return;
                }
                seen_at.get_or_insert_with(|| number(&call["index"]));
                if self.attend(mailing, &call).await && is_healed {
                    return;
                }
                worker::resume(self, mailing).await;
            }
        }
    }

    fn has_quarantine_ended_since(&self, position: u64) -> bool {
        let steps = self.log.steps();
        let mut since = steps.iter().filter(|step| step.position > position).flat_map(|step| &step.commands);
        since.any(|(command, _)| matches!(command.command(), Command::QuarantineEnded(_)))
    }

    fn claim_of(&self, mailing: &Mailing) -> Value {
        json!({
            "record": mailing.record,
            "fingerprints": fingerprints(0, NEW_SCHEME),
            "attempt_id": self.shop.attempt_id(),
            "lease_ms": CALL.lease_ms,
            "steps": true,
            "durable": true,
            "supports": ["calls", "later"],
        })
    }

    /// Plays the operator. True if an item needs a person, who can't settle it before the run is over.
    async fn attend(&self, mailing: &Mailing, call: &Value) -> bool {
        let shop = &self.shop;
        let order = json!({"record": mailing.record, "reason": "decided on call", "request_id": shop.attempt_id()});
        if matches!(call["held"].as_str(), Some("stopped" | "restored")) {
            let restores = self.log.restores().len();
            assert!(call["held"] == "stopped" || restores > 0, "R79: without a restore, {call}");
            let answer = self.ask("continue", order.clone()).await;
            if answer["detail"].as_str().is_some_and(|detail| detail.contains("--unknown-items")) {
                self.decide(mailing, order).await;
            }
        } else if self.is_in_trouble(mailing) && call["state"] == "in_progress" && shop.one_in(10) {
            self.ask("stop", order).await;
        }
        shop.one_in(3) && self.settle_items(mailing).await
    }

    /// Says what becomes of the unknown items. On its way, the decision may reach any restored cluster.
    async fn decide(&self, mailing: &Mailing, mut order: Value) {
        let runs = self.shop.one_in(2);
        order["unknown_items"] = if runs { "run" } else { "hold" }.into();
        mailing.run_after.update(|was| if runs { usize::MAX } else { was });
        self.ask("continue", order).await;
        mailing.run_after.update(|was| was.min(self.log.restores().len()));
    }

    /// Gives a verdict on each held item, and declines a broken one once nothing else is left.
    async fn settle_items(&self, mailing: &Mailing) -> bool {
        if mailing.prefix.borrow().is_none() {
            return false;
        }
        let places = 0..mailing.letters.len();
        let items = self.batch(places.clone().map(|place| ("get", json!({"record": mailing.item(place)})))).await;
        let is_last = items.iter().filter(|item| item["state"] != "completed").count() == 1;
        let verdicts = places.zip(&items).filter_map(|(place, item)| {
            let is_open = item["state"] == "indeterminate";
            let gives_up = is_last && is_open && mailing.letters[place].address == Address::Broken;
            (gives_up || item["waits_for"] == "person").then(|| self.settle(mailing, place, item, gives_up))
        });
        join_all(verdicts).await;
        // R21: the gap of a restore ends by the fastest clock, and no verdict can say before then that nothing has happened.
        let after_run = time_text(Time(interpose::date_ms(interpose::now() / 1_000_000) + SETTLE_MS / 2));
        self.shop.setting.options.has(FaultKind::ClockJump)
            && !self.log.restores().is_empty()
            && items.iter().any(|item| item["may_act_until"].as_str().is_some_and(|until| *until > *after_run))
    }

    async fn settle(&self, mailing: &Mailing, place: usize, seen: &Value, gives_up: bool) {
        let (record, letter) = (mailing.item(place), &mailing.letters[place]);
        let item = self.ask("investigate", json!({"record": record, "actor": "on call"})).await;
        // R95: a released item has nothing to investigate, and takes its verdict at the version that `get` has shown.
        let item = if gives_up && item["code"] == "not_found" { seen } else { &item };
        let is_handled = letter.handled.get().is_some_and(|handled| handled.at <= self.shop.now());
        let is_delivered = is_handled && letter.address == Address::Good;
        if item["version"].is_null() || (!is_delivered && item["owner_may_act_ms"].as_u64().is_some_and(|ms| ms > 0)) {
            return;
        }
        letter.is_given_up.update(|was| was || gives_up);
        let outcome = (is_handled || gives_up).then(|| letter.outcome());
        let verdict = json!({
            "record": record,
            "version": item["version"],
            "verdict": if outcome.is_some() { "completed" } else { "no_effect" },
            "outcome": outcome,
            "actor": "on call",
            "evidence": "books",
        });
        self.ask("resolve", verdict).await;
    }

    /// Plays the provider for a request that is sent under this fence.
    async fn send(&self, mailing: &Mailing, place: usize, fence: u64) -> Reply {
        let (shop, letter) = (&self.shop, &mailing.letters[place]);
        let (is_in_trouble, (outage, times_out)) = (self.is_in_trouble(mailing), &mailing.outage);
        let is_down = is_in_trouble && outage.contains(&shop.now());
        let (arrives, reply) = match shop.draw(0..30) {
            _ if letter.address == Address::Broken || (is_down && !times_out) => (false, Reply::NoEffect),
            _ if is_down => (shop.one_in(4), Reply::Timeout),
            luck @ 0..2 if is_in_trouble => (luck == 0, Reply::Timeout),
            _ => (true, Reply::Handled),
        };
        let takes_ms = shop.draw(20..400);
        if arrives {
            let is_late = matches!(reply, Reply::Timeout);
            let at = shop.now() + if is_late { shop.draw(0..LETTERS.request_ms_max()) } else { takes_ms };
            self.book(mailing, place, Handled { fence, at });
        }
        pause(takes_ms).await;
        reply
    }

    /// Books a request at the provider. Only `run` excuses a second effect, and only if a restore has lost the first.
    fn book(&self, mailing: &Mailing, place: usize, new: Handled) {
        let letter = &mailing.letters[place];
        if let Some(old) = letter.handled.get() {
            if mailing.window_ms.is_some_and(|window_ms| new.at < old.at + window_ms) {
                return letter.handled.set(Some(Handled { at: old.at.min(new.at), ..old }));
            }
            let restores = self.log.restores();
            let is_lost = |at: &u64| restores.iter().any(|(first, backup)| (backup + 1..*first).contains(at));
            let [earlier, later] = [old.fence.min(new.fence), old.fence.max(new.fence)].map(|at| self.restores_by(at));
            let is_excused =
                earlier < later.min(mailing.run_after.get()) && letter.shown_at.borrow().iter().all(is_lost);
            let (rule, item) = (if earlier < later { "R79" } else { "R75" }, mailing.item(place));
            assert!(is_excused, "{rule}: {item} takes effect under the fences {} and {}", old.fence, new.fence);
        }
        letter.handled.set(Some(new));
    }

    /// How many restores there were up to this log position.
    fn restores_by(&self, position: u64) -> usize {
        self.log.restores().range(..=position).count()
    }

    fn is_in_trouble(&self, mailing: &Mailing) -> bool {
        (self.shop.setting.is_faulty)() && self.shop.now() < mailing.started_at + TROUBLE_MS
    }

    /// The answer or the error, or null if the call got neither.
    async fn ask(&self, method: &str, body: Value) -> Value {
        let answer = self.shop.ask(method, body.clone()).await.unwrap_or_default();
        assert!(answer["code"] != "invalid_argument", "{body} got {answer}");
        answer
    }

    /// The same for each command of a batch.
    async fn batch(&self, commands: impl IntoIterator<Item = (&'static str, Value)>) -> Vec<Value> {
        let commands: Vec<_> = commands.into_iter().collect();
        let items: Vec<_> = commands.iter().map(|&(method, ref body)| json!({method: body})).collect();
        let batch = self.ask("batch", json!({"items": items})).await;
        let answers = commands.iter().enumerate().map(|(at, (method, body))| {
            let item = &batch["items"][at];
            assert!(item["refused"]["code"] != "invalid_argument", "{body} got {item}");
            if item["refused"]["retryable"] == true && item["refused"]["code"] != "wrong_state" {
                return Value::Null;
            }
            item.get(*method).unwrap_or(&item["refused"]).clone()
        });
        answers.collect()
    }
}

impl Mailing {
    fn item(&self, place: usize) -> Value {
        let prefix = self.prefix.borrow().clone().expect("an item comes after its step");
        json!({"tenant": TENANT, "operation": LETTERS.name, "key": format!("{prefix}/{place}")})
    }

    /// Takes note that the store has shown an item as finished in this answer.
    fn note_finished(&self, place: usize, answer: &Value) {
        let letter = &self.letters[place];
        assert!(letter.has_outcome(), "R76: {} counts as finished, but has no outcome", self.item(place));
        letter.shown_at.borrow_mut().push(number(&answer["index"]));
    }

    fn check_result(&self, outcome: &Value) {
        let done = self.letters.iter().filter(|letter| letter.address == Address::Good).count();
        let (record, expected) = (&self.record, result(done, self.letters.len() - done));
        assert!(self.letters.iter().all(Letter::has_outcome), "R77: {record} has ended without one of its items");
        assert!(outcome["headers"] == expected["headers"], "R77: {record} has the result {outcome}, not {expected}");
    }
}

impl Letter {
    fn has_outcome(&self) -> bool {
        self.handled.get().is_some() || self.is_given_up.get()
    }

    fn outcome(&self) -> Value {
        match self.address {
            Address::Good => json!({"status": 200}),
            Address::Refused | Address::Broken => json!({"status": 422, "headers": {"semel-declined": "true"}}),
        }
    }
}

/// The outcome of a step, and of its call.
fn result(done: impl ToString, declined: impl ToString) -> Value {
    json!({"status": 200, "headers": {"done": done.to_string(), "declined": declined.to_string()}})
}

//! Short stories in which a wrong name, a wrong verdict, a new policy or a late report could hide an effect
//! (R23, R26 and R39 to R41).
//!
//! A story ends as soon as a fault keeps one of its calls from succeeding.

use std::rc::Rc;

use serde_json::{Value, json};

use super::{PAY, RETRY_PAUSE_MS, Shop, fingerprints, pause, users::hash};
use crate::{
    orders::{NEW_SCHEME, TENANT},
    world::restores::Shelf,
};

const OPERATION: &str = "parcel";
/// The operation of the lookalikes, and one whose policy has short windows.
const LOOKALIKE: &str = "voucher";
const SHORT_LIVED: &str = "ticket";
const LEASE_MS: u64 = 1_000;
/// One more than a name can list.
const CROWD: usize = 17;

/// What a story has found wrong.
type Finding = Option<String>;

/// Tells one story after another for as long as the run goes on.
pub async fn run(shop: Rc<Shop>, shelf: Rc<Shelf>) {
    while shop.goes_on() {
        let (story, losses) =
            (Story { shop: &shop, key: format!("abc{}", &shop.attempt_id()[3..]) }, shelf.losses.get());
        let finding = match shop.draw(0..12) {
            0 | 1 => story.guest_asks().await,
            2 | 3 => story.support_mistypes().await,
            4 | 5 => story.first_click_is_cancelled().await,
            6 | 7 => story.paused_attempt_refuses().await,
            8 | 9 => story.verdict_is_wrong().await,
            11 => story.window_is_shortened().await,
            _ => story.name_is_crowded().await,
        };
        // A restore loses a part of the story. `shipments` covers what must hold then.
        if let Some(finding) = finding.filter(|_| shelf.losses.get() == losses) {
            panic!("{finding} ({})", story.key);
        }
        pause(shop.draw(1_000..5_000)).await;
    }
}

/// Tells the stories of names that resemble another request's in turn.
pub async fn run_lookalikes(shop: Rc<Shop>, shelf: Rc<Shelf>) {
    for round in (shop.draw(0..4)..).take_while(|_| shop.goes_on()) {
        let key = format!("Pay{}", hash(&shop.attempt_id()));
        let (story, losses) = (Story { shop: &shop, key }, shelf.losses.get());
        let finding = match round % 4 {
            0 => story.function_is_named_like_its_step().await,
            1 => story.id_is_a_hash().await,
            2 => story.key_is_miscopied().await,
            _ => story.policy_is_shorter_than_the_route().await,
        };
        if let Some(finding) = finding.filter(|_| shelf.losses.get() == losses) {
            panic!("{finding} ({})", story.key);
        }
        pause(shop.draw(1_000..5_000)).await;
    }
}

fn name(principal: &str, operation: &str, key: &str) -> Value {
    json!({"tenant": TENANT, "principal": principal, "operation": operation, "key": key})
}

struct Story<'a> {
    shop: &'a Shop,
    /// A UUID in lower case, or for lookalikes a random text with both cases.
    key: String,
}

impl Story<'_> {
    async fn claim(&self, record: &Value, mut options: Value) -> Option<Value> {
        (options["record"], options["fingerprints"]) = (record.clone(), fingerprints(100, NEW_SCHEME));
        (options["attempt_id"], options["lease_ms"]) = (self.shop.attempt_id().into(), LEASE_MS.into());
        self.shop.post("claim", options).await
    }

    /// The record and the fence of a claim that was granted.
    async fn own(&self, record: &Value, options: Value) -> Option<Value> {
        let answer = self.claim(record, options).await.filter(|answer| answer["answer"] == "new")?;
        Some(json!({"record": record, "fence": answer["fence"]}))
    }

    /// The answer, or the error.
    async fn complete(&self, mut owner: Value, status: u32) -> Option<Value> {
        owner["outcome"] = json!({"status": status});
        self.shop.ask("complete", owner).await
    }

    async fn guest_asks(&self) -> Finding {
        let formerly = json!([{"principal": "", "operation": OPERATION, "key": self.key}]);
        self.own(&name("ann", OPERATION, &self.key), json!({"formerly": formerly, "staged": self.shop.one_in(2)}))
            .await?;
        let call = self.shop.choose(&["key-status", "cancel"]);
        let answer = self.shop.ask(call, json!({"record": name("", OPERATION, &self.key)})).await?;
        answer["state"].is_string().then(|| format!("R39: a guest's {call} reached a user's request: {answer}"))
    }

    async fn support_mistypes(&self) -> Finding {
        let number = self.shop.draw(0..1 << 40).to_string();
        self.own(&name("ann", OPERATION, &self.key.to_uppercase()), json!({"labels": {"order": number}})).await?;
        let typed = self.shop.choose(&[&self.key, &number]);
        let answer = self.shop.ask("cancel", json!({"record": name("ann", OPERATION, typed)})).await?;
        (answer["state"] == "cancelled").then(|| format!("R40: {typed} is cancelled, although its request has begun"))
    }

    async fn first_click_is_cancelled(&self) -> Finding {
        let [first, second] = [1, 2].map(|click| name("ann", OPERATION, &format!("{}-{click}", self.key)));
        let content = json!({"principal": "ann", "operation": OPERATION, "key": self.key, "window_s": 600});
        let options = json!({"formerly": [content], "staged": true});
        self.own(&first, options.clone()).await?;
        self.claim(&second, options.clone()).await.filter(|answer| answer["answer"] == "in_progress")?;
        self.shop.post("cancel", json!({"record": first})).await.filter(|answer| answer["state"] == "cancelled")?;
        self.own(&second, options).await.map(|_| "R40: a known duplicate of a cancelled key runs".to_owned())
    }

    async fn paused_attempt_refuses(&self) -> Finding {
        let (record, options) =
            (name("ann", OPERATION, &self.key), json!({"on_failure": "resend", "resend_for_s": 3_600}));
        let paused = self.own(&record, options.clone()).await?;
        pause(2 * LEASE_MS).await;
        let next = self.own(&record, options).await?;
        self.shop.post("suspend", next).await?;
        let answer = self.complete(paused, 409).await?;
        (answer["state"] == "completed").then(|| "R41: a refusal hides the next attempt's charge".to_owned())
    }

    async fn verdict_is_wrong(&self) -> Finding {
        let record = name("ann", PAY.name, &self.key);
        let paused = self.own(&record, json!({})).await?;
        pause(2 * LEASE_MS + PAY.effect_ms_max).await;
        let verdict =
            json!({"record": record, "version": paused["fence"], "verdict": "no_effect", "evidence": "a guess"});
        self.shop.post("resolve", verdict).await?;
        let answer = self.complete(paused, 201).await?;
        // A delayed copy of the claim is a retry, which the verdict has allowed.
        let now = self.shop.ask("get", json!({"record": record})).await?;
        (now["code"] == "not_found").then(|| format!("R40: a success after a wrong verdict got {answer}"))
    }

    async fn window_is_shortened(&self) -> Finding {
        let operation = format!("{OPERATION}-{}", self.key);
        let set_window = async |seconds: u64| {
            let policy = json!({"on_failure": "resend", "resend_for_s": seconds});
            self.shop.post("policy/set", json!({"tenant": TENANT, "operation": operation, "policy": policy})).await
        };
        let (record, started) = (name("ann", &operation, &self.key), self.shop.now());
        // If this call was sent twice, a delayed copy could bring the long window back.
        set_window(7_200).await.filter(|_| self.shop.now() - started < RETRY_PAUSE_MS)?;
        let failed = self.own(&record, json!({})).await?;
        self.shop.post("suspend", failed).await?;
        let before = self.shop.post("get", json!({"record": record})).await?;
        set_window(3_600).await?;
        let after = self.shop.post("get", json!({"record": record})).await?;
        (after["resend_until"] == before["resend_until"].as_str()?)
            .then(|| format!("R26: the old window stays: {after}"))
    }

    async fn function_is_named_like_its_step(&self) -> Finding {
        let record = name("ann", LOOKALIKE, &self.key);
        let durable = json!({"steps": true, "durable": true, "kept_request": "[]"});
        let call = self.claim(&record, durable.clone()).await.filter(|answer| answer["answer"] == "new")?;
        let (owner, key) = (json!({"record": record, "fence": call["fence"]}), call["downstream_key"].as_str()?);
        let step = self.own(&name("", LOOKALIKE, key), json!({"on_failure": "hold", "step_of": owner})).await?;
        self.complete(step, 201).await?;
        self.complete(owner, 200).await?;
        let guest = json!({"principal": "", "operation": LOOKALIKE, "key": key, "shared": true, "reserve": false});
        let mut options = if self.shop.one_in(2) { durable } else { json!({}) };
        options["formerly"] = json!([guest]);
        let answer = self.claim(&name("bob", LOOKALIKE, key), options).await?;
        (answer["answer"] == "completed").then(|| format!("R39: a user got the step of another: {answer}"))
    }

    async fn id_is_a_hash(&self) -> Finding {
        let record = name(&hash("ann"), LOOKALIKE, &self.key);
        self.own(&record, json!({"staged": self.shop.one_in(2)})).await?;
        let call = self.shop.choose(&["key-status", "cancel"]);
        let answer = self.shop.ask(call, json!({"record": record})).await?;
        answer["state"].is_string().then(|| format!("R39: {call} took a user's hashed id for that user: {answer}"))
    }

    async fn key_is_miscopied(&self) -> Finding {
        self.own(&name("ann", LOOKALIKE, &self.key), json!({})).await?;
        let (start, lower) = (&self.key[..self.shop.choose(&[12, 40])], self.key.to_lowercase());
        let typed = self.shop.choose(&[start, lower.as_str()]);
        let answer = self.shop.ask("cancel", json!({"record": name("ann", LOOKALIKE, typed)})).await?;
        (answer["state"] == "cancelled").then(|| format!("R40: {typed} is cancelled, although its request has begun"))
    }

    async fn policy_is_shorter_than_the_route(&self) -> Finding {
        let policy = json!({"tenant": TENANT, "operation": SHORT_LIVED, "policy": {"replay_s": 1, "evidence_s": 2}});
        self.shop.post("policy/set", policy).await?;
        let (record, route) = (name("ann", SHORT_LIVED, &self.key), json!({"evidence_s": 604_800}));
        if self.shop.one_in(2) {
            let other = self.own(&name("bob", SHORT_LIVED, &self.key), route.clone()).await?;
            self.complete(other, 200).await?;
        }
        self.shop.ask("cancel", json!({"record": record})).await.filter(|answer| answer["state"] == "cancelled")?;
        pause(5_000).await;
        self.own(&record, route).await.map(|_| "R40: a cancelled key runs within its route's window".to_owned())
    }

    async fn name_is_crowded(&self) -> Finding {
        let former = json!({"principal": "ann", "operation": OPERATION, "key": self.key, "shared": true});
        let mut owners = Vec::new();
        for number in 0..CROWD {
            let record = name("ann", &format!("{OPERATION}-{number}"), &self.key);
            owners.push(self.own(&record, json!({"formerly": [former], "staged": number > 0})).await?);
        }
        for owner in owners.split_off(1) {
            self.shop.post("release", owner).await?;
        }
        let old = self.own(&name("ann", OPERATION, &self.key), json!({})).await;
        old.map(|_| "R23: old code runs a request that has begun under a new name".to_owned())
    }
}

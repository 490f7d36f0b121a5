//! An attempt at a mailing: one pass through its items, as `conformance/durable.md` describes it.
//!
//! Each attempt has another limit, and some are those of release 0.7.0, which stage an item and then begin it.

use std::{
    cell::{Cell, RefCell},
    collections::{BTreeMap, VecDeque},
    rc::Rc,
};

use serde_json::{Value, json};
use tokio::task::{JoinSet, spawn_local};

use super::{CALL, LETTERS, Mailing, Mailings, Reply, result};
use crate::{
    orders::{NEW_SCHEME, TENANT},
    world::recovery::{fingerprints, number, pause, text},
};

/// A step that only a verdict can help waits this long, ms.
const HELD_WAIT_MS: u64 = 28 * 24 * 3_600_000;
/// Every other wait lasts at least this long, ms.
const WAIT_MS_MIN: u64 = 1_000;
/// How often an outcome is reported again in the background.
const REPORTS_MAX: u32 = 10;

struct Attempt {
    mailings: Rc<Mailings>,
    mailing: Rc<Mailing>,
    /// None for a worker that stages its items.
    limit: Option<usize>,
    /// The call and then its step, each with its fence.
    owned: RefCell<Vec<Value>>,
    stalls_until: Cell<u64>,
    /// The fence of each item that it was granted, unless the store has refused its report.
    granted: RefCell<BTreeMap<usize, Value>>,
}

/// What an item's run has to say.
struct Report {
    place: usize,
    method: &'static str,
    body: Value,
    /// The store's refusal, if a staged item could not begin.
    refusal: Option<Value>,
}

/// How a pass is going.
#[derive(Default)]
struct Pass {
    has_stopped: bool,
    has_failed: bool,
    has_held_item: bool,
    looks_again_ms: Option<u64>,
}

/// Takes the mailing if it is due, and runs it in a process that may be killed at any point.
pub async fn resume(mailings: &Rc<Mailings>, mailing: &Rc<Mailing>) {
    let (shop, mut claim) = (&mailings.shop, mailings.claim_of(mailing));
    claim["resumes"] = true.into();
    let grant = mailings.ask("claim", claim).await;
    if grant["answer"] != "new" {
        return;
    }
    let killed_after_ms = (mailings.is_in_trouble(mailing) && shop.one_in(2)).then(|| shop.draw(0..3_000));
    let attempt = Rc::new(Attempt {
        mailings: Rc::clone(mailings),
        mailing: Rc::clone(mailing),
        limit: shop.choose(&[None, Some(1), Some(1), Some(2), Some(3), Some(6)]),
        owned: RefCell::new(vec![json!({"record": mailing.record, "fence": grant["fence"]})]),
        stalls_until: Cell::default(),
        granted: RefCell::default(),
    });
    spawn_local(async move {
        tokio::select! {
            biased;
            () = attempt.run(&grant) => return,
            () = attempt.keep_leases() => {}
            () = pause(killed_after_ms.unwrap_or_default()), if killed_after_ms.is_some() => {}
        }
        attempt.check_open_items().await;
    });
}

impl Attempt {
    async fn run(self: &Rc<Self>, call_grant: &Value) {
        let (mailings, mut call) = (&self.mailings, self.owned.borrow()[0].clone());
        let mut claim = json!({
            "record": {"tenant": TENANT, "operation": LETTERS.name, "key": call_grant["downstream_key"]},
            "fingerprints": fingerprints(0, NEW_SCHEME),
            "attempt_id": mailings.shop.attempt_id(),
            "lease_ms": CALL.lease_ms,
            "on_failure": "retry",
            "step_of": call,
        });
        claim["step_of"]["each"] = true.into();
        let grant = mailings.ask("claim", claim.clone()).await;
        let ended = match grant["answer"].as_str() {
            Some("new") => self.run_step(&claim, &grant).await,
            Some("completed") => Ok(grant["outcome"].clone()),
            _ => Err(None),
        };
        match ended {
            Ok(outcome) => {
                call["outcome"] = json!({"status": 200, "headers": outcome["headers"]});
                mailings.ask("complete", call).await;
            }
            Err(wait_ms) => {
                (call["in_flight"], call["ended"]) = (true.into(), true.into());
                call["ending"] = wait_ms.map(|_| "wait").into();
                mailings.ask("suspend", call).await;
            }
        }
    }

    /// Returns the step's result, or how long it waits. It has failed if it has neither.
    async fn run_step(self: &Rc<Self>, claim: &Value, grant: &Value) -> Result<Value, Option<u64>> {
        let (mailings, mut step) = (&self.mailings, json!({"record": claim["record"], "fence": grant["fence"]}));
        self.mailing.prefix.replace(Some(text(&grant["downstream_key"])));
        self.owned.borrow_mut().push(step.clone());
        let pass = self.pass(&step, self.unfinished(claim).await).await;
        let again = mailings.ask("claim", claim.clone()).await;
        let items = &again["items"];
        let wait_ms = match pass {
            _ if pass.has_failed || again["fence"] != grant["fence"] => None,
            _ if pass.has_stopped || pass.looks_again_ms.is_some() => pass.looks_again_ms.max(Some(WAIT_MS_MIN)),
            _ if pass.has_held_item || items["open"] != 0 => Some(HELD_WAIT_MS),
            _ => {
                let outcome = result(&items["done"], &items["declined"]);
                self.mailing.check_result(&outcome);
                step["outcome"] = outcome.clone();
                return if mailings.ask("complete", step).await["state"] == "completed" {
                    Ok(outcome)
                } else {
                    Err(None)
                };
            }
        };
        let wait_ms = wait_ms.map(|ms| ms.min(HELD_WAIT_MS));
        (step["evidence"], step["later_ms"]) = ("only its items act".into(), wait_ms.into());
        let is_released = mailings.ask("release", step).await["state"].is_string();
        Err(wait_ms.filter(|_| is_released))
    }

    /// The items to claim. An old worker claims them all.
    async fn unfinished(&self, claim: &Value) -> VecDeque<usize> {
        let (mut places, mut claim): (VecDeque<_>, _) = ((0..self.mailing.letters.len()).collect(), claim.clone());
        if self.limit.is_some() {
            claim["step_of"]["finished_after"] = "".into();
            let answer = self.mailings.ask("claim", claim).await;
            for key in answer["items"]["finished"].as_array().into_iter().flatten() {
                let listed = text(key).trim_start_matches('/').parse().expect("a listed key is an item's");
                self.mailing.note_finished(listed, &answer);
                places.retain(|place| *place != listed);
            }
        }
        places
    }

    /// Sends one batch at a time, with the waiting reports ahead of a claim for each free lane.
    async fn pass(self: &Rc<Self>, step: &Value, mut places: VecDeque<usize>) -> Pass {
        let (mut pass, mut running, mut reports) = (Pass::default(), JoinSet::new(), Vec::<Report>::new());
        loop {
            self.risk_stall().await;
            let lanes = if pass.has_stopped { 0 } else { self.limit.unwrap_or(1) - running.len() };
            let next = places.drain(..lanes.min(places.len()));
            let claims: Vec<_> = next.map(|place| (place, self.claim_of(step, place))).collect();
            if claims.is_empty() && reports.is_empty() && running.is_empty() {
                return pass;
            }
            let sent_at = self.mailings.shop.now();
            let reported = reports.iter().map(|report| (report.method, report.body.clone()));
            let commands: Vec<_> = reported.chain(claims.iter().map(|(_, claim)| ("claim", claim.clone()))).collect();
            let answers = if commands.is_empty() { Vec::new() } else { self.mailings.batch(commands).await };
            let (to_reports, to_claims) = answers.split_at(reports.len());
            for (report, answer) in reports.drain(..).zip(to_reports) {
                self.note_report(&mut pass, report, answer);
            }
            let mut put_back = Vec::new();
            for ((place, claim), answer) in claims.into_iter().zip(to_claims) {
                let retry_after_ms = answer["retry_after_ms"].as_u64();
                match answer["answer"].as_str() {
                    Some("new") => {
                        self.granted.borrow_mut().insert(place, answer["fence"].clone());
                        running.spawn_local(Rc::clone(self).run_item(place, answer.clone(), sent_at));
                    }
                    Some("completed") => self.mailing.note_finished(place, answer),
                    Some("indeterminate") => pass.has_held_item = true,
                    Some("in_progress") => pass.looks_again_ms = pass.looks_again_ms.max(retry_after_ms.or(Some(0))),
                    Some(_) => panic!("R76: {claim} got {answer}"),
                    None if retry_after_ms.is_some() && !running.is_empty() => put_back.push(place),
                    None => pass.stop(answer),
                }
            }
            places = put_back.into_iter().chain(places).collect();
            let first = running.join_next().await;
            let ended = first.into_iter().chain(std::iter::from_fn(|| running.try_join_next()));
            reports.extend(ended.map(|report| report.expect("an item's run does not panic")));
            reports.iter().filter_map(|report| report.refusal.as_ref()).for_each(|refusal| pass.stop(refusal));
        }
    }

    fn claim_of(&self, step: &Value, place: usize) -> Value {
        let window_s = self.mailing.window_ms.map(|ms| ms / 1_000);
        json!({
            "record": self.mailing.item(place),
            "item_of": {"record": step["record"], "fence": step["fence"], "limit": self.limit},
            "staged": self.limit.is_none(),
            "attempt_id": self.mailings.shop.attempt_id(),
            "lease_ms": LETTERS.lease_ms,
            "on_failure": if window_s.is_some() { "resend" } else { "hold" },
            "resend_for_s": window_s,
        })
    }

    async fn run_item(self: Rc<Self>, place: usize, grant: Value, sent_at: u64) -> Report {
        let (mailings, mut body) =
            (&self.mailings, json!({"record": self.mailing.item(place), "fence": grant["fence"]}));
        let begun = if self.limit.is_none() { Some(mailings.ask("begin", body.clone()).await) } else { None };
        let refusal = begun.filter(|answer| answer["state"] != "in_progress");
        self.risk_stall().await;
        let may_send = refusal.is_none() && mailings.shop.now() < sent_at + LETTERS.lease_ms;
        let reply =
            if may_send { mailings.send(&self.mailing, place, number(&grant["fence"])).await } else { Reply::NoEffect };
        let method = match reply {
            Reply::Handled => {
                body["outcome"] = self.mailing.letters[place].outcome();
                "complete"
            }
            Reply::NoEffect => {
                body["evidence"] = "nothing was sent".into();
                "release"
            }
            Reply::Timeout => {
                body["in_flight"] = true.into();
                "suspend"
            }
        };
        Report { place, method, body, refusal }
    }

    fn note_report(&self, pass: &mut Pass, Report { place, method, body, refusal }: Report, answer: &Value) {
        let is_held = method == "suspend" && self.mailing.window_ms.is_none();
        pass.has_held_item |= is_held;
        pass.has_failed |= method != "complete" && !is_held && refusal.is_none();
        if answer["state"] == "completed" {
            self.mailing.note_finished(place, answer);
        } else if answer["state"].is_null() {
            (pass.has_stopped, pass.has_failed) = (true, true);
            self.granted.borrow_mut().remove(&place);
            if method == "complete" {
                spawn_local(report_later(Rc::clone(&self.mailings), body));
            }
        }
    }

    /// Now and then the whole process stands still for longer than its leases.
    async fn risk_stall(&self) {
        let shop = &self.mailings.shop;
        if self.mailings.is_in_trouble(&self.mailing) && shop.one_in(60) {
            let stall_ms = shop.draw(LETTERS.lease_ms..3 * CALL.lease_ms);
            self.stalls_until.set(shop.now() + stall_ms);
            pause(stall_ms).await;
        }
    }

    async fn keep_leases(&self) {
        while self.mailings.is_running() {
            pause(CALL.lease_ms / 3).await;
            if self.mailings.shop.now() >= self.stalls_until.get() {
                let owned = self.owned.borrow().clone();
                self.mailings.batch(owned.into_iter().map(|owner| ("renew", owner))).await;
            }
        }
    }

    /// After a kill, the store must have all of the attempt's reports but those of its lanes.
    async fn check_open_items(&self) {
        let granted = self.granted.take();
        if granted.is_empty() {
            return;
        }
        let gets = granted.keys().map(|place| ("get", json!({"record": self.mailing.item(*place)})));
        let items = self.mailings.batch(gets).await;
        let is_unreported = |item: &Value| item["state"] == "in_progress" || item["reason"] == "lease_lapsed";
        let open = items.iter().zip(granted.values()).filter(|(it, fence)| it["fence"] == **fence && is_unreported(it));
        let (open, record) = (open.count(), &self.mailing.record);
        assert!(open <= self.limit.unwrap_or(1), "R75: a kill leaves {open} items of {record} open");
    }
}

impl Pass {
    /// Starts no further item, because a claim or a `begin` got this error, or none.
    fn stop(&mut self, refusal: &Value) {
        self.has_stopped = true;
        self.has_failed |= refusal["code"] != "wrong_state";
        self.looks_again_ms = self.looks_again_ms.max(refusal["retry_after_ms"].as_u64());
    }
}

/// Reports an outcome until it gets an answer.
async fn report_later(mailings: Rc<Mailings>, report: Value) {
    for _ in 0..REPORTS_MAX {
        pause(WAIT_MS_MIN).await;
        if !mailings.ask("complete", report.clone()).await.is_null() {
            return;
        }
    }
}

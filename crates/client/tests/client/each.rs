//! Steps with items, and the other limits of a call's size.

use std::{
    collections::{BTreeMap, BTreeSet},
    future::{pending, ready},
    sync::{
        Arc, Mutex, OnceLock,
        atomic::{AtomicBool, AtomicUsize, Ordering::SeqCst},
    },
    time::{Duration, Instant},
};

use futures_util::{FutureExt, StreamExt, future::join_all, stream};
use semel_client::{
    CallError, Client, Counts, Declined, Durable, EventKind, Later, NeedsPerson, NoEffect, Pending, StepFailure,
};
use semel_testkit::{PATIENCE, TestNode, calls::set_effect_ms_max, request, until};
use serde_json::{Value, json};
use tokio::{sync::Notify, time::sleep};

const HOUR: Duration = Duration::from_hours(1);

#[derive(Default)]
struct Provider {
    /// The scenario, with the settings that its lines have changed.
    now: Value,
    attempts: usize,
    ran: String,
    running: u64,
    keys: BTreeMap<char, String>,
    not_before: Option<Instant>,
    /// An item's panic would pass for an unknown outcome.
    mistakes: Vec<String>,
}

impl Provider {
    fn setting(&self, name: &str) -> u64 {
        self.now[name].as_u64().unwrap_or(1)
    }

    /// Returns the fault of this try.
    fn begin(&mut self, item: char, key: &str) -> String {
        self.ran.push(item);
        self.running += 1;
        let mistakes = [
            (self.keys.entry(item).or_insert_with(|| key.to_owned()) != key, "has another key"),
            (self.not_before.is_some_and(|time| Instant::now() < time), "came too early"),
            (self.running > self.setting("limit"), "is beyond the limit"),
        ];
        self.mistakes.extend(mistakes.iter().filter(|it| it.0).map(|(_, mistake)| format!("{item} {mistake}")));
        let tries = self.now["faults"][item.to_string()].as_array_mut().filter(|tries| !tries.is_empty());
        tries.map(|tries| text(&tries.remove(0))).unwrap_or_default()
    }

    fn is_side_by_side(&self) -> bool {
        self.ran.len() as u64 >= self.setting("side_by_side")
    }
}

fn text(value: &Value) -> String {
    value.as_str().unwrap_or_default().to_owned()
}

fn letters(letters: &str) -> Vec<(String, char)> {
    letters.chars().map(|letter| (letter.to_lowercase().to_string(), letter)).collect()
}

fn pending_of<T: std::fmt::Debug>(result: Result<T, CallError>) -> Pending {
    match result {
        Err(CallError::Pending(pending)) => pending,
        other => panic!("{other:?}"),
    }
}

async fn post(node: &str, verb: &str, body: Value) -> Value {
    let address = node.trim_start_matches("http://").parse().unwrap();
    let (status, text) = request("POST", address, &format!("/v1/{verb}"), body.to_string()).await;
    assert_eq!(status, 200, "{text}");
    text.parse().unwrap()
}

/// The items among the listed records, by their ids.
async fn list(node: &str, query: Value) -> BTreeMap<String, Value> {
    let page = post(node, "list", query).await;
    let records = page["records"].as_array().into_iter().flatten();
    records.filter_map(|record| Some((record["labels"]["id"].as_str()?.to_owned(), record.clone()))).collect()
}

async fn held(node: &str) -> String {
    list(node, json!({ "needs_person": true })).await.into_keys().collect()
}

async fn call_of(node: &str) -> Value {
    let name = json!({ "operation": "mailing", "key": "k", "principal": "ann" });
    post(node, "key-status", json!({ "record": name })).await["record"]["record"].take()
}

async fn item_of(node: &str, id: &str) -> Value {
    let step = post(node, "get", json!({ "record": call_of(node).await })).await["steps"][0]["record"].take();
    let step = post(node, "get", json!({ "record": step })).await;
    let digest = semel_core::id::hex(&<sha2::Sha256 as sha2::Digest>::digest(format!("{}:{id}", id.len())));
    let record = json!({ "operation": "mail", "key": format!("{}/{digest}", text(&step["downstream_key"])) });
    post(node, "get", json!({ "record": record })).await
}

async fn send(
    (client, node, provider): (Client, String, Arc<Mutex<Provider>>),
    item: char,
    key: String,
) -> Result<(), StepFailure> {
    let fault = provider.lock().unwrap().begin(item, &key);
    let give_up = Instant::now() + PATIENCE;
    while !provider.lock().unwrap().is_side_by_side() {
        if Instant::now() > give_up {
            provider.lock().unwrap().mistakes.push(format!("{item} runs alone"));
            break;
        }
        sleep(Duration::from_millis(5)).await;
    }
    let (fault, ms) = fault.split_once(' ').unwrap_or((&fault, ""));
    let time = ms.parse().ok().map(Duration::from_millis);
    match fault {
        "slow" => sleep(Duration::from_millis(200)).await,
        "stop" => drop(post(&node, "stop", json!({ "record": call_of(&node).await, "reason": "wrong text" })).await),
        "frees_a" => steer(&node, &json!({ "sleep_ms": 50, "resolve": ["a", "no_effect"] })).await,
        "hand_over" => drop(client.close().now_or_never()),
        _ => {}
    }
    provider.lock().unwrap().running -= 1;
    match (fault, time) {
        ("no_effect", None) => Err(NoEffect::new("429").into()),
        ("no_effect", Some(pause)) => {
            provider.lock().unwrap().not_before = Some(Instant::now() + pause);
            Err(NoEffect::new("429").retry_after(pause).into())
        }
        ("later", Some(delay)) => Err(Later::new(delay).into()),
        ("needs_person", _) => Err(NeedsPerson::new("?").into()),
        ("declined", _) => Err(Declined::new("bounced").into()),
        ("error", _) => Err("a time-out".into()),
        _ => Ok(()),
    }
}

fn deploy(client: &Client, node: &str, provider: &Arc<Mutex<Provider>>) -> Durable<(), Counts> {
    let world = (client.clone(), node.to_owned(), Arc::clone(provider));
    let mailing = client.durable("mailing", async move |steps, ()| {
        let (items, limit, within_s) = {
            let mut provider = world.2.lock().unwrap();
            provider.attempts += 1;
            (letters(&text(&provider.now["items"])), provider.setting("limit"), provider.now["within_s"].as_u64())
        };
        let items = items.into_iter().map(|item| if item.1 == '|' { Err(Later::new(HOUR).into()) } else { Ok(item) });
        let send = move |item, key| send(world.clone(), item, key);
        Ok(match (within_s.map(Duration::from_secs), limit as usize) {
            (Some(within), 1) => steps.resend_each("mail", within, items, send).await?,
            (None, 1) => steps.each("mail", items, send).await?,
            (Some(within), limit) => steps.limit(limit).resend_each("mail", within, items, send).await?,
            (None, limit) => steps.limit(limit).each("mail", items, send).await?,
        })
    });
    mailing.unwrap()
}

async fn steer(node: &str, line: &Value) {
    sleep(Duration::from_millis(line["sleep_ms"].as_u64().unwrap_or(0))).await;
    if let Some([item, verdict]) = line["resolve"].as_array().map(Vec::as_slice) {
        let record = item_of(node, &text(item)).await;
        let mut body = json!({ "record": record["record"], "version": record["version"], "evidence": "the log" });
        body["verdict"] = if verdict == "declined" { "completed" } else { "no_effect" }.into();
        if verdict == "declined" {
            body["outcome"] = json!({ "status": 422, "headers": { "semel-declined": "true" } });
        }
        post(node, "resolve", body).await;
    }
    if line["continue"] == true {
        post(node, "continue", json!({ "record": call_of(node).await, "reason": "one is enough" })).await;
    }
    if line["wake"] == true {
        post(node, "wake", json!({ "record": call_of(node).await })).await;
    }
}

async fn run(scenario: &Value) {
    let (node, name) = (TestNode::start().await, &scenario["name"]);
    set_effect_ms_max(&node.client().await, 1).await;
    let provider = Arc::new(Mutex::new(Provider { now: scenario.clone(), ..Default::default() }));
    let (url, attempts) = (node.endpoint(), || provider.lock().unwrap().attempts);
    for line in scenario["script"].as_array().unwrap() {
        provider.lock().unwrap().now.as_object_mut().unwrap().extend(line.as_object().unwrap().clone());
        steer(&url, line).await;
        let (client, before) = (node.client().await, attempts());
        let mailing = deploy(&client, &url, &provider);
        // A worker hands over as soon as its client closes, and a caller only later.
        let hands_over = scenario["faults"].to_string().contains("hand_over");
        if line["call"].is_string() && !hands_over {
            drop(mailing.call("k", "ann", ()).await);
        } else {
            if before == 0 {
                mailing.start("k", "ann", ()).await.unwrap();
            }
            until(&text(name), async || (client.finish_due().await, attempts() > before).1).await;
        }
        let pair = |counts: &Counts| json!([counts.done, counts.declined]);
        let state = match deploy(&node.client().await, &url, &provider).result("k", "ann", Duration::ZERO).await {
            Ok(counts) => {
                assert_eq!(pair(&counts), line["counts"], "{name}");
                "done".to_owned()
            }
            Err(CallError::Pending(pending)) => {
                if line["progress"].is_array() {
                    assert_eq!(pending.counts().get("mail").map(pair).as_ref(), Some(&line["progress"]), "{name}");
                }
                pending.state().unwrap().replace("queued", "pending")
            }
            Err(error) => panic!("{name}: {error}"),
        };
        assert_eq!(held(&url).await, text(&line["held"]), "{name}");
        if line["is_due"] == false {
            let before = attempts();
            client.finish_due().await.unwrap();
            assert_eq!(attempts(), before, "{name}");
        }
        let mut provider = provider.lock().unwrap();
        let mut ran = std::mem::take(&mut provider.ran).into_bytes();
        if provider.setting("limit") > 1 {
            ran.sort_unstable();
        }
        let found = [state, String::from_utf8(ran).unwrap()];
        assert_eq!(found, [text(&line["call"]) + &text(&line["work"]), text(&line["ran"])], "{name}");
        assert!(provider.mistakes.is_empty(), "{name}: {:?}", provider.mistakes);
    }
    let keys = &provider.lock().unwrap().keys;
    assert_eq!(BTreeSet::from_iter(keys.values()).len(), keys.len(), "{name}");
}

#[tokio::test]
async fn items_follow_the_shared_scenarios() {
    let scenarios: Vec<Value> = serde_json::from_str(include_str!("../../../../conformance/each.json")).unwrap();
    assert!(!scenarios.is_empty());
    for some in scenarios.chunks(3) {
        join_all(some.iter().map(run)).await;
    }
}

/// Notes what a function has done.
#[derive(Clone, Default)]
struct Log(Arc<Mutex<String>>);

impl Log {
    fn add(&self, letter: char) -> std::future::Ready<Result<(), StepFailure>> {
        self.0.lock().unwrap().push(letter);
        ready(Ok(()))
    }

    fn text(&self) -> String {
        self.0.lock().unwrap().clone()
    }
}

#[tokio::test]
async fn an_item_ends_before_the_next_is_read_and_takes_one_request() {
    let (node, log, requests) = (TestNode::start().await, Log::default(), Arc::new(AtomicUsize::new(0)));
    let (own, count) = (log.clone(), Arc::clone(&requests));
    let client = Client::builder().endpoint(node.endpoint()).on_event(move |event| {
        count.fetch_add(usize::from(event.kind == EventKind::Call && event.name != "renew"), SeqCst);
    });
    let mailing = client.connect_lazy().unwrap().durable("mailing", async move |steps, ()| {
        // A lazy iterator and items that borrow leave the function's future `Send`.
        let all = Vec::from_iter('a'..='z');
        let items = all.iter().map(|letter| {
            drop(own.add(letter.to_ascii_uppercase()));
            (letter.to_string(), letter)
        });
        Ok(steps.each("mail", items, |letter, _| sleep(Duration::from_millis(1)).then(|()| own.add(*letter))).await?)
    });
    assert_eq!(mailing.unwrap().call("k", "ann", ()).await.unwrap().done, 26);
    assert_eq!(log.text(), String::from_iter(('a'..='z').flat_map(|letter| [letter.to_ascii_uppercase(), letter])));
    assert!(requests.load(SeqCst) < 40, "{requests:?}");
}

#[tokio::test]
async fn a_resumed_pass_claims_no_finished_item() {
    let (node, sent, batches) =
        (TestNode::start().await, Arc::new(Mutex::new(Vec::new())), Arc::new(AtomicUsize::new(0)));
    let (provider, count) = (Arc::clone(&sent), Arc::clone(&batches));
    let client = Client::builder().endpoint(node.endpoint()).on_event(move |event| {
        count.fetch_add(usize::from(event.name == "batch"), SeqCst);
    });
    let mailing = client.connect_lazy().unwrap().durable("mailing", async move |steps, ()| {
        // More than one page of finished items.
        let is_first = provider.lock().unwrap().is_empty();
        let item = |n: u32| if is_first && n == 4300 { Err(Later::new(HOUR).into()) } else { Ok((n.to_string(), n)) };
        let send = |item, _| {
            provider.lock().unwrap().push(item);
            ready(Ok(()))
        };
        Ok(steps.limit(if is_first { 128 } else { 1 }).each("mail", (0..=4300).map(item), send).await?.done)
    });
    let mailing = mailing.unwrap();
    assert_eq!(pending_of(mailing.call("k", "ann", ()).await).state(), Some("waiting"));
    batches.store(0, SeqCst);
    assert_eq!(mailing.call("k", "ann", ()).await.unwrap(), 4301);
    assert_eq!((batches.load(SeqCst), &*sent.lock().unwrap()), (2, &Vec::from_iter(0..=4300)));
}

#[tokio::test]
async fn a_slow_source_delays_no_item_no_report_and_no_shutdown() {
    for limit in [1, 4] {
        let node = TestNode::start().await;
        let client = node.client().await;
        let mailing = client.durable("mailing", async move |steps, ()| {
            let items = stream::iter(letters("a")).map(Ok).chain(stream::pending());
            Ok(steps.limit(limit).each("mail", items, async |_, _| Ok(())).await?)
        });
        let mailing = mailing.unwrap();
        mailing.start("k", "ann", ()).await.unwrap();
        client.start_worker();
        until("it is recorded", async || {
            let pending = pending_of(mailing.result("k", "ann", Duration::ZERO).await);
            pending.counts().get("mail").is_some_and(|counts| counts.done == 1)
        })
        .await;
        assert!(client.close_within(Duration::from_secs(20)).await);
    }
}

#[tokio::test]
async fn a_read_that_has_begun_goes_on_beside_the_items() {
    let node = TestNode::start().await;
    let mailing = node.client().await.durable("mailing", async |steps, ()| {
        let connection = &tokio::sync::Mutex::new(());
        let items = stream::iter(letters("abc")).then(|item| async move {
            let _connection = connection.lock().await;
            sleep(Duration::from_millis(50)).await;
            Ok(item)
        });
        Ok(steps.limit(2).each("mail", items, |_, _| connection.lock().map(|_| Ok(()))).await?.done)
    });
    let mailing = mailing.unwrap();
    assert_eq!(tokio::time::timeout(PATIENCE, mailing.call("k", "ann", ())).await.unwrap().unwrap(), 3);
}

#[tokio::test]
async fn the_items_before_an_error_of_the_source_run_once() {
    let (node, log) = (TestNode::start().await, Log::default());
    let own = log.clone();
    let mailing = node.client().await.durable("mailing", async move |steps, ()| {
        let fails = own.text().is_empty();
        let item = |item: (String, char)| if fails && item.1 == 'c' { Err("no cursor".into()) } else { Ok(item) };
        Ok(steps.limit(8).each("mail", letters("abcd").into_iter().map(item), |it, _| own.add(it)).await?.done)
    });
    let mailing = mailing.unwrap();
    assert!(pending_of(mailing.call("k", "ann", ()).await).to_string().contains("no cursor"));
    assert_eq!(log.text(), "ab");
    assert_eq!((mailing.call("k", "ann", ()).await.unwrap(), &*log.text()), (4, "abcd"));
}

#[tokio::test]
async fn the_leases_of_running_items_are_renewed() {
    let node = TestNode::start().await;
    let url = node.endpoint();
    let mailing = node.client().await.durable("mailing", async move |steps, ()| {
        let url = &url;
        let send = |letter: char, _| async move {
            let first = item_of(url, &letter.to_string()).await["lease_deadline"].take();
            while item_of(url, &letter.to_string()).await["lease_deadline"] == first {
                sleep(Duration::from_millis(200)).await;
            }
            Ok(())
        };
        Ok(steps.limit(2).each("mail", letters("ab"), send).await?.done)
    });
    let mailing = mailing.unwrap();
    assert_eq!(tokio::time::timeout(PATIENCE, mailing.call("k", "ann", ())).await.unwrap().unwrap(), 2);
    assert_eq!(held(&node.endpoint()).await, "");
}

#[tokio::test]
async fn mailings_leave_their_slots_to_other_calls() {
    let (node, log) = (TestNode::start().await, Log::default());
    let (client, own) = (node.client().await, log.clone());
    let mailing = client.durable("mailing", async move |steps, ()| {
        Ok(steps.each("mail", letters("a"), |letter, _| own.add(letter).then(|_| pending())).await?)
    });
    let mailing = mailing.unwrap();
    let inner = mailing.clone();
    let campaign = client.durable("campaign", async move |_, key: String| Ok(inner.call(key, "bob", ()).await?));
    let (campaign, checkout) = (campaign.unwrap(), client.durable("checkout", async |_, ()| Ok(7)).unwrap());
    for key in (0..9).map(|number| number.to_string()) {
        mailing.start(&key, "ann", ()).await.unwrap();
        campaign.start(&key, "ann", key.clone()).await.unwrap();
    }
    client.start_worker();
    until("all of them run", async || log.text().len() == 18).await;
    checkout.start("k", "ann", ()).await.unwrap();
    assert_eq!(checkout.result("k", "ann", Duration::from_secs(20)).await.unwrap(), 7);
}

#[tokio::test]
async fn an_item_whose_inner_call_waits_is_sent_again() {
    static IS_PAID: AtomicBool = AtomicBool::new(false);
    let node = TestNode::start().await;
    let client = node.client().await;
    let order = client.durable("order", async |steps, ()| {
        Ok(steps
            .retry("paid", async || if IS_PAID.load(SeqCst) { Ok(()) } else { Err(Later::new(HOUR).into()) })
            .await?)
    });
    let order = order.unwrap();
    let mailing = client.durable("mailing", async move |steps, ()| {
        let send = |_, key: String| order.call(key, "ann", ()).map(|result| Ok(result?));
        Ok(steps.resend_each("mail", HOUR, letters("abcde"), send).await?.done)
    });
    let mailing = mailing.unwrap();
    assert_eq!(pending_of(mailing.call("k", "ann", ()).await).state(), Some("waiting"));
    assert_eq!(held(&node.endpoint()).await, "");
    IS_PAID.store(true, SeqCst);
    assert_eq!(mailing.call("k", "ann", ()).await.unwrap(), 5);
}

#[tokio::test]
async fn a_call_inside_an_item_does_not_make_a_replay_diverge() {
    let (node, log) = (TestNode::start().await, Log::default());
    let (client, own) = (node.client().await, log.clone());
    let inner = client.durable("one", async |steps, item: char| Ok(steps.retry("read", || ready(Ok(item))).await?));
    let inner = inner.unwrap();
    let mailing = client.durable("mailing", async move |steps, ()| {
        let (inner, log) = (&inner, &own);
        let send = |letter, key: String| async move {
            log.add(inner.call(key, "ann", letter).await?).await?;
            if log.text() == "ab" { Err(NoEffect::new("429").into()) } else { Ok(()) }
        };
        Ok(steps.each("mail", letters("abc"), send).await?.done)
    });
    let mailing = mailing.unwrap();
    assert!(pending_of(mailing.call("k", "ann", ()).await).to_string().contains(r#"the item "b": 429"#));
    assert_eq!((mailing.call("k", "ann", ()).await.unwrap(), &*log.text()), (3, "abcb"));
}

#[tokio::test]
async fn mistakes_are_explained_before_any_effect() {
    let (node, log) = (TestNode::start().await, Log::default());
    let own = log.clone();
    let mailing = node.client().await.durable("mailing", async move |steps, (limit, item): (usize, String)| {
        let item = match &*item {
            "needs_person" => Err(NeedsPerson::new("?").into()),
            "declined" => Err(Declined::new("?").into()),
            id => Ok((id.to_owned(), 'a')),
        };
        Ok(steps.limit(limit).each("mail", [item], |letter, _| own.add(letter)).await?)
    });
    let mailing = mailing.unwrap();
    for (limit, item, advice) in [
        (0, "a", "from 1 to 128, not 0"),
        (129, "a", "from 1 to 128, not 129"),
        (1, "", "an empty id"),
        (1, "needs_person", "return that from its function"),
        (1, "declined", "return that from its function"),
    ] {
        let error = mailing.call(format!("{limit}{item}"), "ann", (limit, item.to_owned())).await.unwrap_err();
        assert!(error.to_string().contains(advice), "{error}");
        assert!(!matches!(&error, CallError::Pending(pending) if pending.held() != Some("code")), "{error:?}");
    }
    assert_eq!(log.text(), "");
}

#[tokio::test]
async fn dropping_the_step_holds_only_the_items_that_run() {
    for limit in [1, 4] {
        let (node, log) = (TestNode::start().await, Log::default());
        let own = log.clone();
        let mailing = node.client().await.durable("mailing", async move |steps, ()| {
            let (reached, log) = (&Notify::new(), &own);
            let send = |letter, _| async move {
                log.add(letter).await?;
                if letter == 'f' {
                    reached.notify_one();
                    pending::<()>().await;
                }
                Ok(())
            };
            tokio::select! {
                counts = steps.limit(limit).each("mail", letters("abcdef"), send) => Ok(counts?.done),
                () = reached.notified() => Ok(0),
            }
        });
        pending_of(mailing.unwrap().call("k", "ann", ()).await);
        let url = node.endpoint();
        until("one is held", async || held(&url).await == "f" && item_of(&url, "e").await["state"] == "completed")
            .await;
        assert_eq!(log.text(), "abcdef");
    }
}

#[tokio::test]
async fn a_panic_holds_its_item_and_lets_those_beside_it_end() {
    let node = TestNode::start().await;
    let mailing = node.client().await.durable("mailing", async |steps, ()| {
        let send = |letter, _| {
            assert_ne!(letter, 'b', "this panic is the test's");
            sleep(Duration::from_millis(100)).map(Ok)
        };
        Ok(steps.limit(3).each("mail", letters("abcd"), send).await?.done)
    });
    let (mailing, url) = (mailing.unwrap(), node.endpoint());
    pending_of(mailing.call("k", "ann", ()).await);
    assert_eq!((&*held(&url).await, &item_of(&url, "a").await["state"]), ("b", &json!("completed")));
    let pending = pending_of(mailing.call("k", "ann", ()).await);
    assert_eq!((pending.state(), &*held(&url).await), (Some("waiting"), "b"));
    assert_eq!(pending_of(mailing.result("k", "ann", Duration::ZERO).await).counts()["mail"].done, 3);
}

#[tokio::test]
async fn the_kit_crashes_at_a_report_that_travels_with_a_claim_and_loses_its_answer() {
    let (node, log) = (TestNode::start().await, Log::default());
    let (store, own) = (node.store(), log.clone());
    let mailing = store.client().durable("mailing", async move |steps, ()| {
        Ok(steps.each("mail", letters("abc"), |letter, _| own.add(letter)).await?.done)
    });
    let mailing = mailing.unwrap();
    store.crash_after_effect();
    pending_of(mailing.call("k", "ann", ()).await);
    assert_eq!(log.text(), "a");
    store.lose_answer();
    assert_eq!(pending_of(mailing.call("k", "ann", ()).await).state(), Some("waiting"));
    let held = list(&node.endpoint(), json!({ "needs_person": true, "tenant": store.env()[1].1 })).await;
    assert_eq!((String::from_iter(held.into_keys()), &*log.text()), ("a".to_owned(), "abc"));
}

#[tokio::test]
async fn an_unanswered_claim_is_withdrawn_and_the_report_beside_it_is_kept() {
    for (has_effect, ran) in [(true, "ab"), (false, "aab")] {
        let (node, log) = (TestNode::start().await, Log::default());
        let store = Arc::new(node.store());
        let deploy = |client: &Client| {
            let (store, log) = (Arc::clone(&store), log.clone());
            let mailing = client.durable("mailing", async move |steps, ()| {
                let send = |letter, _| {
                    drop(log.add(letter));
                    let is_first = log.text() == "a";
                    (0..1000).filter(|_| is_first).for_each(|_| store.lose_answer_to("batch"));
                    let no_effect = NoEffect::new("429").retry_after(Duration::ZERO);
                    ready(if is_first && !has_effect { Err(no_effect.into()) } else { Ok(()) })
                };
                Ok(steps.each("mail", letters("ab"), send).await?.done)
            });
            mailing.unwrap()
        };
        let client = store.builder().deadline(Duration::from_secs(2)).connect_lazy().unwrap();
        pending_of(deploy(&client).call("k", "ann", ()).await);
        assert!(client.close_within(Duration::from_secs(20)).await);
        assert_eq!(log.text(), "a");
        let sound = Client::builder().endpoint(node.endpoint()).tenant(store.env()[1].1).connect_lazy().unwrap();
        assert_eq!((deploy(&sound).call("k", "ann", ()).await.unwrap(), &*log.text()), (2, ran));
    }
}

#[tokio::test]
async fn an_id_is_known_in_the_whole_list_and_a_map_of_that_size_is_refused() {
    let (node, sent) = (TestNode::start().await, Arc::new(Mutex::new(Vec::new())));
    let (client, provider) = (node.client().await, Arc::clone(&sent));
    let mailing = client.durable("mailing", async move |steps, uses_map: bool| {
        let send = |item: u32| {
            provider.lock().unwrap().push(item);
            async { Ok(()) }
        };
        if uses_map {
            steps.map(0..257, 1, async |item| Ok(steps.item(item).once("mail", || send(item)).await?)).await?;
        }
        let items: Vec<_> = (0..300).chain([7]).map(|item: u32| (item.to_string(), item)).collect();
        Ok(steps.each("mail", items, |item, _| send(item)).await?.done)
    });
    let mailing = mailing.unwrap();
    assert!(mailing.call("map", "ann", true).await.unwrap_err().to_string().contains("use steps.each"));
    assert_eq!(mailing.call("each", "ann", false).await.unwrap(), 300);
    assert_eq!(*sent.lock().unwrap(), Vec::from_iter(0..300));
}

#[tokio::test]
async fn calls_nest_only_so_deep() {
    static FUNCTION: OnceLock<Durable<u32, u32>> = OnceLock::new();
    static DEEPEST: Mutex<u32> = Mutex::new(0);
    let node = TestNode::start().await;
    let function = node.client().await.durable("f", async |_, depth: u32| {
        *DEEPEST.lock().unwrap() = depth;
        let function = FUNCTION.get().filter(|_| depth <= 40).ok_or("too deep")?;
        Ok(function.call(depth.to_string(), "ann", depth + 1).await?)
    });
    let error = FUNCTION.get_or_init(|| function.unwrap()).call("k", "ann", 1).await.unwrap_err();
    assert!(matches!(error, CallError::Other(_)), "{error}");
    assert_eq!(*DEEPEST.lock().unwrap(), 32);
}

#[tokio::test]
async fn every_value_of_a_label_wakes_its_call() {
    let node = TestNode::start().await;
    let client = node.client().await;
    let function = client.durable("f", async |steps, ()| {
        (1..=3).for_each(|parcel| steps.label("parcel", parcel));
        Ok(steps.retry("arrived", async || Err::<(), _>(Later::new(Duration::from_hours(1)).into())).await?)
    });
    function.unwrap().call("k", "ann", ()).await.unwrap_err();
    for parcel in 1..=4 {
        assert_eq!(client.wake("parcel", parcel).await.unwrap(), u32::from(parcel < 4), "{parcel}");
    }
}

//! Steps with items, and the other limits of a call's size.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, Mutex, OnceLock},
    time::{Duration, Instant},
};

use futures_util::{FutureExt, future::join_all};
use semel_client::{CallError, Client, Counts, Declined, Durable, Later, NoEffect, StepFailure};
use semel_testkit::{TestNode, calls::set_effect_ms_max, request, until};
use serde_json::{Value, json};

#[derive(Default)]
struct Provider {
    items: String,
    faults: Value,
    attempts: usize,
    ran: String,
    keys: BTreeMap<char, String>,
    not_before: Option<Instant>,
}

impl Provider {
    /// Returns the fault of this try.
    fn send(&mut self, item: char, key: &str) -> String {
        self.ran.push(item);
        assert_eq!(self.keys.entry(item).or_insert_with(|| key.to_owned()), key);
        assert!(self.not_before.is_none_or(|time| Instant::now() >= time), "{item} came too early");
        let tries = self.faults[item.to_string()].as_array_mut().filter(|tries| !tries.is_empty());
        tries.map(|tries| tries.remove(0).as_str().unwrap().to_owned()).unwrap_or_default()
    }
}

async fn post(node: &str, verb: &str, body: Value) -> Value {
    let address = node.trim_start_matches("http://").parse().unwrap();
    let (status, text) = request("POST", address, &format!("/v1/{verb}"), body.to_string()).await;
    assert_eq!(status, 200, "{text}");
    text.parse().unwrap()
}

async fn held(node: &str) -> BTreeMap<String, Value> {
    let page = post(node, "list", json!({ "needs_person": true })).await;
    let records = page["records"].as_array().into_iter().flatten();
    records.filter_map(|record| Some((record["labels"]["id"].as_str()?.to_owned(), record.clone()))).collect()
}

async fn send(
    (client, node, provider): (Client, String, Arc<Mutex<Provider>>),
    item: char,
    key: String,
) -> Result<(), StepFailure> {
    let fault = provider.lock().unwrap().send(item, &key);
    match fault.split_once(' ').unwrap_or((&fault, "")) {
        ("no_effect", "") => return Err(NoEffect::new("429").into()),
        ("no_effect", ms) => {
            let pause = Duration::from_millis(ms.parse().unwrap());
            provider.lock().unwrap().not_before = Some(Instant::now() + pause);
            return Err(NoEffect::new("429").retry_after(pause).into());
        }
        ("declined", _) => return Err(Declined::new("bounced").into()),
        ("error", _) => return Err("a time-out".into()),
        ("stop", _) => {
            let name = json!({ "operation": "mailing", "key": "k", "principal": "ann" });
            let call = post(&node, "key-status", json!({ "record": name })).await;
            post(&node, "stop", json!({ "record": call["record"]["record"], "reason": "wrong text" })).await;
        }
        ("hand_over", _) => drop(client.close().now_or_never()),
        _ => {}
    }
    Ok(())
}

fn deploy(client: &Client, node: &str, provider: &Arc<Mutex<Provider>>, within_s: Option<u64>) -> Durable<(), Counts> {
    let world = (client.clone(), node.to_owned(), Arc::clone(provider));
    let mailing = client.durable("mailing", async move |steps, ()| {
        let items: Vec<_> = {
            let mut provider = world.2.lock().unwrap();
            provider.attempts += 1;
            provider.items.chars().map(|item| (item.to_string(), item)).collect()
        };
        let send = move |item, key| send(world.clone(), item, key);
        Ok(match within_s {
            Some(seconds) => steps.resend_each("mail", Duration::from_secs(seconds), items, send).await?,
            None => steps.each("mail", items, send).await?,
        })
    });
    mailing.unwrap()
}

async fn run(scenario: &Value) {
    let (node, name) = (TestNode::start().await, &scenario["name"]);
    set_effect_ms_max(&node.client().await, 1).await;
    let text = |value: &Value| value.as_str().unwrap_or_default().to_owned();
    let provider =
        Provider { items: text(&scenario["items"]), faults: scenario["faults"].clone(), ..Default::default() };
    let (provider, url) = (Arc::new(Mutex::new(provider)), node.endpoint());
    let attempts = || provider.lock().unwrap().attempts;
    for line in scenario["script"].as_array().unwrap() {
        if line["items"].is_string() {
            provider.lock().unwrap().items = text(&line["items"]);
        }
        if let Some([item, verdict]) = line["resolve"].as_array().map(Vec::as_slice) {
            let record = &held(&url).await[&text(item)];
            let mut body = json!({ "record": record["record"], "version": record["version"], "evidence": "the log" });
            body["verdict"] = if verdict == "declined" { "completed" } else { "no_effect" }.into();
            if verdict == "declined" {
                body["outcome"] = json!({ "status": 422, "headers": { "semel-declined": "true" } });
            }
            post(&url, "resolve", body).await;
        }
        let (client, before) = (node.client().await, attempts());
        let mailing = deploy(&client, &url, &provider, scenario["within_s"].as_u64());
        // A worker hands over as soon as its client closes, and a caller only later.
        let hands_over = scenario["faults"].to_string().contains("hand_over");
        if line["call"].is_string() && !hands_over {
            drop(mailing.call("k", "ann", ()).await);
        } else {
            if before == 0 {
                mailing.start("k", "ann", ()).await.unwrap();
            }
            until("a worker has taken it", async || (client.finish_due().await, attempts() > before).1).await;
        }
        let result = deploy(&node.client().await, &url, &provider, None).result("k", "ann", Duration::ZERO).await;
        let state = match &result {
            Ok(counts) => {
                assert_eq!(json!([counts.done, counts.declined]), line["counts"], "{name}");
                "done".to_owned()
            }
            Err(CallError::Pending(pending)) => pending.state().unwrap().replace("queued", "pending"),
            Err(error) => panic!("{name}: {error}"),
        };
        let found = [state, std::mem::take(&mut provider.lock().unwrap().ran)];
        assert_eq!(found, [text(&line["call"]) + &text(&line["work"]), text(&line["ran"])], "{name}");
        assert_eq!(held(&url).await.into_keys().collect::<String>(), text(&line["held"]), "{name}");
        if line["is_due"] == false {
            let before = attempts();
            client.finish_due().await.unwrap();
            assert_eq!(attempts(), before, "{name}");
        }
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

#[tokio::test]
async fn an_id_is_known_beyond_its_batch_and_a_map_of_that_size_is_refused() {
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

//! Durable functions as Rust programs meet them: error types, changed types, contexts, shutdown and the worker's slots.

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex},
    time::Duration,
};

use anyhow::Context;
use semel_client::{
    Activity, CallError, Client, Declined, IntoFailure, Later, NoEffect, StepError, StepFailure, Steps,
};
use semel_testkit::{TestNode, until};
use serde::{Deserialize, Serialize, de::DeserializeOwned};
use serde_json::{Value, json};
use tokio::sync::Semaphore;
use tracing_subscriber::util::SubscriberInitExt;

const HOUR: Duration = Duration::from_hours(1);

/// The effects, in their order.
#[derive(Clone, Default)]
struct Log(Arc<Mutex<Vec<String>>>);

impl Log {
    async fn add<E>(&self, effect: impl ToString) -> Result<(), E> {
        self.0.lock().unwrap().push(effect.to_string());
        Ok(())
    }

    fn all(&self) -> Vec<String> {
        self.0.lock().unwrap().clone()
    }
}

fn pending<T: std::fmt::Debug>(result: Result<T, CallError>) -> semel_client::Pending {
    match result {
        Err(CallError::Pending(pending)) => pending,
        other => panic!("expected Pending, got {other:?}"),
    }
}

#[derive(Debug, thiserror::Error)]
enum ShopError {
    #[error("sold out")]
    SoldOut,
    #[error(transparent)]
    Step(#[from] StepError),
}

impl IntoFailure for ShopError {
    fn into_failure(self) -> StepFailure {
        match self {
            Self::SoldOut => Declined::new("sold_out").into(),
            Self::Step(error) => error.into(),
        }
    }
}

#[tokio::test]
async fn a_refusal_counts_through_an_error_type_that_has_opted_in_and_is_named_in_any_other() {
    async fn own(steps: Steps<ShopError>, (): ()) -> Result<(), ShopError> {
        Ok(steps.once("reserve", async || Err(ShopError::SoldOut)).await?)
    }
    async fn with_anyhow(steps: Steps<anyhow::Error>, how: u8) -> anyhow::Result<()> {
        let pay = async || match how {
            0 => Err(Declined::new("sold_out")).context("paying"),
            1 => Err(NoEffect::new("refused")).context("connecting"),
            _ => Err(Later::new(HOUR).data("wait")).context("looking"),
        };
        steps.resend("pay", 2 * HOUR, |_| pay()).await.context("checking out")
    }
    let node = TestNode::start().await;
    let client = node.client().await;
    let (own, with_anyhow) = (client.durable_with("a", own).unwrap(), client.durable_with("b", with_anyhow).unwrap());
    for result in [own.call("k", "ann", ()).await, with_anyhow.call("k", "ann", 0).await] {
        assert!(matches!(&result, Err(CallError::Declined(it)) if it.data() == "sold_out"), "{result:?}");
    }
    assert_eq!(with_anyhow.call("j", "ann", 1).await.unwrap_err().http_response().status(), 503);
    assert_eq!(pending(with_anyhow.call("j", "ann", 2).await).data(), Some(&json!("wait")));

    let hidden = client.durable("c", async |steps, how: u8| {
        steps.once("order", async || Ok(())).await?;
        let refusal = steps.once("pay", async || Err::<(), _>(Declined::new(1).into())).await.unwrap_err();
        Err::<(), _>(match how {
            0 => ShopError::from(refusal).into(),
            1 => anyhow::Error::from(refusal).context("paying").into(),
            2 => anyhow::Error::from(Declined::new(2)).into(),
            _ => "an error that has nothing to do with the refusal".into(),
        })
    });
    let hidden = hidden.unwrap();
    for how in 0..4 {
        let open = pending(hidden.call(how.to_string(), "ann", how).await);
        let is_named = open.to_string().contains("IntoFailure");
        assert_eq!((open.held(), is_named), ((how < 3).then_some("code"), how < 3), "{open}");
    }
}

#[tokio::test]
async fn a_refusal_that_a_step_hides_in_another_error_is_held_with_that_reason() {
    #[derive(Debug, thiserror::Error)]
    #[error(transparent)]
    struct Transparent(Declined);

    fn hidden(how: u8) -> StepFailure {
        match how {
            0 => anyhow::Error::from(Declined::new(1)).into(),
            1 => anyhow::Error::from(Declined::new(1)).context("paying").into(),
            2 => Transparent(Declined::new(1)).into(),
            _ => format!("only the text of {}", Declined::new(1)).into(),
        }
    }
    let node = TestNode::start().await;
    let client = node.client().await;
    let function = client.durable("f", async |steps, (kind, how): (u8, u8)| {
        steps.once("order", async || Ok(())).await?;
        let pay = async move || Err::<(), _>(hidden(how));
        match kind {
            0 => steps.once("pay", pay).await?,
            1 => steps.resend("pay", HOUR, |_| pay()).await?,
            _ => steps.retry("pay", pay).await?,
        }
        Ok(())
    });
    let function = function.unwrap();
    for (kind, how) in (0..3).flat_map(|kind| (0..4).map(move |how| (kind, how))) {
        let open = pending(function.call(format!("{kind}-{how}"), "ann", (kind, how)).await);
        let is_named = open.to_string().contains("IntoFailure");
        assert_eq!((open.held().is_some(), is_named), (how < 3 || kind == 0, how < 3), "{kind}, {how}: {open}");
    }
}

#[tokio::test]
async fn no_caller_gets_a_result_that_json_has_changed() {
    #[derive(Debug, PartialEq, Serialize, Deserialize)]
    struct Quote {
        rate: Option<f64>,
        #[serde(skip)]
        cents: u8,
    }
    let node = TestNode::start().await;
    let function = node.client().await.durable("f", async |_, (is_nan, cents): (bool, u8)| {
        Ok(Quote { rate: Some(if is_nan { f64::NAN } else { 0.5 }), cents })
    });
    let function = function.unwrap();
    for _ in 0..2 {
        assert_eq!(function.call("k", "ann", (false, 0)).await.unwrap(), Quote { rate: Some(0.5), cents: 0 });
        for (key, input) in [("nan", (true, 0)), ("skipped", (false, 7))] {
            let result = function.call(key, "ann", input).await;
            assert!(matches!(result, Err(CallError::Other(StepError::NoValue { .. }))), "{result:?}");
        }
    }
}

#[tokio::test]
async fn the_log_has_each_cause_of_a_failed_step_once() {
    let node = TestNode::start().await;
    let log = tempfile::NamedTempFile::new().unwrap();
    let lines = tracing_subscriber::fmt().with_env_filter("semel_client=warn");
    let _logging = lines.with_writer(Arc::new(log.reopen().unwrap())).set_default();
    let function = node.client().await.durable_with("f", async |steps: Steps<anyhow::Error>, how: String| {
        let fail = async || Err::<(), _>(anyhow::anyhow!("{how}-root").context(format!("{how}-context")));
        match &*how {
            "optional" => drop(steps.optional().once("pay", fail).await?),
            "caught" => drop(steps.once("pay", fail).await),
            "freed" => steps.retry("pay", fail).await?,
            _ => steps.once("pay", fail).await?,
        }
        Ok(())
    });
    let function = function.unwrap();
    for how in ["optional", "caught", "freed", "held"] {
        drop(function.call(how, "ann", how.to_owned()).await.map_err(|error| error.http_response()));
        let text = std::fs::read_to_string(log.path()).unwrap();
        assert_eq!(["root", "context"].map(|part| text.matches(&format!("{how}-{part}")).count()), [1, 1], "{text}");
    }
}

#[tokio::test]
async fn an_error_that_has_freed_the_key_asks_for_a_retry_and_a_large_refusal_fits_grpc() {
    let node = TestNode::start().await;
    let function = node.client().await.durable("f", async |_, (): ()| Err::<(), _>("the database is down".into()));
    let response = function.unwrap().call("k", "ann", ()).await.unwrap_err().http_response();
    assert_eq!((response.status().as_u16(), response.headers()["x-should-retry"].as_bytes()), (500, &b"true"[..]));
    for (letter, count, fits) in [("x", 7_000, true), ("x", 13_000, false), ("é", 2_000, false), ("%", 3_000, false)] {
        let status = tonic::Status::from(Declined::new(letter.repeat(count)));
        assert_eq!(status.message() != "declined: null", fits, "{count} times {letter}");
    }
}

#[tokio::test]
async fn map_borrows_its_items_keeps_their_order_and_lets_the_undo_come_last() {
    #[derive(PartialEq, Serialize, Deserialize)]
    struct Line {
        sku: String,
        ms: u64,
    }
    async fn ship(log: &Log, line: &Line) -> Result<String, StepFailure> {
        tokio::time::sleep(Duration::from_millis(line.ms)).await;
        if line.sku.starts_with('!') {
            return Err(Declined::new(&line.sku).into());
        }
        log.add(&line.sku).await.map(|()| line.sku.clone())
    }
    let (node, log) = (TestNode::start().await, Log::default());
    let own = log.clone();
    let function = node.client().await.durable("f", async move |steps, (lines, limit): (Vec<Line>, usize)| {
        let wanted = lines.iter().filter(|line| !line.sku.is_empty());
        let shipped = steps
            .map(wanted, limit, async |line| Ok(steps.item(&line.sku).once("ship", || ship(&own, line)).await?))
            .await;
        if let Err(StepError::Declined(_)) = shipped {
            steps.once("refund", || own.add("refund")).await?;
        }
        Ok(shipped?)
    });
    let function = function.unwrap();
    for limit in 1..5 {
        let lines = |skus: [&str; 4]| {
            skus.into_iter().zip([60, 40, 0, 20]).map(|(sku, ms)| Line { sku: sku.into(), ms }).collect()
        };
        let shipped = function.call(format!("a{limit}"), "ann", (lines(["a", "b", "", "c"]), limit)).await;
        assert_eq!(shipped.unwrap(), ["a", "b", "c"]);
        log.0.lock().unwrap().clear();
        let refused = function.call(format!("b{limit}"), "ann", (lines(["a", "!b", "!c", "d"]), limit)).await;
        assert!(matches!(&refused, Err(CallError::Declined(it)) if it.data() == "!b"), "{refused:?}");
        assert_eq!((log.all().len(), &*log.all()[2]), (3, "refund"));
    }
}

#[tokio::test]
async fn every_attempt_has_the_same_winner_of_a_select_between_reads() {
    let (node, log) = (TestNode::start().await, Log::default());
    let own = log.clone();
    let function = node.client().await.durable("f", async move |steps, (a_ms, b_ms): (u64, u64)| {
        let is_first = own.all().is_empty();
        let quote = async |name: &str, ms| {
            // A replay would have the other winner.
            let ms = if is_first { ms } else { 50 - ms };
            if ms > 0 {
                tokio::time::sleep(Duration::from_millis(ms)).await;
            }
            Ok(name.to_owned())
        };
        let winner = tokio::select! {
            quote = steps.retry("a", || quote("a", a_ms)) => quote?,
            quote = steps.retry("b", || quote("b", b_ms)) => quote?,
        };
        steps.item(&winner).once("book", || own.add(&winner)).await?;
        if is_first { Err("a crash".into()) } else { Ok(winner) }
    });
    let function = function.unwrap();
    for (times, key) in [(0, 0), (0, 50), (50, 0), (5, 5), (5, 50)].into_iter().cycle().zip(0..15) {
        log.0.lock().unwrap().clear();
        pending(function.call(key.to_string(), "ann", times).await);
        assert_eq!([function.call(key.to_string(), "ann", times).await.unwrap()], *log.all(), "{times:?}");
    }
}

/// What a function with a step of type `T` does with a result that was stored as this JSON.
async fn replayed_as<T: Serialize + DeserializeOwned + PartialEq + Send + 'static>(
    node: &TestNode,
    stored: Value,
) -> Result<Value, String> {
    let key = semel_runtime::entropy::uuid().hyphenated();
    let old = node.client().await.durable("f", async move |steps, (): ()| {
        steps.once("price", async || Ok(stored)).await?;
        Err::<(), _>("a crash".into())
    });
    pending(old.unwrap().call(&key, "ann", ()).await);
    let client = node.client().await;
    let new = client.durable("f", async |steps, (): ()| {
        Ok(json!(steps.once::<T, _>("price", async || Err("twice".into())).await?))
    });
    let new = new.unwrap();
    let Err(CallError::Pending(open)) = new.call(&key, "ann", ()).await else {
        return Ok(new.result(&key, "ann", HOUR).await.unwrap());
    };
    assert_eq!(open.held(), Some("code"));
    let principal = Some("49915e0d7d4b402e3017d010bc1c0e83cac6c797d6c16e66340fe3268693a6a1".into());
    let record = Some(semel_proto::v1::RecordId { tenant: None, operation: "f".into(), principal, key });
    Err(client.get(semel_proto::v1::GetRequest { record, with_outcome: None }).await.unwrap().reason.unwrap())
}

#[tokio::test]
async fn a_result_may_gain_or_lose_members_and_a_rename_or_a_required_member_is_named() {
    #[derive(PartialEq, Serialize, Deserialize)]
    struct Price {
        #[serde(default, alias = "cents")]
        amount: u32,
        note: Option<String>,
    }
    #[derive(PartialEq, Serialize, Deserialize)]
    struct Taxed {
        tax: u32,
    }
    let node = TestNode::start().await;
    for (stored, named) in [
        (json!({ "amount": 5 }), None),
        (json!({ "amount": 5, "note": null, "old": 1 }), None),
        (json!({ "cents": 0 }), None),
        (json!({ "cents": 5, "note": null, "old": 1 }), None),
        (json!({ "total": 5, "note": null }), Some("lost `total` and gained `amount`")),
        (json!({ "amount": 5, "remark": "x" }), Some("lost `remark` and gained `note`")),
    ] {
        let plain = replayed_as::<Price>(&node, stored.clone()).await;
        let nested = replayed_as::<BTreeMap<String, Vec<Option<Price>>>>(&node, json!({ "a/b": [null, stored] })).await;
        for result in [plain, nested] {
            assert!(
                result.as_ref().map_or_else(|reason| named.is_some_and(|it| reason.contains(it)), |_| named.is_none()),
                "{result:?}"
            );
        }
    }
    let reason = replayed_as::<Taxed>(&node, json!({})).await.unwrap_err();
    assert!(reason.contains("`tax`") && reason.contains("#[serde(default)]"), "{reason}");
}

#[tokio::test]
async fn a_retry_runs_on_the_stored_input_in_its_order() {
    /// A map that keeps its order, which the fingerprint ignores.
    #[derive(PartialEq)]
    struct Payouts(Vec<String>);
    impl Serialize for Payouts {
        fn serialize<S: serde::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
            serializer.collect_map(self.0.iter().map(|seller| (seller, 1)))
        }
    }
    impl<'de> serde::de::Visitor<'de> for Payouts {
        type Value = Self;
        fn expecting(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
            f.write_str("a map")
        }
        fn visit_map<A: serde::de::MapAccess<'de>>(mut self, mut map: A) -> Result<Self, A::Error> {
            while let Some((seller, _)) = map.next_entry::<_, u8>()? {
                self.0.push(seller);
            }
            Ok(self)
        }
    }
    impl<'de> Deserialize<'de> for Payouts {
        fn deserialize<D: serde::Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
            deserializer.deserialize_map(Self(Vec::new()))
        }
    }
    let (node, log) = (TestNode::start().await, Log::default());
    let own = log.clone();
    let function = node.client().await.durable("f", async move |steps, payouts: Payouts| {
        let is_first = own.all().is_empty();
        for (index, seller) in payouts.0.iter().enumerate() {
            steps.item(index).once("pay", || own.add(seller)).await?;
            if is_first {
                return Err("a crash".into());
            }
        }
        Ok(())
    });
    let (function, payouts) = (function.unwrap(), |order: &str| Payouts(order.chars().map(String::from).collect()));
    for retry in ["abc", "acb", "bac", "cab", "cba"] {
        log.0.lock().unwrap().clear();
        pending(function.call(retry, "ann", payouts("bca")).await);
        function.call(retry, "ann", payouts(retry)).await.unwrap();
        assert_eq!(log.all().concat(), "bca");
    }
}

tokio::task_local!(static TENANT: String);

#[tokio::test]
async fn each_attempt_has_the_first_callers_context_and_only_a_client_with_the_hook_takes_the_call() {
    let (node, log) = (TestNode::start().await, Log::default());
    let hooked = Client::builder()
        .endpoint(node.endpoint())
        .context(|| TENANT.try_get().ok(), |it, attempt| TENANT.scope(it, attempt));
    let (hooked, plain, own) = (hooked.connect().await.unwrap(), node.client().await, log.clone());
    let body = async move |steps: Steps, (): ()| {
        steps.once("order", async || Ok(())).await?;
        own.add::<StepFailure>(TENANT.try_get().unwrap_or_default()).await?;
        if own.all().len() < 3 { Err("a crash".into()) } else { Ok(()) }
    };
    let (function, without) = (hooked.durable("f", body.clone()).unwrap(), plain.durable("f", body).unwrap());
    for tenant in ["acme", "other"] {
        pending(TENANT.scope(tenant.into(), function.call("k", "ann", ())).await);
    }
    assert_eq!(pending(without.call("k", "ann", ()).await).held(), Some("unsupported"));
    until("the pass", async || TENANT.scope("worker".into(), hooked.finish_due()).await.unwrap() == 1).await;
    assert_eq!(log.all(), ["acme"; 3]);
    let error = TENANT.scope("x".repeat(9_000), function.call("j", "ann", ())).await.unwrap_err();
    assert!(error.to_string().contains("capture only ids"), "{error}");
}

#[tokio::test]
async fn a_shutdown_or_a_deadline_hands_a_call_over_after_its_current_step() {
    let node = TestNode::start().await;
    for how in ["worker", "caller", "deadline"] {
        let (log, gate, old, new) =
            (Log::default(), Arc::new(Semaphore::new(0)), node.client().await, node.client().await);
        let (own, held) = (log.clone(), Arc::clone(&gate));
        let body = async move |steps: Steps, (): ()| {
            for number in 0..6 {
                let mail = async || {
                    own.add::<StepFailure>(number).await?;
                    held.acquire().await?.forget();
                    Ok(())
                };
                steps.item(number).once("mail", mail).await?;
            }
            Ok(())
        };
        let (function, _) = (old.durable(how, body.clone()).unwrap(), new.durable(how, body).unwrap());
        let running = async {
            if how == "caller" {
                return assert!(pending(function.call("k", "ann", ()).await).is_accepted());
            }
            function.start("k", "ann", ()).await.unwrap();
            if how == "worker" {
                old.start_worker()
            } else {
                assert_eq!(old.finish_due_within(Duration::from_secs(5)).await.unwrap(), 0)
            }
        };
        let stopping = async {
            until("the first mail", async || log.all().len() == 1).await;
            match how {
                "worker" => assert!(tokio::join!(old.close_within(HOUR), async { gate.add_permits(9) }).0),
                "caller" => drop(old.close_within(Duration::ZERO).await),
                _ => tokio::time::sleep(Duration::from_secs(5)).await,
            }
            gate.add_permits(9);
        };
        tokio::join!(running, stopping);
        assert_eq!(log.all().len(), 1, "{how}");
        assert_eq!((new.finish_due().await.unwrap(), log.all().concat()), (1, "012345".into()), "{how}");
    }
}

#[tokio::test]
async fn a_function_that_hangs_leaves_slots_to_the_others_and_a_waiting_call_takes_none() {
    let (node, log) = (TestNode::start().await, Log::default());
    let (client, hanging, paid) = (node.client().await, log.clone(), Arc::new(Semaphore::new(0)));
    let slow = client.durable("slow", async move |steps, (): ()| {
        Ok(steps
            .retry("hang", async || {
                hanging.add::<StepFailure>("hang").await.and(std::future::pending::<Result<(), _>>().await)
            })
            .await?)
    });
    let payment = Arc::clone(&paid);
    let waits = client.durable("waits", async move |steps, order: u32| {
        steps.label("order", order);
        steps
            .retry("paid", async || payment.try_acquire().map(drop).map_err(|_| Later::new(HOUR).data(order).into()))
            .await?;
        Ok(order)
    });
    let (slow, waits) = (slow.unwrap(), waits.unwrap());
    for key in 0..12 {
        slow.start(key.to_string(), "ann", ()).await.unwrap();
    }
    client.start_worker();
    until("the hanging calls", async || log.all().len() >= 6).await;
    for order in 0..4 {
        waits.start(order.to_string(), "ann", order).await.unwrap();
    }
    let status = async || waits.status("3", "ann").await.unwrap();
    until("the wait", async || status().await.activity == Some(Activity::Waiting)).await;
    assert_eq!((status().await.data, &*status().await.steps[0].0), (Some(json!(3)), "paid"));
    let unknown = waits.result("3", "bob", HOUR).await.unwrap_err().http_response();
    assert_eq!((unknown.status().as_u16(), unknown.headers()["semel-error"].as_bytes()), (404, &b"not_found"[..]));
    paid.add_permits(1);
    assert_eq!(client.wake("order", 3).await.unwrap(), 1);
    assert_eq!((waits.result("3", "ann", Duration::from_secs(60)).await.unwrap(), log.all().len()), (3, 6));
}

//! Requests with steps. The conformance suite has the rules that all clients share.

use std::{sync::Mutex, time::Duration};

use semel_client::{
    Client, Declined, Disposition, Done, Error, OnFailure, StepError, StepFailure, Steps, ValueError,
    receipts::Receipts,
};
use semel_core::json::Json;
use semel_proto::v1::State;
use semel_testkit::{
    TestNode,
    calls::{charge, read, state},
    shop::{Shop, connect},
};

const HOUR: Duration = Duration::from_hours(1);

#[derive(Default)]
struct Effects(Mutex<Vec<&'static str>>);

impl Effects {
    fn add(&self, name: &'static str) -> Result<(), StepFailure> {
        self.0.lock().unwrap().push(name);
        Ok(())
    }

    fn take(&self) -> Vec<&'static str> {
        std::mem::take(&mut self.0.lock().unwrap())
    }
}

#[tokio::test]
async fn the_test_kit_keeps_a_step_in_the_tenant_of_its_request() {
    let node = TestNode::start().await;
    let client = node.store().builder().principal("default-user").service("shop").connect_lazy().unwrap();
    let effects = Effects::default();
    for tenant in ["default", "acme"] {
        for fails in [true, false] {
            let run = charge(&client, "k").tenant(tenant).run_steps(async |steps| {
                let (one, two) = (steps.item(1), steps.item(2));
                tokio::try_join!(
                    one.once("row", async || effects.add("1")),
                    two.once("row", async || effects.add("2"))
                )?;
                if fails { Err("after the steps".into()) } else { Ok(7) }
            });
            assert_eq!(run.await.ok(), (!fails).then_some(7));
        }
        assert_eq!(effects.take().len(), 2);
    }
}

#[tokio::test]
async fn a_step_whose_result_is_not_recorded_stops_its_message() {
    let node = TestNode::start().await;
    let (store, effects, outage) = (node.store(), Effects::default(), Mutex::new(None));
    let client = store.client();
    let deliver = || {
        charge(&client, "k").consume_steps(async |steps| {
            let row = async || {
                *outage.lock().unwrap() = Some(store.store_down());
                effects.add("row")
            };
            steps.once("row", row).await?;
            Ok(steps.once("mail", async || effects.add("mail")).await?)
        })
    };
    assert!(matches!(deliver().await, Disposition::RetryLater { reason, .. } if reason.contains("`row`")));
    assert_eq!(effects.take(), ["row"]);
    outage.lock().unwrap().take();
    semel_testkit::until("the redelivery", async || deliver().await == Disposition::Ack).await;
    assert_eq!(effects.take(), ["mail"]);
}

#[tokio::test]
async fn a_cancelled_or_crashed_step_recovers_by_its_kind() {
    let node = TestNode::start().await;
    let (store, effects) = (node.store(), Effects::default());
    let client = store.client();
    let pay = || {
        charge(&client, "resent")
            .run_steps(async |steps| Ok(steps.resend("charge", HOUR, async |_| effects.add("charge")).await?))
    };
    store.crash_after_effect();
    assert!(matches!(pay().await, Err(StepError::Semel { source: Error::Unrecorded { .. }, .. })));
    pay().await.unwrap();
    assert_eq!(effects.take(), ["charge", "charge"]);

    let started = tokio::sync::Notify::new();
    let ship = || {
        charge(&client, "held").run_steps(async |steps| {
            let hang = async || {
                started.notify_one();
                std::future::pending::<Result<(), StepFailure>>().await
            };
            Ok(steps.once("ship", hang).await?)
        })
    };
    tokio::select! {
        ended = ship() => panic!("{ended:?}"),
        () = started.notified() => {}
    }
    semel_testkit::until("the reports", async || client.backlog().reports == 0).await;
    let error = ship().await.unwrap_err();
    assert!(error.to_string().contains("its step `ship`"), "{error}");
}

#[tokio::test]
async fn a_result_that_is_not_stored_fails_the_retry_and_the_test_kit() {
    async fn run<T: Clone + PartialEq + serde::Serialize + serde::de::DeserializeOwned>(
        client: &Client,
        key: &str,
        value: T,
    ) -> StepError {
        let run = charge(client, key).run_steps(async |steps| -> Result<(), StepFailure> {
            assert!(steps.once("row", async || Ok(value.clone())).await? == value);
            Err("after the step".into())
        });
        run.await.unwrap_err()
    }
    let node = TestNode::start().await;
    let (client, kit, large) = (node.client().await, node.store().client(), "x".repeat(2 << 20));
    for error in [run(&client, "lossy", Some(None::<u8>)).await, run(&client, "large", large.clone()).await] {
        assert!(matches!(error, StepError::Failed { .. }), "{error}");
    }
    for error in [run(&client, "lossy", Some(None::<u8>)).await, run(&client, "large", large.clone()).await] {
        assert!(matches!(error, StepError::NoValue { source: ValueError::NotStored, .. }), "{error}");
    }
    for error in [run(&kit, "lossy", Some(None::<u8>)).await, run(&kit, "large", large).await] {
        assert!(error.to_string().contains("return an id"), "{error}");
    }
}

#[tokio::test]
async fn an_unfinished_request_has_the_reasons_of_the_contract() {
    let rules = Json::parse(include_bytes!("../../../../conformance/http/rules.json")).unwrap();
    let text =
        |name| rules.member("step").unwrap().member(name).unwrap().as_str().unwrap().replace("{value}", "charge");
    let node = TestNode::start().await;
    let client = node.store().client();
    for (calls_it, expected) in [(true, text("open")), (false, text("skipped"))] {
        let run = charge(&client, "k").run_steps(async |steps| {
            if calls_it {
                steps.resend("charge", HOUR, async |_| Err::<(), _>("timed out".into())).await.unwrap_err();
            }
            Ok(())
        });
        let Err(StepError::Semel { source: Error::Unfinished { reason, .. }, .. }) = run.await else { panic!() };
        assert_eq!((reason, state(&client, "k").await), (expected, State::Indeterminate));
    }
    let refused = charge(&client, "k").on_failure(OnFailure::Retry).run_steps(async |_| Ok(())).await.unwrap_err();
    assert!(refused.to_string().contains("each step has its own"), "{refused}");
}

#[tokio::test]
async fn no_outcome_is_recorded_after_a_step_that_could_not_be_claimed() {
    let node = TestNode::start().await;
    let store = node.store();
    let client = store.client();
    for (is_optional, calls_again) in [(false, false), (true, false), (false, true)] {
        let run = charge(&client, "k").run_steps(async |steps| {
            let (outage, mail) = (store.store_down(), async || Ok(()));
            if is_optional {
                steps.optional().once("mail", mail).await.unwrap_err();
            } else {
                steps.once("mail", mail).await.unwrap_err();
            }
            drop(outage);
            if calls_again { Ok(steps.once("mail", mail).await?) } else { Ok(()) }
        });
        match run.await {
            Err(StepError::Semel { source: Error::Unfinished { .. }, .. }) => assert!(!calls_again),
            ended => assert!(calls_again && ended.is_ok(), "{ended:?}"),
        }
    }
}

#[tokio::test]
async fn a_closing_client_lets_its_requests_finish() {
    let node = TestNode::start().await;
    let client = node.store().client();
    let run = charge(&client, "k").run_steps(async |steps| {
        assert!(!client.close_within(Duration::ZERO).await, "this handler is running");
        Ok(steps.once("mail", async || Ok(7)).await?)
    });
    assert_eq!(run.await.unwrap(), 7);
}

async fn order(steps: &Steps, url: &str, sql: &str) -> Result<i32, StepError> {
    let (receipts, mut db) = (Receipts::default(), connect(url).await);
    steps.transaction("order", &receipts, &mut db, async |tx| Ok(tx.query_one(sql, &[]).await?.get(0))).await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs scripts/with-postgres"]
async fn a_transaction_step_commits_once() {
    let shop = Shop::open().await;
    let store = shop.single.store();
    let client = store.client();
    let attempt = async |sql: &'static str| {
        let url = shop.url.clone();
        let run = charge(&client, "k").run_steps(async move |steps| Ok(order(&steps, &url, sql).await?));
        tokio::spawn(run).await.unwrap()
    };
    let error = attempt("INSERT INTO orders VALUES (1), (1 / 0) RETURNING number").await.unwrap_err();
    assert!(matches!(&error, StepError::Failed { name, .. } if name == "order"), "{error}");
    assert_eq!(state(&client, "k").await, State::Absent);

    store.crash_after_effect();
    let error = attempt("INSERT INTO orders VALUES (2) RETURNING number").await.unwrap_err();
    assert!(matches!(&error, StepError::Semel { source: Error::Unrecorded { .. }, .. }), "{error}");
    let other = client.operation("charge.create").key("k").request_json("0").run_steps(async |_| Ok(0)).await;
    assert!(matches!(other, Err(StepError::NoOutcome { done, .. }) if matches!(*done, Done::Conflict(_))));
    assert_eq!(attempt("INSERT INTO orders VALUES (3) RETURNING number").await.unwrap(), 2);
    assert_eq!(shop.count("orders").await, 1);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs scripts/with-postgres"]
async fn a_transaction_step_that_was_cut_short_can_be_refused() {
    let shop = Shop::open().await;
    let started = tokio::sync::Notify::new();
    let attempt = |hangs: bool| {
        let (started, url) = (&started, &shop.url);
        charge(&shop.client, "k").run_steps(async move |steps| {
            let (receipts, mut db) = (Receipts::default(), connect(url).await);
            let order = steps.transaction("order", &receipts, &mut db, async |_| {
                if hangs {
                    started.notify_one();
                    std::future::pending::<()>().await;
                }
                Err::<(), _>("sold out".into())
            });
            Ok(order.await?)
        })
    };
    tokio::select! {
        ended = attempt(true) => panic!("{ended:?}"),
        () = started.notified() => {}
    }
    semel_testkit::until("the reports", async || shop.client.backlog().reports == 0).await;
    assert_eq!(attempt(false).await.unwrap_err().to_string(), "`order` failed: sold out");
    // An open step would have to be reached first.
    assert_eq!(charge(&shop.client, "k").run_steps(async |_| Ok(7)).await.unwrap(), 7);
    assert_eq!(shop.count("semel_receipts WHERE fence > 0 AND outcome IS NULL").await, 1);
}

#[tokio::test]
async fn no_fallback_runs_for_a_step_whose_failure_the_store_has_missed() {
    let node = TestNode::start().await;
    let (store, effects) = (node.store(), Effects::default());
    let run = charge(&store.client(), "k").run_steps(async |steps| {
        let outage = store.store_down();
        steps.once("first", async || effects.add("first")).await.unwrap_err();
        drop(outage);
        Ok(steps.once("fallback", async || effects.add("fallback")).await?)
    });
    assert!(matches!(run.await, Err(StepError::Semel { name, .. }) if name == "first"));
    assert!(effects.take().is_empty());
}

#[tokio::test]
async fn a_refusal_after_a_failed_step_is_labelled_with_that_step() {
    let node = TestNode::start().await;
    let client = node.client().await;
    let run = charge(&client, "k").run_steps(async |steps| -> Result<(), _> {
        let uuid = steps.resend("charge", HOUR, async |key| Ok(semel_client::downstream_uuid(&key))).await?;
        assert!(semel_core::id::Uuid::parse_hyphenated(&uuid).is_some());
        steps.once("ship", async || Err::<(), _>(StepFailure::no_effect(""))).await.unwrap_err();
        Err(Declined::new("locked").into())
    });
    assert!(matches!(run.await, Err(StepError::Declined(_))));
    assert_eq!(read(&client, "k").await.labels["failed_step"], "ship");
}

#[tokio::test]
async fn a_pass_tries_a_request_once_and_records_its_refusal() {
    let node = TestNode::start().await;
    let (client, effects) = (node.client().await, Effects::default());
    let pay = async |steps: Steps, failure| {
        steps.resend("pay", HOUR, async |_| effects.add("pay").and(Err::<(), _>(failure))).await
    };
    let request = client.operation("pay").key("k").request_json(r#"{"principal":"admin"}"#).keep_request(true);
    let call = || request.clone().run_steps(async |steps| Ok(pay(steps, "down".into()).await?));
    call().await.unwrap_err();
    for declines in [false, true] {
        let pass = client.finish_older_than("pay", Duration::ZERO, async |left, steps| {
            assert_eq!(left.principal(), None);
            Err(pay(steps, if declines { Declined::new(7).into() } else { "down".into() }).await.unwrap_err().into())
        });
        assert_eq!(pass.await.unwrap(), u64::from(declines));
    }
    assert!(matches!(call().await, Err(StepError::Declined(refusal)) if refusal.data() == 7));
    assert_eq!(effects.take().len(), 3);
}

//! Durable functions. The generated handlers of the conformance suite cover branches, deploys and crashes.

use std::{
    collections::{HashMap, HashSet},
    sync::{
        Arc,
        atomic::{AtomicU32, Ordering},
    },
    time::Duration,
};

use semel_client::{
    CallError, Client, Declined, Durable, EventKind, Later, StepError, StepFailure,
    receipts::{Database, Receipts},
};
use semel_proto::v1;
use semel_testkit::{
    TestNode,
    calls::set_policy,
    shop::{Shop, connect},
    until,
};
use tokio::{
    io::copy_bidirectional,
    net::{TcpListener, TcpStream},
    sync::watch,
};
use tokio_postgres::types::Type;

#[derive(Clone, Default)]
struct Calls(Arc<AtomicU32>);

impl Calls {
    /// Returns the number of this call, from 1.
    async fn add(&self) -> Result<u32, StepFailure> {
        Ok(self.0.fetch_add(1, Ordering::SeqCst) + 1)
    }

    fn count(&self) -> u32 {
        self.0.load(Ordering::SeqCst)
    }
}

fn counter(client: &Client) -> Durable<String, u32> {
    let calls = Calls::default();
    client.durable("f", async move |steps, _| Ok(steps.once("count", || calls.add()).await?)).unwrap()
}

#[tokio::test]
async fn a_cancel_by_any_name_of_a_function_finds_its_call() {
    let node = TestNode::start().await;
    counter(&node.client().await).call("k", "ann", String::new()).await.unwrap();
    let client = node.client().await;
    let renamed = client.durable("g", async |_, _: String| Ok(0)).unwrap().formerly("f").unwrap();
    renamed.call("new", "ann", String::new()).await.unwrap();
    for (name, key) in [("g", "k"), ("f", "new")] {
        let status = client.operation(name).key(key).principal("ann").cancel("test").await.unwrap();
        assert!(matches!(status, semel_client::KeyStatus::Completed(_)), "{name}: {status:?}");
    }
}

#[tokio::test]
async fn a_key_runs_once_for_each_user_and_bad_calls_do_not_run() {
    let node = TestNode::start().await;
    let function = counter(&node.client().await);
    let call = |key: &'static str, user: &'static str| function.call(key, user, String::new());
    let (first, second_click) = tokio::join!(call("k", "ann"), call("\"k\"", "ann"));
    assert_eq!((first.unwrap(), second_click.unwrap()), (1, 1));
    for (key, user, bytes, status) in
        [("k", "ann", 1, 422), ("", "ann", 0, 400), ("k", "None", 0, 401), ("j", "ann", 65_536, 413)]
    {
        assert_eq!(function.call(key, user, "x".repeat(bytes)).await.unwrap_err().http_response().status(), status);
    }
    assert_eq!(call("k", "bob").await.unwrap(), 2);
    let hash_of_ann = "49915e0d7d4b402e3017d010bc1c0e83cac6c797d6c16e66340fe3268693a6a1";
    assert_ne!(call("k", hash_of_ann).await.ok(), Some(1));
    assert!(function.formerly("POST /orders/{id}").is_err());
}

#[tokio::test]
async fn a_result_that_is_not_stored_ends_the_attempt_until_the_code_does_without_it() {
    let node = TestNode::start().await;
    let (old, new, backups) = (node.client().await, node.client().await, Calls::default());
    let calls = backups.clone();
    let function = old.durable("f", async move |steps, (): ()| {
        if steps.once("charge", async || Ok(Some("x".repeat(2 << 20)))).await.is_err() {
            steps.once("backup", || calls.add()).await.unwrap_err();
        }
        Ok(1)
    });
    let function = function.unwrap();
    let Err(CallError::Pending(pending)) = function.call("k", "ann", ()).await else { panic!() };
    assert!(matches!(pending.cause(), StepError::NoValue { name, .. } if name == "charge"), "{pending}");

    let renamed = new.durable("g", async |steps, (): ()| {
        steps.once("charge", async || Err::<(), _>("charged twice".into())).await?;
        Ok(2)
    });
    renamed.unwrap().formerly("f").unwrap();
    until("the pass", async || new.finish_due().await.unwrap() == 1).await;
    assert_eq!((function.call("k", "ann", ()).await.unwrap(), backups.count()), (2, 0));
}

#[tokio::test]
async fn a_result_above_the_policy_is_an_error_and_a_refusal_stands() {
    let node = TestNode::start().await;
    let client = node.client().await;
    set_policy(&client, v1::Policy { outcome_bytes_max: Some(2048), ..Default::default() }).await;
    let function = client.durable("f", async |steps, declines: bool| {
        let large = "x".repeat(4096);
        steps.once("a", async || if declines { Err(Declined::new(&large).into()) } else { Ok(()) }).await?;
        Ok(large)
    });
    let function = function.unwrap();
    for _ in 0..2 {
        let (value, refusal) = (function.call("k", "ann", false).await, function.call("j", "ann", true).await);
        assert!(matches!(value, Err(CallError::Other(StepError::NoValue { .. }))), "{value:?}");
        assert!(matches!(refusal, Err(CallError::Declined(_))), "{refusal:?}");
    }
}

#[tokio::test]
async fn a_dropped_step_or_a_panic_ends_the_attempt_and_the_worker_goes_on() {
    let node = TestNode::start().await;
    let (client, attempts, done) = (node.client().await, Calls::default(), Calls::default());
    let mails = done.clone();
    let function = client.durable("f", async move |steps, (): ()| {
        let (attempt, started) = (attempts.add().await?, tokio::sync::Notify::new());
        let charge = steps.resend("charge", Duration::from_hours(1), async |_| {
            if attempt == 1 {
                started.notify_one();
                std::future::pending::<()>().await;
            }
            assert_ne!(attempt, 2, "the panic of this test");
            Ok(())
        });
        tokio::select! {
            charged = charge => charged?,
            () = started.notified() => return Err(Declined::new("timed out").into()),
        }
        assert_eq!(steps.optional().once("mail", || mails.add()).await?, None);
        Ok(())
    });
    let function = function.unwrap();
    for _ in 0..2 {
        assert!(matches!(function.call("k", "ann", ()).await, Err(CallError::Pending(_))));
    }
    client.start_worker();
    until("the worker", async || done.count() == 1).await;
    function.call("k", "ann", ()).await.unwrap();
    assert!(client.close_within(Duration::from_secs(30)).await);
}

#[tokio::test]
async fn a_worker_leaves_a_node_that_has_frozen() {
    let (node, relay) = (TestNode::start().await, TcpListener::bind("127.0.0.1:0").await.unwrap());
    let (endpoints, is_frozen) =
        ([relay.local_addr().unwrap().to_string(), node.endpoint()], watch::Sender::new(false));
    let (address, frozen) = (node.endpoint().replace("http://", ""), is_frozen.subscribe());
    tokio::spawn(async move {
        while let Ok((mut near, _)) = relay.accept().await {
            let (mut far, mut frozen) = (TcpStream::connect(&address).await.unwrap(), frozen.clone());
            tokio::spawn(async move {
                tokio::select! {
                    _ = copy_bidirectional(&mut near, &mut far) => return,
                    _ = frozen.wait_for(|is_frozen| *is_frozen) => {}
                }
                std::future::pending::<()>().await;
            });
        }
    });
    let worker = Client::builder().endpoints(endpoints);
    let (worker, mails) = (worker.connect().await.unwrap(), Calls::default());
    let define = |client: &Client| {
        let mails = mails.clone();
        client.durable("f", async move |steps, (): ()| Ok(steps.once("mail", || mails.add()).await?)).unwrap()
    };
    define(&worker);
    worker.start_worker();
    // With one endpoint, three waits would outlast `until`.
    let answers = async || node.metric(r#"semel_requests_total{method="Due",answer="ok"}"#).await;
    until("short waits", async || answers().await > Some(3)).await;
    is_frozen.send_replace(true);
    define(&node.client().await).start("k", "ann", ()).await.unwrap();
    until("the worker has moved on", async || mails.count() == 1).await;
}

#[tokio::test]
async fn a_bounced_mail_does_not_stop_those_beside_it() {
    let node = TestNode::start().await;
    let function = node.client().await.durable("f", async |steps, count: u32| {
        let mail = async |to| {
            steps.item(to).once("mail", async || if to == 3 { Err(Declined::new(to).into()) } else { Ok(()) }).await
        };
        Ok(futures_util::future::join_all((0..count).map(mail)).await.iter().flatten().count())
    });
    assert_eq!(function.unwrap().call("k", "ann", 25).await.unwrap(), 24);
}

#[tokio::test]
async fn no_step_gets_a_row_whose_skipped_column_was_lost() {
    #[derive(PartialEq, serde::Serialize, serde::Deserialize)]
    struct Row {
        #[serde(skip)]
        hidden: u32,
    }
    let node = TestNode::start().await;
    let function = node.client().await.durable("f", async |steps, (kind, hidden): (u8, u32)| {
        let row = match kind {
            0 => steps.retry("load", async || Ok(Row { hidden })).await?,
            1 => steps.once("load", async || Ok(Row { hidden })).await?,
            _ => steps.resend("load", Duration::from_hours(1), async |_| Ok(Row { hidden })).await?,
        };
        Ok(steps.once("save", async || Ok(row.hidden)).await?)
    });
    let function = function.unwrap();
    for kind in 0..3 {
        for (hidden, saved) in [(0, Some(0)), (7, None)] {
            assert_eq!(function.call(&format!("{kind}-{hidden}"), "ann", (kind, hidden)).await.ok(), saved);
        }
    }
}

#[tokio::test]
async fn a_retry_whose_sets_have_another_order_gets_the_result() {
    type Cart = (Vec<u8>, HashSet<u8>, HashMap<String, Vec<HashSet<u8>>>);
    let (node, calls) = (TestNode::start().await, Calls::default());
    let client = node.client().await;
    let function = client.durable("f", async move |steps, _: Cart| Ok(steps.once("count", || calls.add()).await?));
    let function = function.unwrap();
    let call = |list: [u8; 2], last: u8| {
        let nested = ["a", "b"].map(|name| (name.to_owned(), vec![[1, 2].into(), (0..last).collect()]));
        function.call("k", "ann", (list.into(), [9, 10].into(), nested.into()))
    };
    for _ in 0..20 {
        assert_eq!(call([2, 1], 20).await.unwrap(), 1);
    }
    for other in [call([1, 2], 20).await, call([2, 1], 21).await] {
        assert!(other.unwrap_err().http_response().body().contains("key_reused"));
    }
}

#[tokio::test]
async fn a_wait_inside_another_error_holds_the_call_and_names_the_fix() {
    let node = TestNode::start().await;
    let function = node.client().await.durable("f", async |steps, is_wrapped: bool| {
        steps.once("charge", async || Ok(())).await?;
        let paid = steps.retry("paid", async || {
            let later = Later::new(Duration::from_hours(1));
            Err::<(), _>(if is_wrapped { std::io::Error::other(later).into() } else { later.into() })
        });
        Ok(paid.await?)
    });
    let function = function.unwrap();
    let Err(CallError::Pending(waiting)) = function.call("j", "ann", false).await else { panic!() };
    assert!(waiting.held().is_none() && waiting.waits_until().is_some(), "{waiting}");
    let Err(CallError::Pending(held)) = function.call("k", "ann", true).await else { panic!() };
    assert!(held.to_string().contains("Later inside another error"), "{held}");
    assert_eq!(function.status("k", "ann").await.unwrap().held.as_deref(), Some("code"));
}

#[tokio::test]
async fn the_reason_of_a_step_that_has_panicked_says_so() {
    let node = TestNode::start().await;
    let client = node.client().await;
    let function = client.durable("f", async |steps, (): ()| {
        Ok(steps.once("ship", async || -> Result<(), StepFailure> { panic!("the panic of this test") }).await?)
    });
    function.unwrap().call("k", "ann", ()).await.unwrap_err();
    let mut steps = client.list(v1::ListRequest { operation: Some("ship".into()), ..Default::default() });
    assert_eq!(steps.next_page().await.unwrap().unwrap().records[0].reason(), "the step panicked");
}

#[tokio::test]
async fn the_test_kit_keeps_a_step_in_the_tenant_of_its_call() {
    let node = TestNode::start().await;
    let (store, rows) = (node.store(), Calls::default());
    for (tenant, count) in [("default", 2), ("acme", 4)] {
        let client = store.builder().tenant(tenant).principal("default-user").service("shop").connect_lazy().unwrap();
        let (calls, attempts) = (rows.clone(), Calls::default());
        let function = client.durable("f", async move |steps, (): ()| {
            let (one, two) = (steps.item(1), steps.item(2));
            tokio::try_join!(one.once("row", || calls.add()), two.once("row", || calls.add()))?;
            if attempts.add().await? == 1 { Err("after the steps".into()) } else { Ok(7) }
        });
        let function = function.unwrap();
        assert_eq!(
            [function.call("k", "ann", ()).await.ok(), function.call("k", "ann", ()).await.ok()],
            [None, Some(7)]
        );
        assert_eq!(rows.count(), count);
    }
}

#[tokio::test]
async fn a_crashed_resend_step_is_sent_again_with_the_same_uuid() {
    let node = TestNode::start().await;
    let (store, (sender, uuids)) = (node.store(), std::sync::mpsc::channel());
    let function = store.client().durable("f", async move |steps, (): ()| {
        let send = async |key: String| Ok(sender.send(semel_client::downstream_uuid(&key))?);
        Ok(steps.resend("charge", Duration::from_hours(1), send).await?)
    });
    let function = function.unwrap();
    store.crash_after_effect();
    assert!(matches!(function.call("k", "ann", ()).await, Err(CallError::Pending(_))));
    function.call("k", "ann", ()).await.unwrap();
    let [first, second] = &uuids.try_iter().collect::<Vec<_>>()[..] else { panic!("it was not sent twice") };
    assert!(first == second && semel_core::id::Uuid::parse_hyphenated(first).is_some());
}

#[tokio::test]
async fn a_closing_client_lets_its_calls_finish() {
    let node = TestNode::start().await;
    let (client, started) = (node.client().await, Arc::new(tokio::sync::Barrier::new(2)));
    let (barrier, own) = (started.clone(), client.clone());
    let function = client.durable("f", async move |steps, (): ()| {
        barrier.wait().await;
        let probe = || own.operation("probe").key("k").request_json("1").claim();
        while !matches!(probe().await, Err(semel_client::Error::Closed)) {}
        Ok(steps.once("mail", async || Ok(7)).await?)
    });
    let function = function.unwrap();
    let close = async {
        started.wait().await;
        client.close_within(Duration::from_mins(1)).await
    };
    let (result, is_drained) = tokio::join!(function.call("k", "ann", ()), close);
    assert_eq!((result.unwrap(), is_drained), (7, true));
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs scripts/with-postgres"]
async fn a_transaction_step_that_was_cut_short_is_fenced_off_when_it_fails() {
    let shop = Shop::open().await;
    let (url, attempts) = (shop.url.clone(), Calls::default());
    let function = shop.client.durable("f", async move |steps, (): ()| {
        let (attempt, receipts, mut db) = (attempts.add().await?, Receipts::default(), connect(&url).await);
        let order = steps.transaction("order", &receipts, &mut db, async |_| {
            assert_ne!(attempt, 1, "the panic of this test");
            if attempt == 2 { Err("sold out".into()) } else { Ok(7) }
        });
        Ok(order.await?)
    });
    let function = function.unwrap();
    function.call("k", "ann", ()).await.unwrap_err();
    let error = function.call("k", "ann", ()).await.unwrap_err();
    assert!(error.to_string().contains("`order` failed: sold out"), "{error}");
    assert_eq!(shop.count("semel_receipts WHERE fence > 0 AND outcome IS NULL").await, 1);
    assert_eq!(function.call("k", "ann", ()).await.unwrap(), 7);
}

/// Each transaction has a new connection.
#[derive(Clone)]
pub(crate) struct Url(pub(crate) String);

impl Database for Url {
    type Transaction = tokio_postgres::Client;

    async fn begin(&self) -> Result<Self::Transaction, StepFailure> {
        let db = connect(&self.0).await;
        db.batch_execute("BEGIN").await?;
        Ok(db)
    }

    async fn query(db: &mut Self::Transaction, sql: &str, parameters: &[&str]) -> Result<Vec<String>, StepFailure> {
        let parameters: Vec<_> = parameters.iter().map(|text| (text as _, Type::TEXT)).collect();
        Ok(db.query_typed(sql, &parameters).await?.iter().map(|row| row.get("value")).collect())
    }

    async fn commit(db: Self::Transaction) -> Result<(), StepFailure> {
        Ok(db.batch_execute("COMMIT").await?)
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs scripts/with-postgres"]
async fn a_transaction_step_commits_once_through_any_library() {
    let shop = Shop::open().await;
    let (store, db, inner) = (shop.single.store(), Url(shop.url.clone()), counter(&shop.client));
    let function = store.client().durable("f", async move |steps, sql: String| {
        let receipts = Receipts::default();
        let order = steps.transaction_in("order", &receipts, &db, async |tx| {
            assert!(inner.call("k", "ann", String::new()).await.is_err());
            tx.batch_execute("INSERT INTO orders DEFAULT VALUES").await?;
            tx.batch_execute(&sql).await.map_err(|_| Declined::new("sold out"))?;
            Ok(if sql == "-- lossy" { f64::NAN } else { 1.0 })
        });
        Ok(order.await?)
    });
    let function = function.unwrap();
    let status = async |sql: &str| {
        function
            .call(sql, "ann", sql.to_owned())
            .await
            .map_or_else(|error| error.http_response().status().as_u16(), |_| 200)
    };
    for (sql, retry) in [("SELECT 1", 200), ("SELECT 1 / 0", 422)] {
        store.crash_after_effect();
        assert_eq!((status(sql).await, status(sql).await, shop.count("orders").await), (503, retry, 1), "{sql}");
    }
    assert_eq!((status("-- lossy").await, shop.count("orders").await), (500, 1));
    let escapes = "ROLLBACK; INSERT INTO orders DEFAULT VALUES";
    assert_eq!((status(escapes).await, status(escapes).await, shop.count("orders").await), (503, 503, 2));
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs scripts/with-postgres"]
async fn a_transaction_step_writes_its_receipt_in_two_statements_with_the_time_outs_set() {
    let shop = Shop::open().await;
    let observer = connect(&shop.url).await;
    let trigger = "CREATE TABLE seen (timeout text);
        CREATE FUNCTION note() RETURNS trigger LANGUAGE plpgsql
            AS $$ BEGIN INSERT INTO seen VALUES (current_setting('lock_timeout')); RETURN NEW; END $$;
        CREATE TRIGGER note BEFORE INSERT ON semel_receipts FOR EACH ROW EXECUTE FUNCTION note()";
    observer.batch_execute(trigger).await.unwrap();
    let db = Url(shop.url.clone());
    let function = shop.client.durable("f", async move |steps, (): ()| {
        steps.transaction("direct", &Receipts::default(), &mut connect(&db.0).await, async |_| Ok(())).await?;
        Ok(steps.transaction_in("pooled", &Receipts::default(), &db, async |_| Ok(())).await?)
    });
    function.unwrap().call("k", "ann", ()).await.unwrap();
    let seen = observer.query("SELECT timeout FROM seen", &[]).await.unwrap();
    assert_eq!(seen.iter().map(|row| row.get(0)).collect::<Vec<&str>>(), ["5s"; 4]);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs scripts/with-postgres"]
async fn a_transaction_step_has_its_receipt_deleted_once_that_is_old() {
    let shop = Shop::open().await;
    let (db, receipts) = (Url(shop.url.clone()), Receipts::default());
    let own = db.clone();
    let function = shop.client.durable("f", async move |steps, (): ()| {
        Ok(steps.transaction_in("order", &Receipts::default(), &own, async |_| Ok(())).await?)
    });
    function.unwrap().call("k", "ann", ()).await.unwrap();
    for (age, deleted) in [(Duration::from_hours(1), 0), (Duration::ZERO, 1)] {
        assert_eq!(receipts.clean_up_in(&shop.client, &db, age).await.unwrap(), deleted);
    }
    assert_eq!(shop.count("semel_receipts").await, 0);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs scripts/with-postgres"]
async fn old_receipts_are_deleted_every_hour_where_steps_run_or_the_table_is_named() {
    let shop = Shop::open().await;
    let check = async |runs_steps: bool| {
        let (client, db) = (shop.single.client().await, Url(shop.url.clone()));
        if runs_steps {
            let function = client.durable("f", async move |steps, (): ()| {
                Ok(steps.transaction_in("order", &Receipts::default(), &db, async |_| Ok(())).await?)
            });
            function.unwrap().call("k", "ann", ()).await.unwrap();
        } else {
            Receipts::default().keep_clean(&client, &db);
        }
        for _ in 0..2 {
            let old = "INSERT INTO semel_receipts VALUES (repeat('a', 64), 1, NULL, NULL, now() - interval '31 days')";
            shop.db.batch_execute(old).await.unwrap();
            let mut hours = 0..60;
            while shop.count("semel_receipts WHERE id = repeat('a', 64)").await > 0 {
                hours.next().expect("the old receipt is deleted");
                tokio::time::pause();
                tokio::time::advance(Duration::from_hours(1)).await;
                tokio::time::resume();
                tokio::time::sleep(Duration::from_millis(500)).await;
            }
        }
        assert_eq!(shop.count("semel_receipts").await, 1, "the step's receipt is recent");
    };
    for runs_steps in [true, false] {
        // The client has a runtime of its own, so that the node's clock doesn't jump.
        let runtime = || tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        tokio::task::block_in_place(|| runtime().block_on(check(runs_steps)));
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs scripts/with-postgres"]
async fn a_lock_on_the_whole_receipts_table_times_out() {
    let shop = Shop::open().await;
    let migration = connect(&shop.url).await;
    migration.batch_execute("BEGIN; LOCK TABLE semel_receipts IN SHARE MODE").await.unwrap();
    let url = shop.url.clone();
    let function = shop.client.durable("f", async move |steps, (): ()| {
        Ok(steps.transaction("order", &Receipts::default(), &mut connect(&url).await, async |_| Ok(())).await?)
    });
    let result = tokio::time::timeout(Duration::from_mins(1), function.unwrap().call("k", "ann", ())).await;
    let error = format!("{:?}", result.expect("the step waits without a bound").unwrap_err());
    assert!(error.contains("lock timeout"), "{error}");
}

#[tokio::test]
async fn each_round_of_a_loop_that_waits_takes_two_requests() {
    let (node, requests, arrived) = (TestNode::start().await, Calls::default(), Calls::default());
    let sent = requests.clone();
    let client = Client::builder().endpoint(node.endpoint()).on_event(move |event| {
        let counts = event.kind == EventKind::Call && ["claim", "complete", "release", "suspend"].contains(&event.name);
        sent.0.fetch_add(counts.into(), Ordering::SeqCst);
    });
    let (client, paid) = (client.connect_lazy().unwrap(), arrived.clone());
    let function = client.durable("f", async move |steps, (): ()| {
        let mut sum = 0;
        for number in 0..10 {
            let look = if number < paid.count() { Ok(number) } else { Err(Later::new(Duration::from_hours(1))) };
            sum += steps.item(number).retry("paid", async || look.map_err(StepFailure::from)).await?;
        }
        Ok(sum)
    });
    let function = function.unwrap();
    for round in 1..=10 {
        assert!(matches!(function.call("k", "ann", ()).await, Err(CallError::Pending(_))));
        assert_eq!(requests.count(), 2 * round);
        arrived.add().await.unwrap();
        assert!(function.wake("k", "ann").await.unwrap());
    }
    assert_eq!((function.call("k", "ann", ()).await.unwrap(), requests.count()), (45, 22));
}

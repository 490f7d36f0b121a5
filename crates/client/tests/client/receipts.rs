//! Transactional receipts, against the PostgreSQL in `SEMEL_TEST_POSTGRES` (see `scripts/with-postgres`).

use std::{
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use semel_client::{
    Client, Done, OnFailure, Outcome, Verdict,
    receipts::{ReceiptError, Receipts},
};
use semel_core::id::Time;
use semel_proto::v1::{self, State};
use semel_runtime::clock::{Clock, Monotonic, SystemClock};
use semel_testkit::{
    calls::{charge, new, read, state, time_out},
    shop::{Shop, assert_replayed, connect, insert},
    until,
};
use tokio::sync::Notify;
use tokio_postgres::NoTls;

use crate::typed::{after, before};

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs scripts/with-postgres"]
async fn concurrent_requests_commit_once() {
    let shop = Shop::open().await;
    let mut tasks = tokio::task::JoinSet::new();
    for _ in 0..4 {
        let (order, mut db) = (charge(&shop.client, "k").wait(Duration::from_secs(30)), connect(&shop.url).await);
        tasks.spawn(async move { Receipts::default().run(order, &mut db, async |tx| insert(tx).await).await });
    }
    let mut ended = tasks.join_all().await;
    ended.retain(|ended| !matches!(ended, Ok(Done::Ran(_))));
    assert_eq!((ended.len(), shop.count("orders").await), (3, 1));
    ended.into_iter().for_each(assert_replayed);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs scripts/with-postgres"]
async fn an_invalid_outcome_frees_the_key_and_an_unconfirmed_commit_does_not() {
    let shop = Shop::open().await;
    let attempt = async |sql, outcome| {
        shop.run(charge(&shop.client, "k"), async |tx| tx.batch_execute(sql).await.map(|()| outcome)).await
    };
    let (one, created) = ("INSERT INTO orders VALUES (1)", || Outcome::new(201));
    for outcome in
        [created().body(vec![0; 2 << 20]), created().header("Content-Type", "a/b"), created().header("a", "\n")]
    {
        assert!(matches!(attempt(one, outcome).await, Err(ReceiptError::InvalidOutcome(_))));
    }
    assert_eq!((shop.count("orders").await, state(&shop.client, "k").await), (0, State::Absent));

    let dies_at_commit = "CREATE FUNCTION die() RETURNS trigger LANGUAGE plpgsql AS
        'BEGIN PERFORM pg_terminate_backend(pg_backend_pid()), pg_sleep(30); RETURN NULL; END';
        CREATE CONSTRAINT TRIGGER die AFTER INSERT ON orders INITIALLY DEFERRED FOR EACH ROW EXECUTE FUNCTION die();
        INSERT INTO orders VALUES (1)";
    assert!(matches!(attempt(dies_at_commit, created()).await, Ok(Done::Indeterminate(_))));
    assert!(matches!(shop.order("k").await, Ok(Done::Ran(_))), "the retry settles it");
    assert_eq!(shop.count("orders").await, 1);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs scripts/with-postgres"]
async fn a_receipt_is_found_after_a_deploy_has_added_a_field() {
    let shop = Shop::open().await;
    let order = || shop.client.operation("charge.create").key("k");
    let (old, new) = (order().request_value(&before()).unwrap(), order().request_value(&after()).unwrap());
    shop.commit_unrecorded_as(old.clone(), "k").await;
    old.on_failure(OnFailure::Receipt).run_with_receipt(async |_| Verdict::unknown("crashed")).await.unwrap();
    assert_replayed(shop.run(new.wait(Duration::from_secs(30)), insert).await);
    assert_eq!(shop.count("orders").await, 1);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs scripts/with-postgres"]
async fn a_settler_waits_for_an_owner_that_holds_the_row() {
    let shop = Shop::open().await;
    let locked = Notify::new();
    let owner = shop.run(charge(&shop.client, "k"), async |transaction| {
        locked.notify_one();
        let waiting = "pg_stat_activity WHERE wait_event_type = 'Lock' AND application_name = current_schema";
        until("the settler waits", async || shop.count(waiting).await == 1).await;
        insert(transaction).await
    });
    let settler = async {
        locked.notified().await;
        shop.settle_under_owner("k").await;
    };
    assert!(matches!(tokio::join!(owner, settler).0, Ok(Done::Ran(_))));
    assert_eq!((shop.count("orders").await, state(&shop.client, "k").await), (1, State::Completed));
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs scripts/with-postgres"]
async fn a_tombstone_stops_an_owner_that_comes_late() {
    let shop = Shop::open().await;
    // The owner's statements go nowhere until its connection is driven.
    let (mut paused, connection) = tokio_postgres::connect(&shop.url, NoTls).await.unwrap();
    let (receipts, client) = (Receipts::default(), &shop.client);
    let settler = async {
        until("it claims", async || state(client, "k").await == State::InProgress).await;
        until("it begins", async || read(client, "k").await.phase() == v1::Phase::Begun).await;
        shop.settle_under_owner("k").await;
        tokio::spawn(connection);
    };
    let (ended, ()) = tokio::join!(receipts.run(charge(client, "k"), &mut paused, insert), settler);
    assert!(matches!(ended, Err(ReceiptError::Fenced)), "{ended:?}");
    assert!(matches!(shop.order("k").await, Ok(Done::Ran(_))));
    assert_eq!(shop.count("orders").await, 1);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs scripts/with-postgres"]
async fn clean_up_keeps_recent_rows_and_those_of_open_records() {
    let shop = Shop::open().await;
    shop.commit_unrecorded("open").await;
    time_out(&shop.client, "open").await;
    let foreign = new(charge(&shop.client, "open").tenant("other").claim().await.unwrap());
    let row = "INSERT INTO semel_receipts VALUES ($1, 1, NULL, NULL, now())";
    shop.db.execute(row, &[&foreign.downstream_key()]).await.unwrap();
    let age = "INSERT INTO semel_receipts SELECT n, 1, NULL, NULL, now() FROM generate_series(1, 2500) n;
        UPDATE semel_receipts SET touched_at = now() - interval '2 days'";
    shop.db.batch_execute(age).await.unwrap();
    shop.order("recent").await.unwrap();
    let deleted = Receipts::default().clean_up(&shop.client, &shop.db, Duration::from_secs(86_400)).await.unwrap();
    assert_eq!((deleted, shop.count("semel_receipts").await), (2500, 3));
    assert_replayed(shop.order("open").await);
}

/// The wall clock of a machine that was suspended for this many milliseconds.
#[derive(Debug, Default)]
struct Suspended(SystemClock, AtomicU64);

impl Clock for Suspended {
    fn wall(&self) -> Time {
        self.0.wall().plus_ms(self.1.load(Ordering::SeqCst))
    }

    fn monotonic(&self) -> Monotonic {
        self.0.monotonic()
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs scripts/with-postgres"]
async fn a_paused_owner_does_not_outlive_a_receipt_that_was_cleaned_up() {
    let shop = Shop::open().await;
    let clock = Arc::new(Suspended::default());
    let builder = Client::builder().endpoint(shop.single.endpoint()).clock(clock.clone());
    let order = charge(&builder.connect().await.unwrap(), "k").lease(Duration::from_hours(1));
    let (mut paused, connection) = tokio_postgres::connect(&shop.url, NoTls).await.unwrap();
    let (receipts, client) = (Receipts::default(), &shop.client);
    let meanwhile = async {
        until("it claims", async || state(client, "k").await == State::InProgress).await;
        until("it begins", async || read(client, "k").await.phase() == v1::Phase::Begun).await;
        shop.settle_under_owner("k").await;
        shop.order("k").await.unwrap();
        assert_eq!(receipts.clean_up(client, &shop.db, Duration::ZERO).await.unwrap(), 1);
        clock.1.store(86_400_000, Ordering::SeqCst);
        tokio::spawn(connection);
    };
    let (ended, ()) = tokio::join!(receipts.run(order, &mut paused, insert), meanwhile);
    assert!(matches!(ended, Err(ReceiptError::Fenced)), "{ended:?}");
    assert_eq!(shop.count("orders").await, 1);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs scripts/with-postgres"]
async fn a_handler_that_ends_its_transaction_never_runs_again() {
    let shop = Shop::open().await;
    let scripts =
        ["WRITE;COMMIT", "WRITE;COMMIT;FAIL", "WRITE;COMMIT;BEGIN;FAIL", "ROLLBACK;WRITE", "ROLLBACK;WRITE;FAIL"];
    for (script, orders) in scripts.into_iter().zip(1..) {
        let first = shop.run(charge(&shop.client, script), async |transaction| {
            for sql in script.replace("WRITE", "INSERT INTO orders DEFAULT VALUES").split(';') {
                transaction.batch_execute(sql).await?;
            }
            Ok(Outcome::new(201))
        });
        assert_eq!(matches!(first.await, Err(ReceiptError::TransactionEnded)), orders > 1, "{script}");
        let Ok(Done::Replayed(outcome)) = shop.order(script).await else { panic!("{script} ran again") };
        assert_eq!(outcome.status, if orders > 1 { 500 } else { 201 });
        assert_eq!((shop.count("orders").await, shop.count("semel_receipts").await), (orders, orders));
    }
}

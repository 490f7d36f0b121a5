//! The driver follows the protocol's rules for links, a machine's sleep and a receipt's tries.

use std::{
    sync::{
        Arc, Mutex,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use semel_client::{Builder, CallError, Client, EventKind, Later, Outcome, receipts::Receipts};
use semel_core::id::Time;
use semel_runtime::clock::ManualClock;
use semel_testkit::{
    TestNode,
    calls::{charge, new},
    shop::{Shop, connect},
    until,
};

use crate::durable::Url;

const HOUR: Duration = Duration::from_hours(1);

/// A machine that sleeps whenever its clock is advanced.
fn sleeper(node: &TestNode) -> (Builder, Arc<ManualClock>) {
    let clock = Arc::new(ManualClock::at(Time(1 << 40)));
    (Client::builder().endpoint(node.endpoint()).clock(clock.clone()), clock)
}

#[tokio::test]
async fn a_claim_is_spent_after_a_sleep_until_it_is_renewed() {
    let node = TestNode::start().await;
    let (builder, clock) = sleeper(&node);
    let claim = new(charge(&builder.connect().await.unwrap(), "k").begun().claim().await.unwrap());
    assert!(claim.is_live());
    clock.advance(HOUR);
    assert!(!claim.is_live());
    until("it is renewed", async || claim.is_live()).await;
}

#[tokio::test]
async fn a_step_that_was_claimed_before_a_sleep_is_renewed_before_it_runs() {
    let node = TestNode::start().await;
    let ((builder, clock), calls) = (sleeper(&node), Arc::new(Mutex::new(Vec::new())));
    let noted = calls.clone();
    let client = builder.on_event(move |event| {
        if event.kind == EventKind::Call && event.operation == "ship" {
            noted.lock().unwrap().push(event.name);
            if event.name == "claim" {
                // The protocol counts in milliseconds.
                std::thread::sleep(Duration::from_millis(2));
                clock.advance(HOUR);
            }
        }
    });
    let function = client.connect().await.unwrap().durable("f", async move |steps, (): ()| {
        Ok(steps.once("ship", async || Ok(calls.lock().unwrap().join(" "))).await?)
    });
    assert_eq!(function.unwrap().call("k", "ann", ()).await.unwrap(), "claim renew");
}

#[tokio::test]
async fn only_the_first_call_of_a_key_outside_an_optional_step_gets_a_link() {
    let node = TestNode::start().await;
    let client = node.client().await;
    let inner = client.durable("inner", async |_, (): ()| Ok(())).unwrap();
    let outer = client.durable("outer", async move |steps, (): ()| {
        inner.call("twice", "ann", ()).await?;
        inner.call("twice", "ann", ()).await?;
        steps.once("required", async || Ok(inner.call("a", "ann", ()).await?)).await?;
        steps.optional().once("optional", async || Ok(inner.call("b", "ann", ()).await?)).await?;
        Ok(steps.retry("wait", async || Err::<(), _>(Later::new(HOUR).into())).await?)
    });
    let outer = outer.unwrap();
    assert!(matches!(outer.call("k", "ann", ()).await, Err(CallError::Pending(it)) if it.waits_until().is_some()));
    let steps = outer.status("k", "ann").await.unwrap().steps;
    assert_eq!(steps.iter().filter(|(name, _)| name == "semel.call").count(), 2, "{steps:?}");
}

/// Without the inner call's name in the link, the outer one would wait for a minute.
#[tokio::test]
async fn a_workers_link_names_its_inner_call_so_that_its_end_wakes_the_outer_one() {
    let node = TestNode::start().await;
    let (client, is_paid) = (node.client().await, Arc::new(AtomicBool::new(false)));
    let paid = is_paid.clone();
    let inner = client.durable("inner", async move |steps, (): ()| {
        let look = async || if paid.load(Ordering::SeqCst) { Ok(7) } else { Err(Later::new(HOUR).into()) };
        Ok(steps.retry("paid", look).await?)
    });
    let inner = inner.unwrap();
    let payment = inner.clone();
    let outer = client.durable("outer", async move |_, (): ()| Ok(payment.call("k", "ann", ()).await?)).unwrap();
    outer.start("k", "ann", ()).await.unwrap();
    client.start_worker();
    until("it waits", async || outer.status("k", "ann").await.unwrap().waits_until.is_some()).await;
    is_paid.store(true, Ordering::SeqCst);
    assert!(inner.wake("k", "ann").await.unwrap());
    until("it ends", async || outer.result("k", "ann", Duration::ZERO).await.ok() == Some(7)).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs scripts/with-postgres"]
async fn a_receipt_whose_row_is_in_conflict_is_tried_five_times() {
    let shop = Shop::open().await;
    let mut db = connect(&shop.url).await;
    let trigger = "CREATE SEQUENCE tries MINVALUE -100;
        CREATE FUNCTION conflict() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN
            IF nextval('tries') < 0 THEN RAISE serialization_failure; END IF; RETURN NEW; END $$;
        CREATE TRIGGER conflict BEFORE INSERT ON semel_receipts FOR EACH ROW EXECUTE FUNCTION conflict()";
    db.batch_execute(trigger).await.unwrap();
    let pool = Url(shop.url.clone());
    let function = shop.client.durable("f", async move |steps, (): ()| {
        Ok(steps.transaction_in("order", &Receipts::default(), &pool, async |_| Ok(())).await?)
    });
    let (function, receipts) = (function.unwrap(), Receipts::default());
    for conflicts in [4, 5] {
        let (key, arm) = (conflicts.to_string(), format!("SELECT setval('tries', -{conflicts}, false)"));
        db.batch_execute(&arm).await.unwrap();
        assert_eq!(function.call(&key, "ann", ()).await.is_ok(), conflicts < 5);
        db.batch_execute(&arm).await.unwrap();
        let run = receipts.run(charge(&shop.client, &key), &mut db, async |_| Ok::<_, ()>(Outcome::new(201)));
        assert_eq!(run.await.is_ok(), conflicts < 5);
    }
}

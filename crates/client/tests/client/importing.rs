//! Resumable imports.

use std::{
    panic::AssertUnwindSafe,
    sync::{
        Arc, Mutex,
        atomic::{AtomicUsize, Ordering},
    },
};

use futures_util::FutureExt;
use semel_client::{Client, EventKind, Import, Verdict};
use semel_proto::v1;
use semel_testkit::{
    TestNode,
    calls::{charge, doomed_claim, read},
};
use tokio::sync::Notify;

#[tokio::test(flavor = "multi_thread")]
async fn an_interrupted_import_resumes_and_runs_no_row_twice() {
    let single = TestNode::start().await;
    let client = single.client().await;
    let rows = || (0..300).map(|row| (charge(&client, &format!("row-{row}")), row));
    let (written, stuck) = (Mutex::new(Vec::new()), Notify::new());
    let write = async |row: &u32, _: &_| {
        written.lock().unwrap().push(*row);
        if *row == 10 {
            stuck.notify_one();
            std::future::pending::<()>().await;
        }
        Verdict::completed(200, "")
    };
    let in_order = Import::new(&client).concurrency(1);
    tokio::select! {
        summary = in_order.run(rows(), &write, |_, _| {}) => panic!("it should be stuck: {summary:?}"),
        () = stuck.notified() => {}
    }
    let mut reported = 0;
    let summary = Import::new(&client).run(rows(), &write, |_, _| reported += 1).await.unwrap();
    assert_eq!((summary.skipped, summary.indeterminate, summary.ran, reported), (10, 1, 289, 300));
    assert!(!summary.is_complete());
    let mut written = written.into_inner().unwrap();
    written.sort_unstable();
    assert_eq!(written, Vec::from_iter(0..300));
}

#[tokio::test(flavor = "multi_thread")]
async fn repeated_and_invalid_rows_do_not_stop_the_others() {
    let single = TestNode::start().await;
    let client = single.client().await;
    client.claim(v1::ClaimRequest { staged: Some(true), lease_ms: Some(500), ..doomed_claim("left") }).await.unwrap();
    let row = |key| charge(&client, key);
    let rows = [row("a"), row("a"), row("a").request_json("1"), row(""), row("b").request_json("{"), row("left")];
    let (import, rows) = (Import::new(&client), rows.map(|operation| (operation, ())));
    let task = tokio::spawn(async move { import.run(rows, async |_, _| Verdict::completed(200, ""), |_, _| {}).await });
    let summary = task.await.unwrap().unwrap();
    assert_eq!((summary.ran, summary.skipped, summary.conflicts, summary.failed), (2, 1, 1, 2));
}

#[tokio::test(flavor = "multi_thread")]
async fn rows_in_order_take_one_call_each_and_begin_only_after_the_last_one() {
    let single = TestNode::start().await;
    let (calls, reader) = (Arc::new(AtomicUsize::new(0)), single.client().await);
    let counted = Arc::clone(&calls);
    let client = Client::builder().endpoint(single.endpoint()).on_event(move |event| {
        counted.fetch_add((event.kind == EventKind::Call && event.name != "renew").into(), Ordering::Relaxed);
    });
    let client = client.connect().await.unwrap();
    let rows = (0..20).map(|row| (charge(&client, &row.to_string()), row));
    let check = async |row: &u32, _: &_| {
        let read = async |row: u32| read(&reader, &row.to_string()).await;
        assert_eq!(read(*row).await.phase(), v1::Phase::Begun);
        assert!(*row == 0 || read(row - 1).await.state() == v1::State::Completed);
        assert!(*row == 19 || read(row + 1).await.phase() == v1::Phase::Staged);
        Verdict::completed(200, "")
    };
    assert_eq!(Import::new(&client).concurrency(1).run(rows, check, |_, _| {}).await.unwrap().ran, 20);
    // The claims, the first `begin`, and each outcome.
    assert_eq!(calls.load(Ordering::Relaxed), 1 + 1 + 20);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_row_in_order_that_is_cancelled_or_never_started_has_no_effect() {
    let single = TestNode::start().await;
    let client = single.client().await;
    let rows = ["first", "cancelled", "last", "unstarted"].map(|key| (charge(&client, key), key));
    let (import, ran) = (Import::new(&client).concurrency(1), Mutex::new(Vec::new()));
    let write = async |key: &&'static str, _: &_| {
        ran.lock().unwrap().push(*key);
        if *key == "first" {
            charge(&client, "cancelled").cancel("not wanted").await.unwrap();
        }
        Verdict::completed(200, "")
    };
    let report = |key, _| assert_ne!(key, "last", "the panic of this test, when the next row has begun");
    assert!(AssertUnwindSafe(import.run(rows, write, report)).catch_unwind().await.is_err());
    assert_eq!(*ran.lock().unwrap(), ["first", "last"]);
    let rerun = import.run([(charge(&client, "unstarted"), ())], async |_, _| Verdict::completed(200, ""), |_, _| {});
    assert_eq!(rerun.await.unwrap().ran, 1);
}

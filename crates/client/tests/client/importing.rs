//! Resumable imports.

use std::sync::Mutex;

use semel_client::{Import, Verdict};
use semel_proto::v1;
use semel_testkit::{
    TestNode,
    calls::{charge, doomed_claim},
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

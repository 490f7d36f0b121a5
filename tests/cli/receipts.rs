//! `semel reconcile --postgres`, against the PostgreSQL in `SEMEL_TEST_POSTGRES` (see `scripts/with-postgres`).

use semel::{
    client::{Done, OnFailure, receipts::Receipts},
    proto::v1::State,
};
use semel_testkit::{
    calls::{charge, new, set_effect_ms_max, state, time_out},
    shop::{Shop, assert_replayed, connect, insert},
};

use super::command::Shell;

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs scripts/with-postgres"]
async fn reconcile_reads_the_table() {
    let shop = Shop::open().await;
    shop.commit_unrecorded("damaged").await;
    shop.db.batch_execute("UPDATE semel_receipts SET fingerprint = NULL").await.unwrap();
    shop.commit_unrecorded("committed").await;
    for key in ["damaged", "committed", "lost"] {
        new(charge(&shop.client, key).on_failure(OnFailure::Receipt).claim().await.unwrap())
            .fail("crashed")
            .await
            .unwrap();
    }
    let shell = Shell::new(&shop.single);
    let reconcile =
        async |flag| shell.semel(&["reconcile", "--postgres", &shop.url, "--operation", "charge.create", flag]).await;
    reconcile("--table=missing").await.expect(1, "does not exist");
    // As Prisma and SQLAlchemy write the URL.
    let schema: String = shop.db.query_one("SELECT current_schema()::text", &[]).await.unwrap().get(0);
    let (_, address) = shop.url.split_once("://").unwrap();
    let separator = if address.contains('?') { '&' } else { '?' };
    for (schema, status, text) in [(schema.as_str(), 0, "1 completed"), ("missing", 1, "does not exist")] {
        let url = format!("postgresql+psycopg://{address}{separator}schema={schema}&connection_limit=5");
        let line = ["reconcile", "--postgres", &url, "--operation=charge.create", "--dry-run"];
        shell.semel(&line).await.expect(status, text);
    }
    for (flag, tombstones) in [("--dry-run", 0), ("--once", 1)] {
        reconcile(flag).await.expect(0, "1 completed, 1 no_effect, 1 resolver_failed");
        assert_eq!(shop.count("semel_receipts WHERE outcome IS NULL AND fence > 0").await, tombstones);
    }
    for (key, end) in [("damaged", State::Indeterminate), ("committed", State::Completed), ("lost", State::Absent)] {
        assert_eq!(state(&shop.client, key).await, end);
    }
    assert_replayed(shop.order("committed").await);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs scripts/with-postgres"]
async fn a_missing_receipt_frees_a_key_that_promised_none_only_if_it_is_adopted() {
    let shop = Shop::open().await;
    set_effect_ms_max(&shop.client, 0).await;
    for key in ["retried", "reconciled"] {
        time_out(&shop.client, key).await;
    }
    new(charge(&shop.client, "held").on_failure(OnFailure::Hold).claim().await.unwrap()).fail("failed").await.unwrap();
    let shell = Shell::new(&shop.single);
    let reconcile = ["reconcile", "--postgres", &shop.url, "--operation=charge.create", "--once", "--adopt"];
    shell.semel(&reconcile[..5]).await.expect(0, "3 unknown");
    assert!(matches!(shop.order("retried").await, Ok(Done::Indeterminate(_))));
    assert_eq!(shop.count("semel_receipts").await, 0);

    let (adopting, mut db) = (Receipts::default().adopt(true), connect(&shop.url).await);
    assert!(matches!(adopting.run(charge(&shop.client, "retried"), &mut db, insert).await, Ok(Done::Ran(_))));
    assert!(matches!(adopting.run(charge(&shop.client, "held"), &mut db, insert).await, Ok(Done::Indeterminate(_))));
    shell.semel(&reconcile).await.expect(0, "1 no_effect, 1 unknown");
}

//! Orders and their receipts in the PostgreSQL of `SEMEL_TEST_POSTGRES` (see `scripts/with-postgres`).

use std::env;

use semel_client::{
    Client, Done, Finding, Operation, Outcome, Reconciler,
    receipts::{ReceiptError, Receipts},
};
use semel_proto::v1;
use tokio_postgres::{NoTls, Transaction};

use crate::{
    TestNode,
    calls::{charge, read},
};

pub type Ended = Result<Done, ReceiptError<tokio_postgres::Error>>;

/// A node, and a schema of its own with orders and receipts.
pub struct Shop {
    pub single: TestNode,
    pub client: Client,
    pub url: String,
    pub db: tokio_postgres::Client,
}

pub async fn connect(url: &str) -> tokio_postgres::Client {
    let (db, connection) = tokio_postgres::connect(url, NoTls).await.unwrap();
    tokio::spawn(connection);
    db
}

pub async fn insert(transaction: &mut Transaction<'_>) -> Result<Outcome, tokio_postgres::Error> {
    transaction.batch_execute("INSERT INTO orders DEFAULT VALUES").await?;
    Ok(Outcome::new(201).header("location", "/orders/1").body(b"\xff created"))
}

#[track_caller]
pub fn assert_replayed(ended: Ended) {
    let Ok(Done::Replayed(outcome)) = ended else { panic!("{ended:?}") };
    assert_eq!((&*outcome.headers["location"], outcome.body.as_deref()), ("/orders/1", Some(&b"\xff created"[..])));
}

impl Shop {
    pub async fn open() -> Self {
        let url = env::var("SEMEL_TEST_POSTGRES").expect("install PostgreSQL and run this under scripts/with-postgres");
        let schema = format!("shop_{}", semel_runtime::entropy::up_to(u32::MAX.into()));
        let url = format!("{url}?application_name={schema}&options=-csearch_path%3D{schema}");
        let (db, single) = (connect(&url).await, TestNode::start().await);
        let orders = "CREATE TABLE orders (number int UNIQUE DEFERRABLE INITIALLY DEFERRED)";
        db.batch_execute(&format!("CREATE SCHEMA {schema}; {orders}")).await.unwrap();
        Receipts::default().create_table(&db).await.unwrap();
        let client = single.client().await;
        Self { single, client, url, db }
    }

    pub async fn order(&self, key: &str) -> Ended {
        self.run(charge(&self.client, key), insert).await
    }

    pub async fn run(
        &self,
        operation: Operation,
        handler: impl AsyncFnOnce(&mut Transaction<'_>) -> Result<Outcome, tokio_postgres::Error>,
    ) -> Ended {
        Receipts::default().run(operation, &mut connect(&self.url).await, handler).await
    }

    pub async fn count(&self, rows: &str) -> i64 {
        self.db.query_one(&format!("SELECT count(*) FROM {rows}"), &[]).await.unwrap().get(0)
    }

    /// Commits an order of which Semel keeps no record, as after a restore.
    pub async fn commit_unrecorded(&self, key: &str) {
        self.commit_unrecorded_as(charge(&self.client, key), key).await;
    }

    /// The same for another request under this key.
    pub async fn commit_unrecorded_as(&self, operation: Operation, key: &str) {
        let handler = async |transaction: &mut Transaction<'_>| {
            let v1::Record { record, fence, .. } = read(&self.client, key).await;
            let release = v1::ReleaseRequest {
                record,
                fence: Some(fence),
                evidence: Some("by the test".into()),
                ..Default::default()
            };
            self.client.release(release).await.unwrap();
            insert(transaction).await
        };
        assert!(matches!(self.run(operation, handler).await, Ok(Done::Ran(_))));
    }

    /// Takes the record from an owner that is still running, as the lapse of its lease does, and settles it.
    pub async fn settle_under_owner(&self, key: &str) {
        let v1::Record { record, fence, .. } = read(&self.client, key).await;
        self.client
            .suspend_in_flight(v1::SuspendRequest { record, fence: Some(fence), reason: None, ..Default::default() })
            .await
            .unwrap();
        let ask = async |record| -> Finding {
            Receipts::default().resolve(&mut connect(&self.url).await, &record).await.unwrap()
        };
        Reconciler::new(&self.client, "test").pass(&ask).await.unwrap();
    }
}

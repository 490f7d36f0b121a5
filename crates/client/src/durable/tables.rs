//! The receipt tables that steps have used, whose old rows the worker deletes.

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex},
    time::Duration,
};

use futures_util::{FutureExt, future::BoxFuture};

use super::lock;
use crate::{
    Client, StepFailure,
    receipts::{Database, Receipts},
};

const STEPS_MAX: usize = 64;
const FIRST_AFTER: Duration = Duration::from_secs(60);
const INTERVAL: Duration = Duration::from_hours(1);
/// Operations with a longer evidence window than their tenant's may share the table.
const AGE_MIN: Duration = Duration::from_hours(30 * 24);

type CleanUp = dyn Fn(Client) -> BoxFuture<'static, Result<u64, StepFailure>> + Send + Sync;

/// By the names of the step and the table, because pools can't be compared.
#[derive(Default)]
pub(crate) struct Tables(Mutex<BTreeMap<(String, String), Arc<CleanUp>>>);

impl Tables {
    pub(crate) fn add(&self, step: &str, receipts: &Receipts, db: &impl Database) {
        let (receipts, db, mut known) = (receipts.clone(), db.clone(), lock(&self.0));
        if known.len() < STEPS_MAX {
            let name = (step.to_owned(), receipts.table_name().to_owned());
            known.insert(name, Arc::new(move |client| clean_up(client, receipts.clone(), db.clone()).boxed()));
        }
    }

    pub(super) async fn keep_clean(&self, client: &Client) {
        tokio::time::sleep(FIRST_AFTER).await;
        loop {
            let tables: Vec<_> = lock(&self.0).values().map(|clean_up| clean_up(client.clone())).collect();
            for table in tables {
                if let Err(error) = table.await {
                    tracing::warn!(%error, "could not delete old receipts");
                }
            }
            tokio::time::sleep(INTERVAL).await;
        }
    }
}

async fn clean_up(client: Client, receipts: Receipts, db: impl Database) -> Result<u64, StepFailure> {
    let policy = client.policy(Default::default()).await?.policy.ok_or("the server sent no policy")?;
    receipts.clean_up_in(&client, &db, AGE_MIN.max(Duration::from_secs(policy.evidence_s().into()))).await
}

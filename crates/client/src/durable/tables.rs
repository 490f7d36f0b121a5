//! The receipt tables that steps have used, whose old rows are deleted every hour.

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex, OnceLock, Weak},
    time::Duration,
};

use futures_util::{FutureExt, future::BoxFuture};
use semel_core::refusal::Code;
use tokio::{task::JoinHandle, time::sleep};

use super::lock;
use crate::{
    Client, Error, StepFailure,
    receipts::{Database, Receipts},
    transport::link::Link,
};

const STEPS_MAX: usize = 64;
const FIRST_AFTER: Duration = Duration::from_secs(60);
const INTERVAL: Duration = Duration::from_hours(1);
/// Operations with a longer evidence window than their tenant's may share the table.
const AGE_MIN: Duration = Duration::from_hours(30 * 24);

type CleanUp = dyn Fn(Client) -> BoxFuture<'static, Result<u64, StepFailure>> + Send + Sync;

#[derive(Default)]
pub(crate) struct Tables {
    /// By the names of the step and the table, because pools can't be compared.
    known: Mutex<BTreeMap<(String, String), Arc<CleanUp>>>,
    /// Starts with the first table, and ends with the client.
    task: OnceLock<JoinHandle<()>>,
}

impl Tables {
    pub(crate) fn add(link: &Arc<Link>, step: &str, receipts: &Receipts, db: &impl Database) {
        let tables = &link.functions().tables;
        let (receipts, db, mut known) = (receipts.clone(), db.clone(), lock(&tables.known));
        if known.len() < STEPS_MAX {
            let name = (step.to_owned(), receipts.table_name().to_owned());
            known.insert(name, Arc::new(move |client| clean_up(client, receipts.clone(), db.clone()).boxed()));
        }
        tables.task.get_or_init(|| tokio::spawn(keep_clean(Arc::downgrade(link))));
    }

    pub(super) fn close(&self) {
        self.task.get().inspect(|task| task.abort());
    }
}

impl Drop for Tables {
    fn drop(&mut self) {
        self.close();
    }
}

impl Receipts {
    /// Deletes old receipts every hour, as a process that runs [`transaction_in`](crate::Steps::transaction_in) does by
    /// itself. Call it in the worker's process if only that has a token with the permission `finish`.
    ///
    /// # Panics
    /// Outside a Tokio runtime.
    pub fn keep_clean(&self, client: &Client, db: &impl Database) {
        Tables::add(&client.link, "", self, db);
    }
}

async fn keep_clean(link: Weak<Link>) {
    sleep(FIRST_AFTER).await;
    while let Some(link) = link.upgrade() {
        let tables: Vec<_> = lock(&link.functions().tables.known).values().cloned().collect();
        for clean_up in tables {
            let Err(error) = clean_up(Client { link: Arc::clone(&link) }).await else { continue };
            if error.get::<Error>().and_then(Error::code) == Some(Code::Forbidden) {
                let advice = "call Receipts::keep_clean in the worker's process";
                return tracing::warn!("this token can't delete old receipts, because it lacks `finish`; {advice}");
            }
            tracing::warn!(%error, "could not delete old receipts");
        }
        drop(link);
        sleep(INTERVAL).await;
    }
}

async fn clean_up(client: Client, receipts: Receipts, db: impl Database) -> Result<u64, StepFailure> {
    let policy = client.policy(Default::default()).await?.policy.ok_or("the server sent no policy")?;
    receipts.clean_up_in(&client, &db, AGE_MIN.max(Duration::from_secs(policy.evidence_s().into()))).await
}

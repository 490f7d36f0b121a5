//! An operation's own resolver, which is asked when its claim finds the key held.

use std::{sync::Arc, time::Duration};

use futures_util::future::BoxFuture;
use semel_core::refusal::Code;
use semel_proto::v1;
use tokio::time::timeout;

use crate::{
    Client, Error, Finding, Unresolved,
    reconcile::investigation::{Investigation, Investigator, default_services},
};

/// Time limit for the question, and how long the record is reserved for it.
const QUESTION_TIMEOUT: Duration = Duration::from_secs(10);

#[derive(Clone)]
pub(crate) struct Lookup(pub(crate) Arc<dyn Fn(Unresolved) -> BoxFuture<'static, Finding> + Send + Sync>);

impl Lookup {
    /// Asks once, and returns whether a new claim may get a different answer.
    pub(crate) async fn settle(&self, client: &Client, id: v1::RecordId, service: Option<&str>) -> bool {
        self.investigate(client, id, service).await.unwrap_or_else(|error| {
            let has_changed = matches!(error.code(), Some(Code::NotFound | Code::VersionChanged | Code::WrongState));
            if !has_changed {
                tracing::warn!(%error, "could not settle a key with its resolver");
            }
            has_changed
        })
    }

    async fn investigate(&self, client: &Client, id: v1::RecordId, service: Option<&str>) -> Result<bool, Error> {
        let record = client.get(v1::GetRequest { record: Some(id), with_outcome: None }).await?;
        let mut by = Investigator::new("resolver".to_owned(), QUESTION_TIMEOUT);
        by.services = default_services(service.or(client.service()), true);
        let investigation = Investigation::open(client, &record, &by).await?;
        let finding = timeout(QUESTION_TIMEOUT, self.0(investigation.question())).await;
        let finding = finding.unwrap_or_else(|_| Finding::unknown("the resolver timed out", Duration::ZERO));
        let settles = !matches!(finding, Finding::Unknown { .. });
        match investigation.conclude(finding).await {
            // This verdict ends the reservation, so that the next retry can ask.
            Err(error) if error.code() == Some(Code::OwnerMayAct) => {
                investigation.conclude(Finding::unknown(error, Duration::ZERO)).await.map(|()| false)
            }
            result => result.map(|()| settles),
        }
    }
}

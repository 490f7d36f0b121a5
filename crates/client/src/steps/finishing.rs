//! Finishes requests with steps that nobody has retried.

use std::{fmt, time::Duration};

use base64::{Engine, engine::general_purpose::STANDARD};
use semel_core::{json::Json, refusal::Code};
use semel_proto::{v1, wire};

use super::{StepFailure, Steps, running::not_stored};
use crate::{Claim, Client, Error, Found, Listing, Operation, Outcome, link::ms};

/// For how long a caller's own retries go first.
const OLDER_THAN: Duration = Duration::from_secs(60);

/// A request that stopped between its steps, as `keep_request` has kept it. See [`Client::finish`].
#[derive(Clone)]
pub struct Abandoned {
    record: v1::RecordId,
    request: String,
}

impl Abandoned {
    /// Its record.
    pub fn record(&self) -> &v1::RecordId {
        &self.record
    }

    /// The JSON text of a call's request. For a route, it has `method`, `url`, `headers`, `body` and `principal`.
    pub fn request(&self) -> &str {
        &self.request
    }

    /// For a route: the id of the user, unless the caller was anonymous.
    pub fn principal(&self) -> Option<String> {
        self.member("principal")
    }

    /// For a route: the body, as it was sent.
    pub fn body(&self) -> Option<Vec<u8>> {
        STANDARD.decode(self.member("body")?).ok()
    }

    fn member(&self, name: &str) -> Option<String> {
        Json::parse(self.request.as_bytes()).ok()?.member(name)?.as_str().map(str::to_owned)
    }
}

// Keys and requests are the callers' secrets.
impl fmt::Debug for Abandoned {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Abandoned").field("operation", &self.record.operation).finish_non_exhaustive()
    }
}

impl Client {
    /// Finishes the requests of this operation that stopped between their steps over a minute ago, and returns their
    /// number. Call it now and then, from any number of processes.
    ///
    /// The function runs the same steps as the handler, and returns what a retry should get. If it fails, that is
    /// logged and the next pass tries again. The requests need `keep_request`, and the token needs the permissions
    /// `reconcile` and `read_outcomes`.
    ///
    /// # Errors
    /// If the requests can't be listed, read or claimed.
    pub async fn finish<F>(&self, operation: &str, function: impl Fn(Abandoned, Steps) -> F) -> Result<u64, Error>
    where
        F: Future<Output = Result<Outcome, StepFailure>>,
    {
        self.finish_older_than(operation, OLDER_THAN, function).await
    }

    /// Like [`finish`](Self::finish), with another time for the callers' own retries.
    ///
    /// # Errors
    /// If the requests can't be listed, read or claimed.
    pub async fn finish_older_than<F>(
        &self,
        operation: &str,
        age: Duration,
        function: impl Fn(Abandoned, Steps) -> F,
    ) -> Result<u64, Error>
    where
        F: Future<Output = Result<Outcome, StepFailure>>,
    {
        let mut query = wire::ListRequest {
            state: Some(wire::State::Indeterminate.into()),
            operation: Some(operation.to_owned()),
            older_than_ms: Some(ms(age)),
            services: vec![self.service().unwrap_or_default().to_owned()],
            ..Default::default()
        };
        self.link.options.name_tenant(&mut query.tenant);
        let (mut listing, mut finished) = (Listing::new(self.link.clone(), query), 0);
        while let Some(page) = listing.read_page().await? {
            for record in page.records {
                if record.has_steps()
                    && record.has_kept_request()
                    && record.next() == wire::Next::Retry
                    && let Some((abandoned, claim)) =
                        Box::pin(self.take_over(record.record.unwrap_or_default())).await?
                {
                    let steps = claim.steps().expect("a grant without steps was refused");
                    let result = claim.supervise(async { function(abandoned, steps).await }).await;
                    match Box::pin(conclude(claim, result)).await {
                        Ok(()) => finished += 1,
                        Err(error) => {
                            tracing::warn!(operation, %error, "could not finish a request; the next pass tries again")
                        }
                    }
                }
            }
        }
        Ok(finished)
    }

    async fn take_over(&self, mut id: v1::RecordId) -> Result<Option<(Abandoned, Claim)>, Error> {
        id.principal.get_or_insert_default();
        let record = match self.read(v1::GetRequest { record: Some(id.clone()), with_outcome: Some(true) }).await {
            Err(error) if error.code() == Some(Code::NotFound) => return Ok(None),
            record => record?,
        };
        // Without a step, nothing shows that the handler has accepted the request: its caller may have been refused.
        let Some(request) = record.kept_request.filter(|_| !record.steps.is_empty()) else { return Ok(None) };
        let claim =
            wire::ClaimRequest { record: Some(id.clone()), fingerprints: record.fingerprints, ..Default::default() };
        let Found::New(claim) = Operation::of_request(self.link.clone(), claim).with_steps().claim().await? else {
            return Ok(None);
        };
        if !claim.recovering() {
            return claim.release("the request was freed before it could be finished").await.map(|()| None);
        }
        Ok(Some((Abandoned { record: id, request }, claim.start(false).await?)))
    }
}

async fn conclude(claim: Claim, result: Result<Outcome, StepFailure>) -> Result<(), StepFailure> {
    match result {
        Ok(outcome) => Ok(claim.complete_or(outcome, not_stored).await.map(drop)?),
        Err(failure) => {
            // A report that fails is queued or logged.
            let _ = claim.finish(failure.verdict()).await;
            Err(failure)
        }
    }
}

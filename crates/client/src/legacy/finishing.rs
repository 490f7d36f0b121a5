//! Finishes requests with steps that nobody has retried.

use std::{collections::HashSet, fmt, time::Duration};

use base64::{Engine, engine::general_purpose::STANDARD};
use semel_core::{json::Json, refusal::Code};
use semel_proto::v1;

use crate::{
    Claim, Client, Error, Found, Listing, OnFailure, Operation, Outcome, StepFailure, Steps, durable::names, link::ms,
    outcome::system_time, results,
};

/// For how long a caller's own retries go first.
const OLDER_THAN: Duration = Duration::from_secs(60);
/// A pass ends with the page on which it has tried this many requests.
const PASS_REQUESTS_MAX: usize = 100_000;
/// The fingerprint schemes of HTTP requests.
const ROUTE_SCHEMES: [u32; 2] = [2, 3];

/// A request that stopped between its steps, as `keep_request` has kept it. See [`Client::finish`].
#[derive(Clone)]
pub struct Abandoned {
    record: v1::RecordId,
    request: String,
    is_route: bool,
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
        // The members of a plain call's request are chosen by its sender.
        self.member("principal").filter(|_| self.is_route)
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
    /// The function runs the same steps as the handler, and returns what a retry should get. `Declined` is a result
    /// too. Any other error is logged, and a later pass tries again, a minute later for each attempt so far. The requests
    /// need `keep_request`, and the token needs the permissions `reconcile` and `read_outcomes`.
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
        let (mut finished, mut tried, mut unkept) = (0, HashSet::new(), 0_u64);
        for spelling in names::spellings(operation) {
            let mut query = v1::ListRequest {
                state: Some(v1::State::Indeterminate.into()),
                operation: Some(spelling),
                older_than_ms: Some(ms(age)),
                services: vec![self.service().unwrap_or_default().to_owned()],
                ..Default::default()
            };
            self.link.options.name_tenant(&mut query.tenant);
            let mut listing = Listing::new(self.link.clone(), query);
            while tried.len() < PASS_REQUESTS_MAX
                && let Some(mut page) = listing.next_page().await?
            {
                page.records.retain(|record| self.is_abandoned(record, age));
                for record in page.records {
                    unkept += u64::from(!record.has_kept_request());
                    // A request that fails again moves to the end of the list.
                    if record.has_kept_request()
                        && tried.insert(record.record.clone())
                        && let Some((abandoned, claim)) =
                            Box::pin(self.take_over(record.record.unwrap_or_default())).await?
                    {
                        let (steps, is_route) =
                            (claim.steps().expect("a grant without steps was refused"), abandoned.is_route);
                        let result = claim.supervise(async { function(abandoned, steps).await }).await;
                        match Box::pin(conclude(claim, result, is_route)).await {
                            Ok(()) => finished += 1,
                            Err(error) => tracing::warn!(operation, %error, "could not finish a request yet"),
                        }
                    }
                }
            }
        }
        if unkept > 0 {
            tracing::warn!(operation, "{unkept} requests can't be finished, because they lack keep_request");
        }
        if tried.is_empty() && names::is_template(operation) {
            tracing::warn!(operation, "found no request; a route with path parameters needs this as its operation");
        }
        Ok(finished)
    }

    /// The wait grows with each attempt, so that an outage does not use up the policy's `attempts_max`.
    fn is_abandoned(&self, record: &v1::Record, age: Duration) -> bool {
        let now = self.link.options.wall.now();
        let waited = record.since.and_then(system_time).and_then(|since| now.duration_since(since).ok());
        let is_due = record.attempt <= 1 || waited.unwrap_or_default() >= age.saturating_mul(record.attempt);
        is_due && record.has_steps() && !record.durable() && record.next() == v1::Next::Retry
    }

    async fn take_over(&self, mut id: v1::RecordId) -> Result<Option<(Abandoned, Claim)>, Error> {
        id.principal.get_or_insert_default();
        let record = match self.get(v1::GetRequest { record: Some(id.clone()), with_outcome: Some(true) }).await {
            Err(error) if error.code() == Some(Code::NotFound) => return Ok(None),
            record => record?,
        };
        // Without a step, nothing shows that the handler has accepted the request: its caller may have been refused.
        let Some(request) = record.kept_request.filter(|_| !record.steps.is_empty()) else { return Ok(None) };
        let is_route = record.fingerprints.iter().any(|one| ROUTE_SCHEMES.contains(&one.scheme));
        let claim =
            v1::ClaimRequest { record: Some(id.clone()), fingerprints: record.fingerprints, ..Default::default() };
        let Found::New(claim) = Operation::of_request(self.link.clone(), claim).with_steps().claim().await? else {
            return Ok(None);
        };
        if !claim.recovering() {
            return claim.release("the request was freed before it could be finished").await.map(|()| None);
        }
        Ok(Some((Abandoned { record: id, request, is_route }, claim.start(false).await?)))
    }
}

async fn conclude(claim: Claim, result: Result<Outcome, StepFailure>, is_route: bool) -> Result<(), StepFailure> {
    let result = result.or_else(|failure| match failure.refusal()? {
        // After a restore, a refusal's own outcome is not recorded, but leaves the request open.
        refusal if !is_route || claim.on_failure() == Some(OnFailure::Resend) => Ok(refusal.outcome()),
        refusal => Ok::<_, StepFailure>(recorded(refusal.http_response())),
    });
    match result {
        Ok(outcome) => {
            let fallback = results::fallback(&outcome);
            Ok(claim.complete_or(outcome, fallback).await.map(drop)?)
        }
        Err(failure) => {
            // A report that fails is queued or logged.
            let _ = claim.finish(failure.verdict()).await;
            Err(failure)
        }
    }
}

fn recorded(response: http::Response<String>) -> Outcome {
    let mut outcome = Outcome::new(response.status().as_u16().into()).body(response.body());
    for (name, line) in response.headers() {
        outcome = outcome.header(name.as_str(), line.to_str().unwrap_or_default());
    }
    Outcome { content_type: outcome.headers.remove("content-type"), ..outcome }
}

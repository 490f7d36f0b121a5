//! Many calls at once, over a few connections.

use futures_util::{StreamExt, stream};
use http::header::{AUTHORIZATION, CONTENT_TYPE};
use semel_core::json::Json;
use tokio::time::timeout;

use super::{Answer, CONNECT_TIMEOUT, Failure, Node, PLAIN, run};

/// Calls in flight. They share the log's syncs.
const CALLS_MAX: usize = 64;

impl Node {
    /// Posts requests that are safe to repeat, and passes on each one's answer or final refusal, in order.
    ///
    /// Stops at a failure that concerns them all, such as an unavailable cluster or a revoked token.
    pub(crate) fn post_all(
        &self,
        path: &str,
        requests: &[Json],
        mut take: impl FnMut(&Json, Result<Answer, Json>),
    ) -> Result<(), Failure> {
        let mut done = 0;
        while done < requests.len() {
            let client = self.endpoint().client(PLAIN, CONNECT_TIMEOUT)?;
            let url = self.endpoint().origin() + path;
            let send = async |request: &Json| {
                let mut call = client.post(&url).header(CONTENT_TYPE, "application/json").body(request.to_text());
                if let Some(authorization) = &self.authorization {
                    call = call.header(AUTHORIZATION, authorization);
                }
                let response = self.collect(timeout(self.limit, call.send()).await.ok()?.ok()?).await.ok()?;
                let result = if response.status() == 200 { self.parse(response) } else { Err(self.refusal(response)) };
                decided(result).ok()
            };
            run(async {
                let mut answers = stream::iter(&requests[done..]).map(&send).buffered(CALLS_MAX);
                while let Some(Some(answer)) = answers.next().await {
                    take(&requests[done], answer);
                    done += 1;
                }
                Ok(())
            })?;
            // A single call waits for the cluster, moves to another node, and explains a failure.
            if let Some(request) = requests.get(done) {
                take(request, decided(self.post(path, request, 0))?);
                done += 1;
            }
        }
        Ok(())
    }
}

/// Separates the refusals that concern one request from the failures that would repeat for every other.
fn decided(result: Result<Answer, Failure>) -> Result<Result<Answer, Json>, Failure> {
    let is_final = |problem: &Json| {
        problem.member("status").is_some_and(|status| {
            let status = status.to_text();
            status.starts_with('4') && !matches!(status.as_str(), "401" | "408" | "429")
        })
    };
    match result {
        Err(Failure::Refused { problem, .. }) if is_final(&problem) => Ok(Err(problem)),
        other => other.map(Ok),
    }
}

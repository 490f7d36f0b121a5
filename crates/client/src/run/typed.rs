//! Runs an operation with Rust values as its request and its result.

use std::any::type_name;

use semel_core::refusal::Refusal;
use serde::{Serialize, de::DeserializeOwned};

use crate::{
    Claim, Done, Error, Operation, Outcome, ValueError, Verdict, stored::sparse::without_empty_fields,
    values::value::lossless_json,
};

impl Operation {
    /// Like [`request_json`](Self::request_json) with the value's JSON. Use `BTreeSet` for a set: the order of a
    /// `HashSet` changes, so its retry would conflict. A deploy may add a field that is an `Option` or has
    /// `#[serde(default)]`: while it is `None`, zero or empty, a retry is still the same request.
    ///
    /// # Errors
    /// `invalid_argument` if JSON would lose a part of it, so that a different request could pass for a retry.
    pub fn request_value<T: Serialize + DeserializeOwned + PartialEq>(self, request: &T) -> Result<Self, Error> {
        let json = lossless_json(request).ok_or_else(|| {
            Refusal::invalid(format!(
                "request: this {} does not survive JSON; remove NaN, infinity, Some(None), skipped fields and compound \
                 map keys, or pass a fingerprint",
                type_name::<T>()
            ))
        })?;
        let sparse = without_empty_fields(request, &json).unwrap_or_else(|| json.clone());
        let mut operation = self.request_json(json);
        operation.sparse_request = Some(sparse.into());
        Ok(operation)
    }

    /// Like [`run`](Self::run), for a handler that returns a value. A replay returns an equal one.
    ///
    /// ```no_run
    /// # use semel_client::{Client, ValueError, Verdict};
    /// # async fn charge(_: &u32, _: &str) -> std::io::Result<String> { Ok(String::new()) }
    /// # async fn example(semel: Client, key: &str, order: u32) -> Result<(), ValueError> {
    /// let payment = semel.operation("charge.create").key(key).request_value(&order)?;
    /// let id = payment.run_value(async |claim| charge(&order, claim.downstream_key()).await.map_err(Verdict::unknown)).await?;
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    /// See [`ValueError`].
    pub async fn run_value<T: Serialize + DeserializeOwned + PartialEq>(
        self,
        handler: impl AsyncFnOnce(&Claim) -> Result<T, Verdict>,
    ) -> Result<T, ValueError> {
        let (done, first) = match self.without_receipt()?.claim().await?.started().await? {
            Ok(claim) => {
                let (verdict, first) = match claim.supervise(handler(&claim)).await {
                    Ok(value) => (Outcome::from_value(&value).into(), Some(value)),
                    Err(verdict) => (verdict, None),
                };
                (claim.finish(verdict).await?, first)
            }
            Err(done) => (*done, None),
        };
        match done {
            Done::Ran(outcome) | Done::Replayed(outcome) => first.map_or_else(|| outcome.value(), Ok),
            other => Err(ValueError::NoOutcome(Box::new(other))),
        }
    }
}

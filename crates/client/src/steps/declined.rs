//! A final refusal, and the outcome that stores it.

use serde::Serialize;
use serde_json::Value;

use crate::{Outcome, outcome::DECLINED};

const DATA_BYTES_MAX: usize = 16 << 10;

/// A final refusal, such as a declined card. It is stored like a result, so every attempt gets it again.
///
/// Return it from a step or a function as `Err(Declined::new(data).into())`. Inside another error, such as anyhow's, it
/// counts as an unknown outcome.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("declined: {0}")]
pub struct Declined(Value);

impl Declined {
    /// The caller gets to see the data. If that has no JSON of at most 16 KiB, the refusal stands with `null`.
    pub fn new(data: impl Serialize) -> Self {
        let data = serde_json::to_value(data).ok().filter(|data| data.to_string().len() <= DATA_BYTES_MAX);
        Self(data.unwrap_or_else(|| {
            tracing::error!("Declined has lost its data, which must be JSON of at most {DATA_BYTES_MAX} bytes");
            Value::Null
        }))
    }

    /// The data.
    pub fn data(&self) -> &Value {
        &self.0
    }

    pub(crate) fn outcome(&self) -> Outcome {
        Outcome::new(422).content_type("application/json").header(DECLINED, "true").body(self.0.to_string())
    }

    /// A person who resolves a record may give it any body, or none.
    pub(super) fn of_outcome(outcome: &Outcome) -> Option<Self> {
        outcome.is_declined().then(|| match outcome.body.as_deref() {
            None | Some([]) => Self(Value::Null),
            Some(body) => Self(serde_json::from_slice(body).unwrap_or_else(|_| String::from_utf8_lossy(body).into())),
        })
    }
}

//! A final refusal, and the outcome that stores it.

use std::{
    cell::RefCell,
    sync::{Arc, Weak},
};

use serde::Serialize;
use serde_json::Value;

use crate::{Outcome, values::outcome::DECLINED};

const DATA_BYTES_MAX: usize = 16 << 10;

tokio::task_local! {
    static MADE: RefCell<Vec<Weak<Value>>>;
}

/// Also tells whether a refusal that the future has made or got still exists, as it does inside the future's error.
pub(crate) async fn watching_refusals<F: Future>(future: F) -> (F::Output, bool) {
    let is_alive = || MADE.with(|made| made.borrow().iter().any(|one| one.strong_count() > 0));
    MADE.scope(RefCell::default(), async { (future.await, is_alive()) }).await
}

/// A final refusal, such as a declined card. It is stored like a result, so every attempt gets it again.
///
/// Return it from a step or a function as `Err(Declined::new(data).into())`. Inside another error it counts only
/// through [`IntoFailure`](crate::IntoFailure).
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("declined: {0}")]
pub struct Declined(Arc<Value>);

impl Declined {
    /// The caller gets to see the data. If that has no JSON of at most 16 KiB, the refusal stands with `null`.
    pub fn new(data: impl Serialize) -> Self {
        let data = serde_json::to_value(data).ok().filter(|data| data.to_string().len() <= DATA_BYTES_MAX);
        Self::of(data.unwrap_or_else(|| {
            tracing::error!("Declined has lost its data, which must be JSON of at most {DATA_BYTES_MAX} bytes");
            Value::Null
        }))
    }

    fn of(data: Value) -> Self {
        let data = Arc::new(data);
        // Outside a durable function nobody watches.
        let _ = MADE.try_with(|made| {
            made.borrow_mut().retain(|one| one.strong_count() > 0);
            made.borrow_mut().push(Arc::downgrade(&data));
        });
        Self(data)
    }

    /// The data.
    pub fn data(&self) -> &Value {
        &self.0
    }

    pub(crate) fn outcome(&self) -> Outcome {
        Outcome::new(422).content_type("application/json").header(DECLINED, "true").body(self.0.to_string())
    }

    /// A person who resolves a record may give it any body, or none.
    pub(crate) fn of_outcome(outcome: &Outcome) -> Option<Self> {
        outcome.is_declined().then(|| match outcome.body.as_deref() {
            None | Some([]) => Self::of(Value::Null),
            Some(body) => {
                Self::of(serde_json::from_slice(body).unwrap_or_else(|_| String::from_utf8_lossy(body).into()))
            }
        })
    }
}

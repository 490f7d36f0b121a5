//! A step with any number of items, which the store fences, keeps and counts. See `conformance/durable.md`.
//!
//! `source` reads the items, `pass` decides which of them starts when, and `writes` claims and reports them.

mod pass;
mod source;
mod writes;

use std::{
    hash::Hash,
    panic::{AssertUnwindSafe, catch_unwind},
    sync::Arc,
    time::Duration,
};

use futures_util::{FutureExt, Stream};
use semel_proto::v1;

use self::{
    pass::{Ended, Pass},
    source::{Row, Source},
};
use super::{
    StepName,
    attempt::{Attempt, Turn},
    step::watched,
    worker::Slot,
};
use crate::{
    Claim, Counts, Error, IntoFailure, OnFailure, StepError,
    attempt::protocol::{Ending, Kind},
};

/// The feature level whose items run side by side.
const LEVEL: u32 = 10;
/// The store has the same limit.
const LIMIT_MAX: usize = 128;

/// How the items of a step run.
#[derive(Clone, Copy)]
pub(crate) struct Terms {
    /// How many run side by side.
    pub(crate) limit: usize,
    /// For so long, an item whose outcome is unknown is sent again.
    pub(crate) window: Option<Duration>,
}

impl Terms {
    fn problem(self) -> Option<String> {
        if !(1..=LIMIT_MAX).contains(&self.limit) {
            return Some(format!("its limit must be from 1 to {LIMIT_MAX}, not {}", self.limit));
        }
        let has_no_time = self.window.is_some_and(|window| window.as_secs() == 0);
        has_no_time.then(|| "give the time for which the provider remembers a key".to_owned())
    }
}

impl Attempt {
    pub(crate) async fn each<T: Clone + Hash, E: IntoFailure, F: Future<Output = Result<(), E>>>(
        self: &Arc<Self>,
        StepName { name, key, .. }: StepName<'_>,
        terms: Terms,
        items: impl Stream<Item = Result<(String, T), E>>,
        mut function: impl FnMut(T, String) -> F,
    ) -> Result<Counts, StepError> {
        if let Some(problem) = terms.problem() {
            return Err(self.fail(StepError::misuse(name, problem)));
        }
        let mut claim = v1::ClaimRequest { needs_level: Some(LEVEL), ..self.step_claim(name, key, OnFailure::Retry) };
        claim.step_of.get_or_insert_default().each = Some(true);
        let (mut step, mut items, mut own_error) = (self.begin(name, claim, Kind::Each)?, Some(items), None);
        let given = loop {
            if let Turn::Give(given) = step.next().await {
                break given;
            }
            let items = items.take().expect("a step without a check runs once in an attempt");
            Slot::give_up_soon(&self.call.slot);
            // A panic waits for the items beside it, which would otherwise be held too.
            let start = |row: Row<T>, claim: Claim| {
                let key = claim.downstream_key().to_owned();
                let work = catch_unwind(AssertUnwindSafe(|| function(row.value.clone(), key)));
                async move {
                    let result = match work {
                        Ok(work) => {
                            let work = watched(name, async { work.await.map_err(E::into_failure) });
                            AssertUnwindSafe(work).catch_unwind().await
                        }
                        Err(panic) => Err(panic),
                    };
                    Ended { row, claim, result }
                }
            };
            let pass = async {
                let (prefix, items) = (step.with(|lane| lane.grant.downstream_key().to_owned()), Box::pin(items));
                Pass::new(&step, terms, Source::new(name, prefix, items), start).run().await
            };
            own_error = match step.enclose(watched(name, pass)).await.transpose() {
                Some(result) => step.end(result, None),
                None => {
                    step.ended(Err((Ending::Paused, StepError::semel(name, Error::LeaseSpent))));
                    None
                }
            };
        };
        self.value_of(name, &step.outcome(given, own_error)?.expect("a step with items is never optional"))
    }
}

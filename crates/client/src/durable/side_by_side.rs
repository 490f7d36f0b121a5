//! `Steps::map`: polls a few futures at a time, and waits for all of them.

use std::sync::{Arc, Mutex};

use futures_util::{StreamExt, stream::FuturesUnordered};

use super::{attempt::Attempt, lock};
use crate::{
    IntoFailure, Outcome, StepError,
    attempt::{Id, Owner, protocol::Event},
};

tokio::task_local! {
    /// The batches whose items are being polled.
    static BATCHES: Vec<Arc<Mutex<Batch>>>;
}

#[derive(Default)]
struct Batch {
    /// The first refusal of an item.
    refusal: Option<Outcome>,
    /// The reads that wait for their outcome, and get that refusal instead.
    waiting: Vec<(Arc<Attempt>, Id)>,
}

pub(super) fn is_inside() -> bool {
    BATCHES.try_with(|_| ()).is_ok()
}

/// For a read that wants to wait: the refusal that makes this pointless. Without one, it will hear of the first.
pub(super) fn refusal_beside(attempt: &Arc<Attempt>, id: Id) -> Option<Outcome> {
    BATCHES.try_with(Clone::clone).ok()?.iter().find_map(|batch| {
        let mut batch = lock(batch);
        batch.waiting.push((Arc::clone(attempt), id));
        batch.refusal.clone()
    })
}

/// A refusal stops no other item, so every attempt runs the same ones.
pub(crate) async fn side_by_side<T, E, F>(items: Vec<F>, limit: usize) -> Result<Vec<T>, StepError>
where
    E: IntoFailure,
    F: Future<Output = Result<T, E>>,
{
    if limit == 0 {
        return Err(StepError::misuse("map", "its limit must be at least 1"));
    }
    let (batch, mut batches) = (Arc::new(Mutex::default()), BATCHES.try_with(Clone::clone).unwrap_or_default());
    batches.push(Arc::clone(&batch));
    let (mut items, mut running, mut results) = (items.into_iter().enumerate(), FuturesUnordered::new(), Vec::new());
    let all = async {
        loop {
            running.extend(items.by_ref().take(limit - running.len()).map(numbered));
            let Some((number, result)) = running.next().await else { break };
            if let Err(StepError::Declined(refusal)) = &result {
                abandon_waits(&batch, refusal.outcome());
            }
            results.push((number, result));
        }
    };
    BATCHES.scope(batches, all).await;
    // Another error goes before a refusal, so that nothing is undone while an item is half done.
    results.sort_by_key(|(number, result)| (matches!(result, Err(StepError::Declined(_))), *number));
    results.into_iter().map(|(_, result)| result).collect()
}

async fn numbered<T, E: IntoFailure>(
    (number, item): (usize, impl Future<Output = Result<T, E>>),
) -> (usize, Result<T, StepError>) {
    (number, item.await.map_err(|error| error.into_failure().refusal().map_or_else(|it| it.named("map"), Into::into)))
}

fn abandon_waits(batch: &Mutex<Batch>, refusal: Outcome) {
    let mut batch = lock(batch);
    let refusal = batch.refusal.get_or_insert(refusal).clone();
    for (attempt, id) in batch.waiting.drain(..) {
        let mut state = attempt.lock();
        let lane = &mut state.lanes[id];
        // An outcome that may be on its way to the store must stay.
        if lane.later.is_some() && !lane.is_abandoned && !lane.is_dropped {
            (lane.outcome, lane.is_abandoned) = (Some(refusal.clone()), true);
            attempt.tell(&mut state, Event::Abandoned(id));
        }
    }
}

//! Claims of one client that wait with the same intent take turns at the node, and share the outcome. A storm of retries is then one
//! call there, and leaves the client's other places for waiting to other records.
//!
//! Nothing but an outcome is shared, and only one that the cluster has told at a later position than it told the sharer
//! `in_progress`: the sharer's own claim, decided at that position, would have got the same. For all else each asks by itself.

use std::{
    collections::HashMap,
    sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError, Weak},
};

use bytes::Bytes;
use semel_core::limits;
use semel_proto::v1;
use tokio::sync::{Semaphore, SemaphorePermit};

/// All of a claim that decides whether it is replayed an outcome.
#[derive(Clone, PartialEq, Eq, Hash)]
struct Intent {
    record: Option<v1::RecordId>,
    fingerprints: Vec<v1::Fingerprint>,
    request: Option<Bytes>,
    ignore: Vec<String>,
    formerly: Vec<Vec<u8>>,
}

/// The waiting claims of a client. It holds nothing but for callers who wait now.
pub(crate) struct Waits {
    calls: Semaphore,
    twins: Mutex<HashMap<Intent, Weak<Twins>>>,
}

/// Those with one intent.
pub(crate) struct Twins {
    waits: Arc<Waits>,
    intent: Intent,
    /// Closed once there is nothing left to wait for.
    turn: Semaphore,
    outcome: OnceLock<v1::ClaimAnswer>,
}

/// The right to wait at the node; passes on when it is dropped.
pub(crate) struct Turn<'a> {
    twins: &'a Twins,
    _held: [SemaphorePermit<'a>; 2],
}

impl Waits {
    pub(crate) fn new() -> Arc<Self> {
        Arc::new(Self { calls: Semaphore::new(limits::CLIENT_WAITS_MAX), twins: Mutex::default() })
    }

    /// Enters a claim among its twins, until what is returned is dropped.
    pub(crate) fn join(self: &Arc<Self>, claim: &v1::ClaimRequest) -> Arc<Twins> {
        let v1::ClaimRequest { record, fingerprints, request, ignore, formerly, .. } = claim.clone();
        let formerly = formerly.iter().map(prost::Message::encode_to_vec).collect();
        let intent = Intent { record, fingerprints, request, ignore, formerly };
        let mut all = self.table();
        all.get(&intent).and_then(Weak::upgrade).unwrap_or_else(|| {
            let twins =
                Arc::new(Twins { waits: self.clone(), intent, turn: Semaphore::new(1), outcome: OnceLock::new() });
            all.insert(twins.intent.clone(), Arc::downgrade(&twins));
            twins
        })
    }

    fn table(&self) -> MutexGuard<'_, HashMap<Intent, Weak<Twins>>> {
        self.twins.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

// Keys and requests are the callers' secrets.
impl std::fmt::Debug for Waits {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Waits").finish_non_exhaustive()
    }
}

impl Twins {
    /// Waits for the turn; none where a twin's answer has ended the waiting of all.
    pub(crate) async fn turn(&self) -> Option<Turn<'_>> {
        let turn = self.turn.acquire().await.ok()?;
        Some(Turn { twins: self, _held: [turn, self.waits.calls.acquire().await.ok()?] })
    }

    /// The outcome for a claim that was last told this. An earlier one may be of an earlier life of the record.
    pub(crate) fn outcome_after(&self, told: &v1::ClaimAnswer) -> Option<v1::ClaimAnswer> {
        let outcome = self.outcome.get().filter(|outcome| outcome.index > told.index)?;
        Some(v1::ClaimAnswer { attempt_id: told.attempt_id.clone(), ..outcome.clone() })
    }

    /// Whoever comes from now on is not among these.
    fn leave_table(&self) {
        let mut all = self.waits.table();
        if all.get(&self.intent).is_some_and(|twins| std::ptr::eq(twins.as_ptr(), self)) {
            all.remove(&self.intent);
        }
    }
}

impl Drop for Twins {
    fn drop(&mut self) {
        self.leave_table();
    }
}

impl Turn<'_> {
    /// Ends it with what the node has answered; none for an error. The twins go on waiting only where the record has an owner.
    pub(crate) fn answered(self, answer: Option<&v1::ClaimAnswer>) {
        match answer.map(|answer| (answer.answer(), answer)) {
            Some((v1::Answer::New | v1::Answer::InProgress, _)) => return,
            Some((v1::Answer::Completed, outcome)) => _ = self.twins.outcome.set(outcome.clone()),
            _ => {}
        }
        self.twins.leave_table();
        self.twins.turn.close();
    }
}

#[cfg(test)]
mod tests {
    use std::pin::pin;

    use futures_util::FutureExt;

    use super::*;

    fn told(answer: v1::Answer, index: u64, attempt_id: &str) -> v1::ClaimAnswer {
        v1::ClaimAnswer { answer: answer.into(), index, attempt_id: attempt_id.to_owned(), ..Default::default() }
    }

    fn turn(twins: &Twins) -> Turn<'_> {
        twins.turn().now_or_never().flatten().unwrap()
    }

    #[test]
    fn twins_have_the_same_record_and_request_and_are_forgotten_with_the_last() {
        let (waits, claim) = (Waits::new(), v1::ClaimRequest::default);
        let first = waits.join(&claim());
        let is_twin = |other| Arc::ptr_eq(&first, &waits.join(&other));
        assert!(is_twin(v1::ClaimRequest { attempt_id: Some("other".into()), lease_ms: Some(7), ..claim() }));
        assert!(!is_twin(v1::ClaimRequest { record: Some(Default::default()), ..claim() }));
        assert!(!is_twin(v1::ClaimRequest { fingerprints: vec![Default::default()], ..claim() }));
        assert!(!is_twin(v1::ClaimRequest { request: Some("1".into()), ..claim() }));
        assert!(!is_twin(v1::ClaimRequest { ignore: vec!["/at".into()], ..claim() }));
        drop(first);
        assert!(waits.table().is_empty());
    }

    #[test]
    fn an_outcome_is_for_those_who_saw_an_earlier_position_under_their_own_attempt_id() {
        let twins = Waits::new().join(&Default::default());
        turn(&twins).answered(Some(&told(v1::Answer::Completed, 9, "first")));
        let after = |index| twins.outcome_after(&told(v1::Answer::InProgress, index, "second"));
        assert_eq!([8, 9, 10].map(after), [Some(told(v1::Answer::Completed, 9, "second")), None, None]);
    }

    #[test]
    fn no_other_answer_is_shared_and_only_an_owner_is_waited_for() {
        use v1::Answer::*;
        for answer in [Some(New), Some(InProgress), Some(Indeterminate), Some(Conflict), Some(Expired), None] {
            let waits = Waits::new();
            let twins = waits.join(&Default::default());
            let (first, mut next) = (turn(&twins), pin!(twins.turn()));
            assert!(next.as_mut().now_or_never().is_none());
            first.answered(answer.map(|answer| told(answer, 9, "first")).as_ref());
            let goes_on = matches!(answer, Some(New | InProgress));
            assert_eq!(next.now_or_never().unwrap().is_some(), goes_on, "{answer:?}");
            assert_eq!(Arc::ptr_eq(&twins, &waits.join(&Default::default())), goes_on, "{answer:?}");
            assert_eq!(twins.outcome_after(&told(InProgress, 1, "second")), None, "{answer:?}");
        }
    }
}

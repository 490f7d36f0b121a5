//! The workers that wait on this node for a due call, in the leader/followers pattern.
//!
//! Workers that ask the same question form a line. Only the first one watches the queue, with an [`Alarm`], and the next
//! takes over when it leaves. So the cost of a write doesn't grow with the number of workers.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
};

use parking_lot::Mutex;
use semel_core::{
    id::{KeyedHash, Operation, Tenant, Time},
    limits,
    refusal::{Code, Refusal},
};
use semel_records::{
    data::{RecordRef, Supports},
    rules::index::queue::{self, QUEUE},
};
use semel_runtime::budget::{Budget, Permit};
use semel_storage::store::overlay::Overlay;
use tokio::sync::{Notify, watch};

/// Workers that wait at once on a node.
const WAITING_WORKERS_MAX: usize = 10_000;
/// Workers of one tenant that wait at once on a node.
const TENANT_WAITING_WORKERS_MAX: usize = 4_000;

/// Which calls a worker takes.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Question {
    pub tenant: Tenant,
    /// Those that its credential covers.
    pub operations: BTreeSet<Operation>,
    pub service: Option<String>,
    pub supports: Supports,
}

/// The first worker holds it. Tokio's mutex is fair, so the workers take turns.
type Line = Arc<tokio::sync::Mutex<()>>;

/// A tenant, and the place in its queue at which a function's entries start. None stands for all functions.
type Watched = (Tenant, Option<KeyedHash>);

fn function(tenant: &Tenant, operation: KeyedHash) -> Watched {
    (tenant.clone(), Some(queue::start(tenant, operation).record))
}

pub(crate) struct Workers {
    budget: Budget<Tenant>,
    /// Each line, with its length.
    lines: Mutex<BTreeMap<Question, (Line, usize)>>,
    alarms: Mutex<BTreeMap<Watched, Vec<Arc<Alarm>>>>,
    has_ended: watch::Sender<bool>,
}

impl Workers {
    pub(crate) fn new() -> Self {
        let budget = Budget::new(WAITING_WORKERS_MAX, TENANT_WAITING_WORKERS_MAX);
        Self { budget, lines: Mutex::default(), alarms: Mutex::default(), has_ended: watch::Sender::new(false) }
    }

    pub(crate) fn count(&self) -> usize {
        self.budget.total()
    }

    /// Adds a worker to its line until the result is dropped.
    pub(super) fn enter<'a>(&'a self, question: &'a Question) -> Result<Place<'a>, Refusal> {
        let detail = "too many workers are waiting on this node, and no call is due; ask again later";
        let full = |_| Refusal::new(Code::RateLimited, detail).retry_after_ms(limits::WAITERS_RETRY_AFTER_MS);
        let _permit = self.budget.try_acquire(&question.tenant).map_err(full)?;
        let mut lines = self.lines.lock();
        let (line, length) = lines.entry(question.clone()).or_default();
        *length += 1;
        Ok(Place { workers: self, question, line: Arc::clone(line), _permit })
    }

    /// Watches the entries of these functions. A tenant that has no keys yet has no hashes, so all of it is watched.
    pub(super) fn watch(&self, tenant: &Tenant, operations: Option<Vec<KeyedHash>>) -> Watch<'_> {
        let watched = match operations {
            Some(operations) => operations.into_iter().map(|operation| function(tenant, operation)).collect(),
            None => BTreeSet::from([(tenant.clone(), None)]),
        };
        let alarm = Arc::new(Alarm { at: AtomicU64::new(u64::MAX), moved: Notify::new() });
        let mut alarms = self.alarms.lock();
        watched.iter().for_each(|one| alarms.entry(one.clone()).or_default().push(Arc::clone(&alarm)));
        Watch { workers: self, watched, alarm }
    }

    /// Sets the alarms for the queue entries among these records. Any other record costs one comparison.
    pub(crate) fn note(&self, touched: &[RecordRef], state: &Overlay) {
        for entry in touched.iter().filter(|record| record.operation == QUEUE && state.written(record).is_some()) {
            // An entry's hash begins like that of its operation.
            let watched = [function(&entry.tenant, entry.record), (entry.tenant.clone(), None)];
            let alarms = self.alarms.lock();
            let own = watched.iter().filter_map(|one| alarms.get(one)).flatten();
            own.for_each(|alarm| alarm.advance_to(queue::time_of(entry)));
        }
    }

    /// Makes every line read the queue again.
    pub(crate) fn wake_all(&self) {
        self.alarms.lock().values().flatten().for_each(|alarm| alarm.advance_to(Time(0)));
    }

    /// Ends all current and future waits, for shutdown.
    pub(crate) fn end(&self) {
        self.has_ended.send_replace(true);
    }

    pub(super) async fn ended(&self) {
        self.has_ended.subscribe().wait_for(|has_ended| *has_ended).await.expect("it holds the sender");
    }
}

/// A worker's place in its line.
pub(super) struct Place<'a> {
    workers: &'a Workers,
    question: &'a Question,
    line: Line,
    _permit: Permit<Tenant>,
}

impl Place<'_> {
    /// Waits until it is the first, which it stays until the result is dropped.
    pub(super) async fn first(&self) -> tokio::sync::MutexGuard<'_, ()> {
        self.line.lock().await
    }
}

impl Drop for Place<'_> {
    fn drop(&mut self) {
        let mut lines = self.workers.lines.lock();
        match lines.get_mut(self.question) {
            Some((_, length @ 2..)) => *length -= 1,
            _ => drop(lines.remove(self.question)),
        }
    }
}

/// The cluster time at which the queue is worth reading next.
pub(super) struct Alarm {
    at: AtomicU64,
    moved: Notify,
}

impl Alarm {
    pub(super) fn at(&self) -> Time {
        Time(self.at.load(Ordering::Acquire))
    }

    /// Call it before reading the queue, so that no write in between is missed.
    pub(super) fn clear(&self) {
        self.at.store(u64::MAX, Ordering::Release);
    }

    /// Does nothing if it is set for an earlier time.
    pub(super) fn advance_to(&self, at: Time) {
        if at.0 < self.at.fetch_min(at.0, Ordering::AcqRel) {
            self.moved.notify_one();
        }
    }

    pub(super) async fn moved(&self) {
        self.moved.notified().await;
    }
}

/// An alarm that writes set until this is dropped.
pub(super) struct Watch<'a> {
    workers: &'a Workers,
    watched: BTreeSet<Watched>,
    pub alarm: Arc<Alarm>,
}

impl Drop for Watch<'_> {
    fn drop(&mut self) {
        let mut alarms = self.workers.alarms.lock();
        for one in &self.watched {
            let Some(others) = alarms.get_mut(one) else { continue };
            others.retain(|other| !Arc::ptr_eq(other, &self.alarm));
            if others.is_empty() {
                alarms.remove(one);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn question(tenant: &str) -> Question {
        let tenant = Tenant::parse(tenant).unwrap();
        Question { tenant, operations: BTreeSet::new(), service: None, supports: Supports::default() }
    }

    #[test]
    fn one_tenants_workers_leave_room_for_anothers_and_nothing_behind() {
        let (workers, acme, other) = (Workers::new(), question("acme"), question("other"));
        let places: Vec<_> = (0..TENANT_WAITING_WORKERS_MAX).map(|_| workers.enter(&acme).unwrap()).collect();
        assert_eq!(workers.enter(&acme).err().unwrap().code, Code::RateLimited);
        let watches = [None, Some(vec![KeyedHash([1; 16]); 2])].map(|hashes| workers.watch(&acme.tenant, hashes));
        drop((workers.enter(&other).unwrap(), places, watches));
        assert_eq!((workers.count(), workers.lines.lock().len(), workers.alarms.lock().len()), (0, 0, 0));
    }
}

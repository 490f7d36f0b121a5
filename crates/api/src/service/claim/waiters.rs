//! Claims that wait for a record to change. Only one waiter per record proposes at a time, which avoids a thundering
//! herd. That only spares the log, which still decides every claim.

use std::{
    collections::HashMap,
    sync::atomic::{AtomicBool, Ordering},
};

use parking_lot::Mutex;
use semel_core::{
    id::Tenant,
    limits,
    refusal::{Code, Refusal},
};
use semel_records::data::RecordRef;
use semel_runtime::budget::{Budget, Permit};
use tokio::sync::watch;

/// Wakes the waiters of one record. Its value is whether one of them is proposing.
type Signal = watch::Sender<bool>;

fn wake(signal: &Signal) {
    signal.send_modify(|_| {});
}

pub(crate) struct Waiters {
    budget: Budget<Tenant>,
    /// Each record's signal and number of waiters.
    records: Mutex<HashMap<RecordRef, (Signal, usize)>>,
    has_ended: AtomicBool,
}

impl Waiters {
    pub(crate) fn new() -> Self {
        let budget = Budget::new(limits::WAITERS_MAX, limits::TENANT_WAITERS_MAX);
        Self { budget, records: Mutex::default(), has_ended: AtomicBool::new(false) }
    }

    pub(crate) fn count(&self) -> usize {
        self.budget.total()
    }

    /// Registers a waiter until it is dropped.
    pub(crate) fn enter<'a>(&'a self, record: &'a RecordRef) -> Result<Waiter<'a>, Refusal> {
        let detail = "too many claims are waiting; retry later, or without wait_ms";
        let full = |_| Refusal::new(Code::RateLimited, detail).retry_after_ms(limits::WAITERS_RETRY_AFTER_MS);
        let _permit = self.budget.try_acquire(&record.tenant).map_err(full)?;
        let mut records = self.records.lock();
        let (signal, count) = records.entry(record.clone()).or_default();
        *count += 1;
        Ok(Waiter { waiters: self, record, signal: signal.clone(), changes: signal.subscribe(), _permit })
    }

    pub(crate) fn wake(&self, changed: &[RecordRef]) {
        let records = self.records.lock();
        changed.iter().filter_map(|record| records.get(record)).for_each(|(signal, _)| wake(signal));
    }

    pub(crate) fn wake_tenant(&self, tenant: &Tenant) {
        let records = self.records.lock();
        records.iter().filter(|(record, _)| record.tenant == *tenant).for_each(|(_, (signal, _))| wake(signal));
    }

    /// Ends all current and future waits, for shutdown.
    pub(crate) fn end(&self) {
        self.has_ended.store(true, Ordering::Release);
        self.records.lock().values().for_each(|(signal, _)| wake(signal));
    }

    pub(crate) fn has_ended(&self) -> bool {
        self.has_ended.load(Ordering::Acquire)
    }
}

pub(crate) struct Waiter<'a> {
    waiters: &'a Waiters,
    record: &'a RecordRef,
    signal: Signal,
    changes: watch::Receiver<bool>,
    _permit: Permit<Tenant>,
}

impl Waiter<'_> {
    /// Makes [`Self::changed`] ignore the changes so far.
    pub(crate) fn mark_seen(&mut self) {
        self.changes.mark_unchanged();
    }

    pub(crate) async fn changed(&mut self) {
        self.changes.changed().await.expect("the waiter holds a sender");
    }

    /// Takes the right to propose, unless another waiter has it. This wakes nobody.
    pub(crate) fn try_propose(&self) -> Option<Proposing<'_>> {
        let mut was_taken = true;
        self.signal.send_if_modified(|is_taken| {
            std::mem::swap(is_taken, &mut was_taken);
            false
        });
        (!was_taken).then(|| Proposing(&self.signal))
    }
}

impl Drop for Waiter<'_> {
    fn drop(&mut self) {
        let mut records = self.waiters.records.lock();
        match records.get_mut(self.record) {
            Some((_, count @ 2..)) => *count -= 1,
            _ => drop(records.remove(self.record)),
        }
    }
}

/// The right to propose for a record. Dropping it wakes the record's waiters.
pub(crate) struct Proposing<'a>(&'a Signal);

impl Drop for Proposing<'_> {
    fn drop(&mut self) {
        self.0.send_replace(false);
    }
}

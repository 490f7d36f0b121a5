//! Memory budget for the connections of a port. It covers unanswered requests, and responses that clients have not read
//! yet.
//!
//! When the budget is exceeded, the connections that have gone longest without freeing memory are closed. A client that
//! reads its responses, or uses little memory, is therefore closed only after the stalled ones.

use std::{
    collections::HashMap,
    sync::{
        Arc, Weak,
        atomic::{AtomicUsize, Ordering},
    },
};

use bytes::Bytes;
use parking_lot::Mutex;
use tokio::{sync::Notify, time::Instant};

/// The budget that all connections of a port share.
pub struct MemoryBudget {
    most: usize,
    total: AtomicUsize,
    accounts: Mutex<HashMap<usize, Weak<Account>>>,
}

/// The memory charged to one connection. Requests carry it in their extensions.
pub struct Account {
    kept: Arc<MemoryBudget>,
    state: Mutex<State>,
    ended: Notify,
}

struct State {
    bytes: usize,
    /// When the connection last freed memory, or when its usage last rose from zero.
    freed: Instant,
    /// The connection was evicted, and its memory is not counted any more.
    is_over: bool,
}

/// A charge to an [`Account`], released on drop.
pub struct Share {
    account: Arc<Account>,
    bytes: usize,
}

impl MemoryBudget {
    /// Creates a budget of `most` bytes.
    pub fn new(most: usize) -> Arc<Self> {
        Arc::new(Self { most, total: AtomicUsize::new(0), accounts: Mutex::default() })
    }

    /// Opens an account for a new connection.
    pub fn account(self: &Arc<Self>) -> Arc<Account> {
        let state = State { bytes: 0, freed: Instant::now(), is_over: false };
        let account = Arc::new(Account { kept: Arc::clone(self), state: Mutex::new(state), ended: Notify::new() });
        self.accounts.lock().insert(Arc::as_ptr(&account).addr(), Arc::downgrade(&account));
        account
    }

    /// Evicts connections until a quarter of the budget is free.
    fn make_room(&self) {
        // Declared first so that it is dropped after the lock: dropping the last reference to an account locks the
        // table.
        let mut accounts = Vec::new();
        let table = self.accounts.lock();
        if self.total.load(Ordering::Relaxed) <= self.most {
            return;
        }
        accounts.extend(table.values().filter_map(Weak::upgrade).map(|account| {
            let (bytes, freed) = {
                let state = account.state.lock();
                (state.bytes, state.freed)
            };
            (bytes, freed, account)
        }));
        // Connections far below the average usage go last. For example, a waiting claim survives another client's
        // flood.
        let keeping = accounts.iter().filter(|(bytes, ..)| *bytes > 0).count();
        let little = self.total.load(Ordering::Relaxed) / keeping.max(1) / 8;
        accounts.sort_by_key(|(bytes, freed, _)| (*bytes < little, *freed));
        for (.., account) in &accounts {
            if self.total.load(Ordering::Relaxed) <= self.most / 4 * 3 {
                break;
            }
            account.end();
        }
        drop(table);
    }
}

impl Account {
    /// An account without a limit.
    pub fn unbounded() -> Arc<Self> {
        MemoryBudget::new(usize::MAX).account()
    }

    /// Charges `bytes` to the account until the result is dropped.
    pub fn keep(self: &Arc<Self>, bytes: usize) -> Share {
        let mut share = Share { account: Arc::clone(self), bytes: 0 };
        share.add(bytes);
        share
    }

    /// Charges `bytes` to the account until every clone and slice of the result has been dropped.
    pub fn bytes(self: &Arc<Self>, bytes: Bytes) -> Bytes {
        self.keep(bytes.len()).with(bytes)
    }

    /// Returns once the connection has been evicted and must close.
    pub async fn is_over(&self) {
        self.ended.notified().await;
    }

    fn end(&self) {
        let mut state = self.state.lock();
        if state.bytes > 0 {
            self.kept.total.fetch_sub(state.bytes, Ordering::Relaxed);
            (state.bytes, state.is_over) = (0, true);
            self.ended.notify_one();
        }
    }
}

impl Drop for Account {
    fn drop(&mut self) {
        self.kept.accounts.lock().remove(&std::ptr::from_ref(self).addr());
    }
}

impl Share {
    /// Increases the charge by `bytes`.
    pub fn add(&mut self, bytes: usize) {
        let kept = &self.account.kept;
        {
            let mut state = self.account.state.lock();
            if state.is_over {
                return;
            }
            if state.bytes == 0 {
                state.freed = Instant::now();
            }
            state.bytes += bytes;
            self.bytes += bytes;
            kept.total.fetch_add(bytes, Ordering::Relaxed);
        }
        if kept.total.load(Ordering::Relaxed) > kept.most {
            kept.make_room();
        }
    }

    /// Increases the charge to at least `bytes`.
    pub fn raise_to(&mut self, bytes: usize) {
        self.add(bytes.saturating_sub(self.bytes));
    }

    /// Attaches the charge to `bytes`, so that it lasts until every clone and slice has been dropped.
    pub fn with(self, bytes: Bytes) -> Bytes {
        struct Owned {
            bytes: Bytes,
            _share: Share,
        }
        impl AsRef<[u8]> for Owned {
            fn as_ref(&self) -> &[u8] {
                &self.bytes
            }
        }
        Bytes::from_owner(Owned { bytes, _share: self })
    }
}

impl Drop for Share {
    fn drop(&mut self) {
        let mut state = self.account.state.lock();
        if !state.is_over {
            state.bytes -= self.bytes;
            state.freed = Instant::now();
            self.account.kept.total.fetch_sub(self.bytes, Ordering::Relaxed);
        }
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;

    use super::*;

    fn is_over(account: &Account) -> bool {
        account.is_over().now_or_never().is_some()
    }

    #[test]
    fn the_stalled_connection_is_evicted() {
        let kept = MemoryBudget::new(1000);
        let (stalled, busy, idle) = (kept.account(), kept.account(), kept.account());
        let held = stalled.keep(400);
        let mut share = busy.keep(400);
        drop(busy.keep(1));
        share.add(200);
        assert!(!is_over(&stalled) && !is_over(&busy), "usage is exactly at the limit");
        share.add(1);
        assert!(is_over(&stalled) && !is_over(&busy) && !is_over(&idle));
        // An evicted connection is not counted, even if it is charged again.
        drop((held, stalled.keep(5000)));
        assert_eq!(kept.total.load(Ordering::Relaxed), 601);
        drop(share);
        assert_eq!(kept.total.load(Ordering::Relaxed), 0);
        drop((stalled, busy, idle));
        assert!(kept.accounts.lock().is_empty());
    }

    #[test]
    fn a_connection_that_uses_little_memory_is_evicted_last() {
        let kept = MemoryBudget::new(1000);
        let (waiting, flood, other) = (kept.account(), kept.account(), kept.account());
        let held = (waiting.keep(20), flood.keep(580), other.keep(400));
        let more = flood.keep(1);
        assert!(!is_over(&waiting) && is_over(&flood) && !is_over(&other));
        drop((held, more));
    }

    #[test]
    fn bytes_are_charged_until_their_last_slice_is_dropped() {
        let kept = MemoryBudget::new(1000);
        let account = kept.account();
        let whole = account.bytes(Bytes::from_static(b"0123456789"));
        let part = whole.slice(3..4);
        drop((whole, account));
        assert_eq!((&part[..], kept.total.load(Ordering::Relaxed)), (&b"3"[..], 10));
        drop(part);
        assert_eq!((kept.total.load(Ordering::Relaxed), kept.accounts.lock().len()), (0, 0));
    }

    #[test]
    fn a_connection_that_exceeds_the_whole_budget_is_evicted() {
        let kept = MemoryBudget::new(1000);
        let account = kept.account();
        let mut share = account.keep(10);
        share.raise_to(900);
        share.raise_to(20);
        assert_eq!(kept.total.load(Ordering::Relaxed), 900);
        share.raise_to(1001);
        assert!(is_over(&account));
        assert_eq!(kept.total.load(Ordering::Relaxed), 0);
    }
}

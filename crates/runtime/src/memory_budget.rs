//! What connections make the process keep in memory: answers that their clients have not taken, requests that are not
//! answered. All of it together is bounded. Beyond the bound those connections end for which nothing was freed for the
//! longest: whoever takes its answers, or keeps little, is never among them while somebody else doesn't.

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

/// What all connections of a port keep.
pub struct MemoryBudget {
    most: usize,
    total: AtomicUsize,
    accounts: Mutex<HashMap<usize, Weak<Account>>>,
}

/// What one connection keeps. Its requests carry it.
pub struct Account {
    kept: Arc<MemoryBudget>,
    state: Mutex<State>,
    ended: Notify,
}

struct State {
    bytes: usize,
    /// When some of it was last freed; or when it began, if it was nothing before.
    freed: Instant,
    /// It was too much, and counts no more.
    is_over: bool,
}

/// A part of it, until it is dropped.
pub struct Share {
    account: Arc<Account>,
    bytes: usize,
}

impl MemoryBudget {
    /// At most so many bytes.
    pub fn new(most: usize) -> Arc<Self> {
        Arc::new(Self { most, total: AtomicUsize::new(0), accounts: Mutex::default() })
    }

    /// Of one more connection.
    pub fn account(self: &Arc<Self>) -> Arc<Account> {
        let state = State { bytes: 0, freed: Instant::now(), is_over: false };
        let account = Arc::new(Account { kept: Arc::clone(self), state: Mutex::new(state), ended: Notify::new() });
        self.accounts.lock().insert(Arc::as_ptr(&account).addr(), Arc::downgrade(&account));
        account
    }

    /// Ends connections until a quarter is free.
    fn make_room(&self) {
        // Dropped after the table is free again: the last one of a connection asks for it.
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
        // Whoever keeps far less than the others is not in the way: a claim that waits, say, while somebody floods.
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
    /// Of a connection that nobody bounds.
    pub fn unbounded() -> Arc<Self> {
        MemoryBudget::new(usize::MAX).account()
    }

    /// So much more is kept.
    pub fn keep(self: &Arc<Self>, bytes: usize) -> Share {
        let mut share = Share { account: Arc::clone(self), bytes: 0 };
        share.add(bytes);
        share
    }

    /// These, until the last part of them is gone, wherever they wait.
    pub fn bytes(self: &Arc<Self>, bytes: Bytes) -> Bytes {
        self.keep(bytes.len()).with(bytes)
    }

    /// Returns once the connection must end.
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
    /// So much more.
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

    /// So much at least.
    pub fn raise_to(&mut self, bytes: usize) {
        self.add(bytes.saturating_sub(self.bytes));
    }

    /// Lasts as long as any part of these.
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
    fn whoever_takes_nothing_makes_room() {
        let kept = MemoryBudget::new(1000);
        let (stalled, busy, idle) = (kept.account(), kept.account(), kept.account());
        let held = stalled.keep(400);
        let mut share = busy.keep(400);
        drop(busy.keep(1));
        share.add(200);
        assert!(!is_over(&stalled) && !is_over(&busy), "it is just enough");
        share.add(1);
        assert!(is_over(&stalled) && !is_over(&busy) && !is_over(&idle));
        // What has ended counts no more, however it goes on.
        drop((held, stalled.keep(5000)));
        assert_eq!(kept.total.load(Ordering::Relaxed), 601);
        drop(share);
        assert_eq!(kept.total.load(Ordering::Relaxed), 0);
        drop((stalled, busy, idle));
        assert!(kept.accounts.lock().is_empty());
    }

    #[test]
    fn whoever_keeps_little_stays_however_long_it_waits() {
        let kept = MemoryBudget::new(1000);
        let (waiting, flood, other) = (kept.account(), kept.account(), kept.account());
        let held = (waiting.keep(20), flood.keep(580), other.keep(400));
        let more = flood.keep(1);
        assert!(!is_over(&waiting) && is_over(&flood) && !is_over(&other));
        drop((held, more));
    }

    #[test]
    fn bytes_count_until_their_last_part_is_gone() {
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
    fn one_that_keeps_more_than_all_may_ends_itself() {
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

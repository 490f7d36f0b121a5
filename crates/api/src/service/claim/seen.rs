//! Recent claims that this node has rejected, kept for diagnostics: those that met an indeterminate record, and those
//! with a conflicting fingerprint. It also counts claims with guessable keys.
//!
//! A rejected claim changes no record, so the log has no trace of it. This data is therefore local to the node,
//! bounded, and lost at a restart.

use std::{
    collections::{HashMap, VecDeque},
    sync::atomic::{AtomicU64, Ordering},
};

use parking_lot::Mutex;
use semel_core::{
    id::{Operation, RecordId, Tenant, Time},
    limits,
};

use super::{guessable::GuessableKeys, traffic::Traffic};

/// A claim with another request under a key that is taken.
#[derive(Clone)]
pub struct Conflict {
    /// Whose.
    pub record: RecordId,
    /// When.
    pub at: Time,
    /// By whom.
    pub actor: String,
}

/// What was turned away.
#[derive(Default)]
pub struct Seen {
    blocked: Mutex<HashMap<RecordId, u64>>,
    conflicts: Mutex<VecDeque<Conflict>>,
    quarantined: AtomicU64,
    pub(crate) guessable: GuessableKeys,
    /// The calls that this node has answered.
    pub traffic: Traffic,
}

impl Seen {
    /// A claim was told that the record is indeterminate.
    pub fn blocked(&self, record: &RecordId) {
        let mut blocked = self.blocked.lock();
        if blocked.len() >= limits::CONSOLE_BLOCKED_MAX && !blocked.contains_key(record) {
            // Which ones are forgotten doesn't matter: it is a hint for people.
            blocked.clear();
        }
        *blocked.entry(record.clone()).or_default() += 1;
    }

    pub(crate) fn count_quarantined(&self) {
        self.quarantined.fetch_add(1, Ordering::Relaxed);
    }

    /// Claims that were answered `indeterminate` with the reason `restored`.
    pub fn quarantined_total(&self) -> u64 {
        self.quarantined.load(Ordering::Relaxed)
    }

    /// A tenant is closed: nothing of it is remembered.
    pub fn forget(&self, tenant: &semel_core::id::Tenant) {
        self.guessable.forget(tenant);
        self.traffic.forget(tenant);
        self.blocked.lock().retain(|record, _| record.tenant != *tenant);
        self.conflicts.lock().retain(|conflict| conflict.record.tenant != *tenant);
    }

    /// How many claims of a record were.
    pub fn blocked_of(&self, record: &RecordId) -> u64 {
        self.blocked.lock().get(record).copied().unwrap_or_default()
    }

    /// A tenant's claims with guessable keys, by operation, highest count first. `None` stands for other operations.
    pub fn guessable_keys(&self, tenant: &Tenant) -> Vec<(Option<Operation>, u64)> {
        self.guessable.of(tenant)
    }

    /// Claims with guessable keys, over all tenants.
    pub fn guessable_keys_total(&self) -> u64 {
        self.guessable.total()
    }

    /// A claim conflicted.
    pub fn conflict(&self, record: RecordId, at: Time, actor: &str) {
        let mut conflicts = self.conflicts.lock();
        if conflicts.len() >= limits::CONSOLE_CONFLICTS_MAX {
            conflicts.pop_front();
        }
        conflicts.push_back(Conflict { record, at, actor: actor.to_owned() });
    }

    /// The conflicts of a tenant, newest first.
    pub fn conflicts(&self, tenant: &semel_core::id::Tenant) -> Vec<Conflict> {
        self.conflicts.lock().iter().rev().filter(|conflict| conflict.record.tenant == *tenant).cloned().collect()
    }
}

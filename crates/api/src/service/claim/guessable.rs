//! Counts claims with guessable keys for the metric and the console. The counts are per node and reset on restart.

use std::{cmp::Reverse, collections::BTreeMap, time::Duration};

use parking_lot::Mutex;
use semel_core::id::{Operation, RecordId, Tenant};
use tokio::time::Instant;

/// Operations counted by name for each tenant. The number of tenants is bounded by the cluster's `tenants_max`.
const OPERATIONS_MAX: usize = 32;
/// Minimum time between two warnings in the log.
const WARNING_INTERVAL: Duration = Duration::from_secs(10);

#[derive(Default)]
pub(crate) struct GuessableKeys(Mutex<Counts>);

#[derive(Default)]
struct Counts {
    total: u64,
    /// `None` stands for all operations beyond the limit.
    tenants: BTreeMap<Tenant, BTreeMap<Option<Operation>, u64>>,
    warned_at: Option<Instant>,
}

impl GuessableKeys {
    /// Counts a claim and returns the new count of its operation.
    pub(crate) fn add(&self, id: &RecordId) -> u64 {
        let mut counts = self.0.lock();
        counts.total += 1;
        let operations = counts.tenants.entry(id.tenant.clone()).or_default();
        let name = Some(id.operation.clone());
        let has_room = operations.len() < OPERATIONS_MAX || operations.contains_key(&name);
        let count = operations.entry(name.filter(|_| has_room)).or_default();
        *count += 1;
        *count
    }

    pub(crate) fn should_warn(&self) -> bool {
        let mut counts = self.0.lock();
        let is_due = counts.warned_at.is_none_or(|at| at.elapsed() >= WARNING_INTERVAL);
        if is_due {
            counts.warned_at = Some(Instant::now());
        }
        is_due
    }

    pub(crate) fn total(&self) -> u64 {
        self.0.lock().total
    }

    pub(crate) fn of(&self, tenant: &Tenant) -> Vec<(Option<Operation>, u64)> {
        let mut counts = Vec::from_iter(self.0.lock().tenants.get(tenant).cloned().unwrap_or_default());
        counts.sort_by_key(|(_, count)| Reverse(*count));
        counts
    }

    pub(crate) fn forget(&self, tenant: &Tenant) {
        self.0.lock().tenants.remove(tenant);
    }
}

#[cfg(test)]
mod tests {
    use semel_core::id::{Key, Principal};

    use super::*;

    #[test]
    fn counts_are_bounded_and_kept_per_tenant() {
        let (keys, acme) = (GuessableKeys::default(), Tenant::parse("acme").unwrap());
        let operation = |number: usize| Operation::parse(&number.to_string()).unwrap();
        for number in (0..OPERATIONS_MAX + 5).chain([3]) {
            let (principal, key) = (Principal::parse("").unwrap(), Key::parse("k").unwrap());
            keys.add(&RecordId { tenant: acme.clone(), principal, operation: operation(number), key });
        }
        assert_eq!(keys.of(&acme)[..2], [(None, 5), (Some(operation(3)), 2)]);
        assert_eq!(keys.of(&Tenant::parse("other").unwrap()), []);
        keys.forget(&acme);
        assert_eq!((keys.of(&acme).len(), keys.total()), (0, OPERATIONS_MAX as u64 + 6));
    }
}

//! The outside world of the recovery workload: a payment provider, a job runner and a receipts database.
//!
//! Each order lists the requests that were sent for it. Their effects follow from that list alone, so they happen even
//! if the sender has died. Times are simulated ms.

use std::collections::{BTreeMap, BTreeSet};

use crate::history::Name;

/// The tenant of the recovery workload.
pub const TENANT: &str = "shop";
/// How long the provider remembers an idempotency key.
pub const KEY_LIFE_MS: u64 = 6_000;
/// The same for some orders, so that it spans a restore or a change of the policy.
pub const LONG_KEY_LIFE_MS: u64 = 18_000;
/// How long an effect stays invisible to a lookup.
pub const LOOKUP_LAG_MS: u64 = 400;
/// The part of `effect_ms_max` that no request uses. It allows for the error of the cluster's clock readings.
pub const CLOCK_SLACK_MS: u64 = 700;
/// A fence that no attempt ever had.
pub const FORGED_FENCE: u64 = 1;
/// The operation with a duplicate window. Its orders have two keys, where others have two operations.
pub const CLICK: &str = "click";
/// The tenant's `attempts_max`.
pub const ATTEMPTS_MAX: usize = 5;

/// The evidence window of an order that two releases handle. It is short, so that open records outlast it.
pub const EVIDENCE_MS: u64 = 3_000;
/// The fingerprint scheme of the old release, which overlooks the cents of an amount.
pub const OLD_SCHEME: u32 = 1;
/// The fingerprint scheme of the new release.
pub const NEW_SCHEME: u32 = 2;
const RENAMED_SUFFIX: &str = ".v2";

/// The orders of a run, by their old names.
pub type Orders = BTreeMap<Name, Order>;

/// What the new release, or the second click, calls the record with this old name.
pub fn new_name(old: &Name) -> Name {
    if old.operation == CLICK {
        return Name { key: format!("{}{RENAMED_SUFFIX}", old.key), ..old.clone() };
    }
    Name { operation: format!("{}{RENAMED_SUFFIX}", old.operation), ..old.clone() }
}

/// The old name of a record that has either name.
pub fn old_name(name: &Name) -> Name {
    let [operation, key] = [&name.operation, &name.key].map(|part| part.trim_end_matches(RENAMED_SUFFIX).to_owned());
    Name { operation, key, ..name.clone() }
}

/// As much of an amount as a fingerprint scheme covers.
pub fn covered(amount: u64, scheme: u32) -> u64 {
    if scheme == OLD_SCHEME { amount - amount % 100 } else { amount }
}

/// What a request asks for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// A charge without an idempotency key. The provider executes every one.
    Charge,
    /// A charge that the provider skips while it remembers the key.
    KeyedCharge,
    /// A job that runs from `sent` to `ends`. It may repeat, but not overlap another.
    Job,
    /// A transaction that commits with a receipt, unless it finds one or a higher fence row.
    Transaction,
}

/// A request of an owner or a resolver.
#[derive(Clone, Debug)]
pub struct Request {
    pub kind: Kind,
    pub downstream_key: String,
    /// In cents.
    pub amount: u64,
    /// The log position of the grant or the investigation that allowed it.
    pub position: u64,
    pub sent: u64,
    /// When it takes effect or fails.
    pub ends: u64,
    pub fails: bool,
}

/// Where a resolver looked before it said `no_effect`.
#[derive(Clone, Copy, Debug)]
pub struct Inquiry {
    pub service: &'static str,
    /// It read only the receipts table.
    pub is_by_receipt: bool,
}

/// What an order is to a request with steps.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum Part {
    /// It has nothing to do with one.
    #[default]
    Whole,
    Request,
    /// A step of the request with this old name.
    Step(Box<Name>),
}

/// Everything that happened outside the cluster under one key.
#[derive(Clone, Debug, Default)]
pub struct Order {
    /// Only this service can see the order's effects.
    pub service: &'static str,
    /// The `effect_ms_max` of its operation.
    pub effect_ms_max: u64,
    /// The creation time that its claims give, as a date.
    pub created_at: Option<u64>,
    /// Its caller changed to another method.
    pub is_redeployed: bool,
    /// Its key was claimed for another request.
    pub is_reused: bool,
    /// Callers of both releases handle it.
    pub is_renamed: bool,
    /// Its provider remembers the key for [`LONG_KEY_LIFE_MS`].
    pub has_long_key_life: bool,
    /// When an outcome was first reported.
    pub reported_at: Option<u64>,
    /// The fences that another service was granted.
    pub foreign_fences: Vec<u64>,
    /// Resolvers leave it alone until then.
    pub resolve_from: u64,
    pub part: Part,
    pub requests: Vec<Request>,
    /// The downstream key and commit time of each fence row, by its fence.
    pub fence_rows: BTreeMap<u64, (String, u64)>,
    /// By the record's version.
    pub inquiries: BTreeMap<u64, Inquiry>,
}

impl Order {
    pub fn key_life_ms(&self) -> u64 {
        if self.has_long_key_life { LONG_KEY_LIFE_MS } else { KEY_LIFE_MS }
    }

    /// The requests that take effect, in order of time. Those that end in the future may still change.
    pub fn effects(&self) -> Vec<&Request> {
        let mut effects: Vec<_> = self.requests.iter().filter(|request| !request.fails).collect();
        effects.sort_by_key(|request| request.ends);
        let (mut remembered_until, mut receipts) = (BTreeMap::new(), BTreeSet::new());
        effects.retain(|&request| match request.kind {
            Kind::Charge | Kind::Job => true,
            Kind::KeyedCharge => {
                let until = remembered_until.entry(&request.downstream_key).or_insert(0);
                let is_new = request.ends >= *until;
                if is_new {
                    *until = request.ends + self.key_life_ms();
                }
                is_new
            }
            Kind::Transaction => {
                let mut higher = self.fence_rows.range(request.position + 1..);
                let is_fenced = higher.any(|(_, (key, at))| *key == request.downstream_key && *at < request.ends);
                !is_fenced && receipts.insert(&request.downstream_key)
            }
        });
        effects
    }

    /// Whether a resolver finds an effect under a downstream key. To read the receipts table, it first commits a fence row.
    pub fn inquire(&mut self, inquiry: Inquiry, downstream_key: &str, version: u64, now: u64) -> bool {
        self.inquiries.insert(version, inquiry);
        if inquiry.service != self.service {
            return false;
        }
        if !inquiry.is_by_receipt {
            let is_shown =
                |effect: &&Request| effect.downstream_key == downstream_key && effect.ends + LOOKUP_LAG_MS <= now;
            return self.effects().iter().any(is_shown);
        }
        self.fence_rows.insert(version, (downstream_key.to_owned(), now));
        let is_receipt = |effect: &Request| effect.kind == Kind::Transaction && effect.downstream_key == downstream_key;
        self.effects().iter().any(|effect| is_receipt(effect) && effect.ends <= now)
    }
}

#[cfg(test)]
pub mod tests {
    use super::*;

    pub fn request(kind: Kind, position: u64, ends: u64) -> Request {
        Request { kind, downstream_key: "key".into(), amount: 1, position, sent: ends - 10, ends, fails: false }
    }

    fn order(kind: Kind, ends: &[u64]) -> Order {
        let requests = ends.iter().map(|ends| request(kind, *ends, *ends)).collect();
        Order { service: "own", requests, ..Order::default() }
    }

    fn effect_times(order: &Order) -> Vec<u64> {
        order.effects().iter().map(|effect| effect.ends).collect()
    }

    #[test]
    fn the_provider_forgets_a_key_counting_from_its_first_use() {
        let times = [10, 9 + KEY_LIFE_MS, 10 + KEY_LIFE_MS];
        assert_eq!(effect_times(&order(Kind::KeyedCharge, &times)), [times[0], times[2]]);
        assert_eq!(effect_times(&order(Kind::Charge, &times)), times);
    }

    #[test]
    fn a_lookup_lags_and_sees_only_its_own_service_and_key() {
        let mut order = order(Kind::Charge, &[10]);
        let mut finds = |service, now| order.inquire(Inquiry { service, is_by_receipt: false }, "key", 1, now);
        assert!(!finds("own", 9 + LOOKUP_LAG_MS));
        assert!(finds("own", 10 + LOOKUP_LAG_MS));
        assert!(!finds("other", 10 + LOOKUP_LAG_MS));
        assert!(!order.inquire(Inquiry { service: "own", is_by_receipt: false }, "other key", 1, 10 + LOOKUP_LAG_MS));
    }

    #[test]
    fn a_fence_row_stops_earlier_owners_and_a_receipt_stops_later_ones() {
        let mut order = order(Kind::Transaction, &[10, 20, 30]);
        assert!(!order.inquire(Inquiry { service: "own", is_by_receipt: true }, "key", 15, 5));
        assert_eq!(effect_times(&order), [20]);
    }
}

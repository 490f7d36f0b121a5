//! Counts the calls that this node has answered, for the console. The metrics count them too, but for all tenants
//! together, and with the time that a call has chosen to wait.

use std::{
    collections::{BTreeMap, VecDeque},
    time::Duration,
};

use parking_lot::Mutex;
use semel_core::id::Tenant;
use tokio::time::Instant;

use crate::auth::{Caller, Method, Scope};

/// For how many minutes claims are remembered.
pub const MINUTES: usize = 60;
/// The most tenants that are counted by themselves.
pub const TENANTS_MAX: usize = 10_000;
/// The upper bound of the first latency bucket. Each further one has twice the bound, and the last has none.
const FIRST_BOUND_US: u64 = 50;
const BUCKETS: usize = 20;

/// How many claims were new, replayed and refused.
pub type Claims = [u64; 3];

/// Calls since the node started.
#[derive(Clone, Debug, Default)]
pub struct Totals {
    /// How many have had each answer.
    pub answers: BTreeMap<&'static str, u64>,
    latencies: [u64; BUCKETS],
}

impl Totals {
    /// The time within which this share of the calls since `earlier` were answered. None if there were none.
    pub fn latency(&self, earlier: &Self, share: f64) -> Option<Duration> {
        let counts: [u64; BUCKETS] = std::array::from_fn(|at| self.latencies[at].saturating_sub(earlier.latencies[at]));
        let (wanted, mut sum) = (share * counts.iter().sum::<u64>() as f64, 0);
        let bucket = counts.iter().position(|count| {
            sum += count;
            sum > 0 && sum as f64 >= wanted
        })?;
        Some(Duration::from_micros(FIRST_BOUND_US << bucket))
    }
}

#[derive(Default)]
struct Tally {
    totals: Totals,
    /// The minutes that had claims, counted from the node's start.
    minutes: VecDeque<(u64, Claims)>,
}

impl Tally {
    fn add(&mut self, answer: &'static str, bucket: Option<usize>, claim: Option<(u64, usize)>) {
        *self.totals.answers.entry(answer).or_default() += 1;
        if let Some(bucket) = bucket {
            self.totals.latencies[bucket] += 1;
        }
        let Some((minute, series)) = claim else { return };
        if self.minutes.back().is_none_or(|(last, _)| *last < minute) {
            self.minutes.retain(|(old, _)| minute - old < MINUTES as u64);
            self.minutes.push_back((minute, Claims::default()));
        }
        self.minutes.back_mut().expect("there is a current minute").1[series] += 1;
    }
}

#[derive(Default)]
struct Tallies {
    all: Tally,
    tenants: BTreeMap<Tenant, Tally>,
}

/// The calls of the node, and those of each tenant's credentials.
pub struct Traffic {
    started: Instant,
    tallies: Mutex<Tallies>,
}

impl Default for Traffic {
    fn default() -> Self {
        Self { started: Instant::now(), tallies: Mutex::default() }
    }
}

impl Traffic {
    /// Counts an answer. A call that has waited for another owner or for work has no latency.
    pub fn count(&self, caller: &Caller, method: &str, answer: &'static str, latency: Option<Duration>) {
        let bucket = latency.map(|took| {
            let bounds = took.as_micros().div_ceil(FIRST_BOUND_US.into());
            (bounds.next_power_of_two().ilog2() as usize).min(BUCKETS - 1)
        });
        let series = || ["new", "completed"].iter().position(|word| *word == answer).unwrap_or(2);
        let claim = (method == Method::Claim.as_str()).then(|| (self.minute(), series()));
        let Tallies { all, tenants } = &mut *self.tallies.lock();
        all.add(answer, bucket, claim);
        let Scope::Tenant(tenant) = caller.scope() else { return };
        if let Some(own) = tenants.get_mut(tenant) {
            own.add(answer, bucket, claim);
        } else if tenants.len() < TENANTS_MAX {
            tenants.entry(tenant.clone()).or_default().add(answer, bucket, claim);
        }
    }

    /// The calls of a tenant, or of all.
    pub fn totals(&self, tenant: Option<&Tenant>) -> Totals {
        self.read(tenant, |tally| tally.totals.clone())
    }

    /// The claims of a tenant, or of all, in each of the last [`MINUTES`]. The current minute comes last.
    pub fn claims(&self, tenant: Option<&Tenant>) -> Vec<Claims> {
        let (minutes, now) = (self.read(tenant, |tally| tally.minutes.clone()), self.minute());
        let of = |ago: u64| minutes.iter().find(|(minute, _)| minute + ago == now).map(|(_, claims)| *claims);
        (0..MINUTES as u64).rev().map(|ago| of(ago).unwrap_or_default()).collect()
    }

    /// Whether a tenant is not counted, because [`TENANTS_MAX`] others are.
    pub fn leaves_out(&self, tenant: &Tenant) -> bool {
        let tenants = &self.tallies.lock().tenants;
        tenants.len() >= TENANTS_MAX && !tenants.contains_key(tenant)
    }

    pub(super) fn forget(&self, tenant: &Tenant) {
        self.tallies.lock().tenants.remove(tenant);
    }

    fn read<T: Default>(&self, tenant: Option<&Tenant>, read: impl FnOnce(&Tally) -> T) -> T {
        let tallies = self.tallies.lock();
        tenant.map_or(Some(&tallies.all), |tenant| tallies.tenants.get(tenant)).map(read).unwrap_or_default()
    }

    fn minute(&self) -> u64 {
        self.started.elapsed().as_secs() / 60
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn latencies_come_from_the_calls_between_two_readings_and_claims_age_out() {
        let (traffic, caller, us) = (Traffic::default(), Caller::open(), |us| Some(Duration::from_micros(us)));
        traffic.count(&caller, "Claim", "new", us(60_000_000));
        let before = traffic.totals(None);
        assert_eq!(before.latency(&before, 0.5), None);
        tokio::time::advance(Duration::from_secs(59 * 60)).await;
        for latency in [us(0), us(100), us(101), None, None, None] {
            traffic.count(&caller, "Claim", "completed", latency);
        }
        assert_eq!([0.5, 0.99].map(|share| traffic.totals(None).latency(&before, share)), [us(100), us(200)]);
        assert_eq!([0, MINUTES - 1].map(|at| traffic.claims(None)[at]), [[1, 0, 0], [0, 6, 0]]);
        tokio::time::advance(Duration::from_secs(60)).await;
        assert_eq!(traffic.claims(None).concat().iter().sum::<u64>(), 6);
    }
}

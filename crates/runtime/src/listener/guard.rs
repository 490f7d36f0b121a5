//! Connection guard: limits connections in total and per address.
//!
//! At a limit the oldest unauthenticated connection is evicted, so holding connections open locks nobody out.
//! [`super::frames`] limits what such a connection may send, and [`super::connection`] how long it may stay.

use std::{
    collections::VecDeque,
    net::IpAddr,
    sync::{Arc, Weak},
    time::Duration,
};

use parking_lot::Mutex;
use semel_core::limits;
use tokio::{sync::Notify, time::Instant};

use crate::{
    budget::{Budget, Exhausted, Permit},
    metrics::Metrics,
    net::{Authenticated, network},
    rate::Bucket,
};

/// Owned by a listener's accept loop.
pub(super) struct Guard {
    budget: Budget<IpAddr>,
    /// Connections that must authenticate, oldest first. Those that have, or have closed, are pruned lazily.
    evictable: VecDeque<(IpAddr, Arc<Authenticated>, Weak<Slot>)>,
    rejections: Bucket,
    metrics: Option<Arc<Metrics>>,
}

/// Held by an admitted connection until it closes.
pub(super) struct Slot {
    permit: Mutex<Option<Permit<IpAddr>>>,
    evicted: Notify,
    metrics: Option<Arc<Metrics>>,
}

impl Guard {
    pub(super) fn new(connections_max: usize, per_address_max: usize, metrics: Option<Arc<Metrics>>) -> Self {
        let budget = Budget::new(connections_max, per_address_max);
        Self { budget, evictable: VecDeque::new(), rejections: Bucket::default(), metrics }
    }

    /// Admits a connection if there is room or another can be evicted. `proven` is `None` on a port without
    /// authentication.
    pub(super) fn admit(&mut self, address: IpAddr, proven: Option<Arc<Authenticated>>) -> Option<Arc<Slot>> {
        let address = network(address);
        let permit = self.budget.try_acquire(&address).or_else(|limit| {
            self.evict(address, limit);
            self.budget.try_acquire(&address)
        });
        let permit = Mutex::new(Some(permit.ok()?));
        let slot = Arc::new(Slot { permit, evicted: Notify::new(), metrics: self.metrics.clone() });
        self.metrics.iter().for_each(|metrics| _ = metrics.connections.inc());
        if self.evictable.len() > 2 * self.budget.total() {
            self.prune();
        }
        self.evictable.extend(proven.map(|proven| (address, proven, Arc::downgrade(&slot))));
        Some(slot)
    }

    /// How long to stop accepting after a rejection, so that clients that reconnect at once don't use up the CPU. One
    /// address at its own limit never delays the others.
    pub(super) fn pause(&mut self, now: Instant) -> Duration {
        if !self.budget.is_full() {
            return Duration::ZERO;
        }
        let interval = Duration::from_millis(limits::TURNED_AWAY_APART_MS);
        let level = self.rejections.level(now) + interval;
        self.rejections.set(level, now);
        level.saturating_sub(interval * limits::TURNED_AWAY_AT_ONCE)
    }

    /// Evicts the oldest unauthenticated connection that counts against `limit`, if there is one.
    fn evict(&mut self, address: IpAddr, limit: Exhausted) {
        // Counted either way: the old connection or the new one is closed.
        let reason = if limit == Exhausted::Key { "connections_per_address_max" } else { "connections_max" };
        self.metrics.iter().for_each(|metrics| metrics.refused_connection(reason));
        self.prune();
        let oldest = self.evictable.iter().position(|(from, ..)| limit == Exhausted::Total || *from == address);
        if let Some(slot) = oldest.and_then(|at| self.evictable.remove(at)?.2.upgrade()) {
            *slot.permit.lock() = None;
            slot.evicted.notify_one();
        }
    }

    fn prune(&mut self) {
        self.evictable.retain(|(_, proven, slot)| !proven.is_proven() && slot.strong_count() > 0);
    }
}

impl Slot {
    /// Counts in the metrics that this node closed the connection for `reason`.
    pub(super) fn refused(&self, reason: &'static str) {
        self.metrics.iter().for_each(|metrics| metrics.refused_connection(reason));
    }

    /// Returns once the connection has been evicted and must close.
    pub(super) async fn evicted(&self) {
        self.evicted.notified().await;
    }
}

impl Drop for Slot {
    fn drop(&mut self) {
        self.metrics.iter().for_each(|metrics| _ = metrics.connections.dec());
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;

    use super::*;

    fn guard(connections_max: usize, per_address_max: usize) -> (Guard, Arc<Metrics>) {
        let metrics = Arc::new(Metrics::default());
        (Guard::new(connections_max, per_address_max, Some(Arc::clone(&metrics))), metrics)
    }

    fn address(text: &str) -> IpAddr {
        text.parse().expect("an address")
    }

    #[test]
    fn slots_are_limited_per_address_and_released_on_drop() {
        let (mut guard, metrics) = guard(5, 2);
        let mut admit = |text: &str| guard.admit(address(text), None);
        let one = [admit("10.0.0.1"), admit("::ffff:10.0.0.1")];
        assert!(one.iter().all(Option::is_some));
        assert!(admit("10.0.0.1").is_none());
        // An IPv6 /64 counts as one address.
        let other = [admit("2001:db8:1:2::1"), admit("2001:db8:1:2:ffff::2")];
        assert!(admit("2001:db8:1:2::3").is_none());
        let third = admit("2001:db8:1:3::1");
        assert!(admit("10.0.0.2").is_none());
        assert_eq!(metrics.connections.get(), 5);
        for (why, count) in [("connections_per_address_max", 2), ("connections_max", 1)] {
            let line = format!("semel_refused_connections_total{{reason=\"{why}\"}} {count}");
            assert!(metrics.encode().contains(&line), "{line}");
        }
        drop((one, other, third));
        assert_eq!((metrics.connections.get(), guard.budget.keys()), (0, 0));
        assert!(guard.admit(address("10.0.0.1"), None).is_some());
    }

    #[test]
    fn rejections_are_paced_only_while_all_slots_are_taken() {
        let ((mut guard, _), now) = (guard(2, 1), Instant::now());
        let (apart, at_once) = (Duration::from_millis(limits::TURNED_AWAY_APART_MS), limits::TURNED_AWAY_AT_ONCE);
        let without_pause =
            |guard: &mut Guard, at| (0..2 * at_once).take_while(|_| guard.pause(at).is_zero()).count() as u32;
        let _first = guard.admit(address("10.0.0.1"), None);
        assert_eq!(without_pause(&mut guard, now), 2 * at_once, "only the per-address limit is reached");
        let _second = guard.admit(address("10.0.0.2"), None);
        assert_eq!((without_pause(&mut guard, now), guard.pause(now + apart)), (at_once, apart));
        assert_eq!(without_pause(&mut guard, now + Duration::from_secs(3600)), at_once);
    }

    #[test]
    fn the_oldest_unauthenticated_connection_is_evicted() {
        let (mut guard, _) = guard(4, 2);
        let is_taken = |place: &Slot| place.evicted().now_or_never().is_some();
        let enter = |guard: &mut Guard, text: &str| {
            let proven = Arc::<Authenticated>::default();
            guard.admit(address(text), Some(Arc::clone(&proven))).map(|place| (place, proven))
        };
        let [first, second, third, fourth] = ["10.0.0.1", "10.0.0.1", "10.0.0.2", "10.0.0.3"]
            .map(|text| enter(&mut guard, text).expect("there is room"));
        // The per-address limit evicts that address's oldest connection, and the total limit evicts the oldest of all.
        // Neither evicts an authenticated one.
        first.1.prove();
        let fifth = enter(&mut guard, "10.0.0.1").expect("the second is evicted");
        assert!(is_taken(&second.0) && !is_taken(&first.0) && !is_taken(&third.0));
        let sixth = enter(&mut guard, "10.0.0.4").expect("the third is evicted");
        assert!(is_taken(&third.0) && !is_taken(&fourth.0));
        // Dropping an evicted connection doesn't release its slot a second time.
        drop((second, third));
        assert_eq!(guard.budget.total(), 4);
        [&fourth, &fifth, &sixth].into_iter().for_each(|(_, proven)| proven.prove());
        assert!(enter(&mut guard, "10.0.0.5").is_none(), "authenticated connections are never evicted");
        drop(first);
        assert!(enter(&mut guard, "10.0.0.5").is_some());
        drop((fourth, fifth, sixth));
        assert_eq!((guard.budget.total(), guard.budget.keys()), (0, 0));
        (0..1000).for_each(|_| drop(enter(&mut guard, "10.0.0.1")));
        assert!(guard.evictable.len() <= 3, "closed connections are forgotten");
    }
}

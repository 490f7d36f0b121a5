//! Rate limiting: a leaky bucket, and a bounded map to keep one bucket per caller.

use std::{collections::HashMap, hash::Hash, mem, num::NonZeroU32, time::Duration};

use tokio::time::Instant;

/// A leaky bucket (the generic cell rate algorithm, ITU-T I.371). Its level is the time that it needs to drain.
#[derive(Clone, Copy, Debug, Default)]
pub struct Bucket {
    empty_at: Option<Instant>,
}

impl Bucket {
    /// How long the bucket needs to drain.
    pub fn level(&self, now: Instant) -> Duration {
        self.empty_at.map_or(Duration::ZERO, |at| at.saturating_duration_since(now))
    }

    /// Sets the level.
    pub fn set(&mut self, level: Duration, now: Instant) {
        self.empty_at = Some(now + level);
    }

    /// Counts one request against a rate that allows `burst_s` seconds' worth at once.
    ///
    /// # Errors
    /// The milliseconds until a request is allowed again. A rejected request is not counted.
    pub fn try_add(&mut self, per_s: NonZeroU32, burst_s: u32, now: Instant) -> Result<(), u64> {
        let level = self.level(now) + Duration::from_secs(1) / per_s.get();
        let excess = level.saturating_sub(Duration::from_secs(burst_s.into()));
        excess.is_zero().then(|| self.set(level, now)).ok_or(excess.as_millis() as u64)
    }
}

/// A map that keeps its most recently used keys. It has two generations and drops the older one when the current one is
/// full, so an active key survives and no call scans the map.
pub struct RecentMap<K, V> {
    current: HashMap<K, V>,
    previous: HashMap<K, V>,
    capacity: usize,
}

impl<K: Hash + Eq, V: Default> RecentMap<K, V> {
    /// A map of at most `capacity` keys.
    pub fn new(capacity: usize) -> Self {
        Self { current: HashMap::new(), previous: HashMap::new(), capacity }
    }

    /// The value of a key, which starts as the default.
    pub fn entry(&mut self, key: K) -> &mut V {
        if self.current.len() >= self.capacity / 2 {
            self.previous = mem::take(&mut self.current);
        }
        self.current.entry(key).or_insert_with_key(|key| self.previous.remove(key).unwrap_or_default())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_bucket_allows_a_burst_then_its_rate_and_saves_up_no_more() {
        let (mut bucket, start) = (Bucket::default(), Instant::now());
        let mut add = |ms| bucket.try_add(NonZeroU32::new(2).unwrap(), 1, start + Duration::from_millis(ms));
        assert_eq!([0, 0, 0, 400, 500, 500].map(&mut add), [Ok(()), Ok(()), Err(500), Err(100), Ok(()), Err(500)]);
        assert_eq!([60_000; 3].map(&mut add), [Ok(()), Ok(()), Err(500)]);
    }

    #[test]
    fn a_map_is_bounded_and_keeps_active_and_recent_keys() {
        let mut map = RecentMap::<u32, u32>::new(8);
        for key in 1..=1000 {
            *map.entry(0) += 1;
            *map.entry(key) += 1;
            assert!(map.current.len() + map.previous.len() <= 8);
        }
        assert_eq!([0, 1000, 1].map(|key| *map.entry(key)), [1000, 1, 0]);
    }
}

//! The rate limit on repeated questions: a token bucket, and a queue that serves the most overdue record first.

use std::collections::BTreeMap;

use semel_proto::v1;
use tokio::time::Instant;

/// Most records that wait in memory. The others are found again by the next listing.
const QUEUED_MAX: usize = 256;

pub(super) struct Repeats {
    per_second: f64,
    /// At most one second's worth.
    tokens: f64,
    filled_at: Instant,
    /// By priority and fence.
    queue: BTreeMap<(u128, u64), v1::Record>,
}

impl Repeats {
    pub(super) fn new(per_second: u32) -> Self {
        Self {
            per_second: per_second.into(),
            tokens: per_second.into(),
            filled_at: Instant::now(),
            queue: BTreeMap::new(),
        }
    }

    pub(super) fn push(&mut self, priority: u128, record: v1::Record) {
        self.queue.insert((priority, record.fence), record);
        if self.queue.len() > QUEUED_MAX {
            self.queue.pop_first();
        }
    }

    /// The record with the highest priority, if the rate allows another question.
    pub(super) fn pop(&mut self, now: Instant) -> Option<v1::Record> {
        let elapsed = now - std::mem::replace(&mut self.filled_at, now);
        self.tokens = (self.tokens + elapsed.as_secs_f64() * self.per_second).min(self.per_second);
        let record = self.queue.last_entry().filter(|_| self.tokens >= 1.0)?.remove();
        self.tokens -= 1.0;
        Some(record)
    }

    /// Returns the token of a question that settled its record, so that a backlog drains quickly after an outage.
    pub(super) fn refund(&mut self) {
        self.tokens += 1.0;
    }

    pub(super) fn clear(&mut self) {
        self.queue.clear();
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn the_most_overdue_records_get_the_tokens() {
        let (mut repeats, start) = (Repeats::new(2), Instant::now());
        (0..1000).for_each(|fence| repeats.push((1000 - fence).into(), v1::Record { fence, ..Default::default() }));
        assert_eq!(repeats.queue.len(), QUEUED_MAX);
        let served = |repeats: &mut Repeats, ms| -> Vec<u64> {
            std::iter::from_fn(|| repeats.pop(start + Duration::from_millis(ms))).map(|record| record.fence).collect()
        };
        assert_eq!(served(&mut repeats, 0), [0, 1]);
        assert_eq!(served(&mut repeats, 500), [2]);
        repeats.refund();
        assert_eq!(served(&mut repeats, 500), [3]);
        assert_eq!(served(&mut repeats, 60_000), [4, 5]);
    }
}

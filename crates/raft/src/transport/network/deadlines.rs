//! Response deadlines for the leader's appends.
//!
//! Pings find most dead connections. After large messages they may take half a minute, because a ping can be queued behind a
//! whole window of data. The size of the oldest unanswered message gives a closer bound.

use std::{collections::VecDeque, time::Duration};

use parking_lot::Mutex;
use semel_core::limits;
use tokio::time::{Instant, timeout};

use crate::transport::peer::link::send_time_max;

/// When each unanswered message of one stream was sent, and its size. The stream's flow control bounds their number.
#[derive(Default)]
pub(super) struct Deadlines(Mutex<VecDeque<(Instant, usize)>>);

impl Deadlines {
    pub(super) fn sent(&self, bytes: usize) {
        self.0.lock().push_back((Instant::now(), bytes));
    }

    /// Waits for the next answer. Returns `None` if it is overdue, which it never is on an idle stream.
    pub(super) async fn wait<T>(&self, answer: impl Future<Output = T>) -> Option<T> {
        let (allowed, waiting_since) = (Duration::from_millis(limits::PEER_APPEND_ANSWER_MS), Instant::now());
        let mut answer = std::pin::pin!(answer);
        loop {
            if let Ok(answer) = timeout(allowed / 5, &mut answer).await {
                self.0.lock().pop_front();
                return Some(answer);
            }
            let oldest = self.0.lock().front().copied();
            if oldest.is_some_and(|(at, bytes)| at.max(waiting_since).elapsed() > allowed + send_time_max(bytes)) {
                return None;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::sleep;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn an_answer_is_overdue_only_when_its_message_has_had_time_to_arrive() {
        let (deadlines, slow) = (Deadlines::default(), || sleep(Duration::from_secs(20)));
        assert!(deadlines.wait(slow()).await.is_some(), "an idle stream has no deadline");
        deadlines.sent(4 << 20);
        deadlines.sent(100);
        assert!(deadlines.wait(slow()).await.is_some(), "a large message may take this long");
        assert!(deadlines.wait(slow()).await.is_none());
    }
}

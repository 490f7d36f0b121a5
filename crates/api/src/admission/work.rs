//! The process's budget for heavy work, so that a few large requests cannot take all threads or all memory.

use std::time::Duration;

use semel_core::{
    limits::{self, PARSED_AT_ONCE_BYTES_MAX, PARSED_FREELY_BYTES_MAX},
    refusal::Refusal,
};
use tokio::{
    sync::{Notify, Semaphore, SemaphorePermit},
    task::yield_now,
    time::timeout,
};

static PARSER_BYTES: Semaphore = Semaphore::const_new(PARSED_AT_ONCE_BYTES_MAX);
static THREAD: Semaphore = Semaphore::const_new(1);
static THREAD_FREED: Notify = Notify::const_new();

/// Waits for the memory to parse `bytes` of JSON, whose tree can be many times larger than its text. Hold the permit
/// only while parsing. A small document needs none.
pub(crate) async fn parsing(bytes: usize) -> Option<SemaphorePermit<'static>> {
    if bytes <= PARSED_FREELY_BYTES_MAX {
        return None;
    }
    PARSER_BYTES.acquire_many(u32::try_from(bytes.min(PARSED_AT_ONCE_BYTES_MAX)).expect("the limit fits")).await.ok()
}

pub(crate) fn is_parser_idle() -> bool {
    PARSER_BYTES.available_permits() == PARSED_AT_ONCE_BYTES_MAX
}

/// The right to run one step of heavy work. Never await while holding it.
pub struct Exclusive(());

impl Drop for Exclusive {
    fn drop(&mut self) {
        THREAD.add_permits(1);
        THREAD_FREED.notify_one();
    }
}

/// Waits until no other step that blocks a thread for milliseconds is running.
///
/// This doesn't queue on the semaphore, which would hand the permit to a waiter that may never be polled again: a
/// command of a session whose client has stopped reading. The time-out covers a wake-up lost to such a waiter.
pub async fn exclusive() -> Exclusive {
    // The previous holder must not take it again at once.
    yield_now().await;
    while THREAD.forget_permits(1) == 0 {
        let _ = timeout(Duration::from_millis(limits::TURN_LOOK_MS), THREAD_FREED.notified()).await;
    }
    Exclusive(())
}

/// Collects `items` up to the first error, and yields to other tasks every few items.
pub async fn in_steps<T>(items: impl Iterator<Item = Result<T, Refusal>>) -> Result<Vec<T>, Refusal> {
    let mut collected = Vec::new();
    for item in items {
        collected.push(item?);
        if collected.len().is_multiple_of(limits::BATCH_STEP_ITEMS) {
            semel_runtime::blocking_pool::give_way(limits::GIVE_WAY_BYTES);
            yield_now().await;
        }
    }
    Ok(collected)
}

#[cfg(test)]
mod tests {
    use std::pin::pin;

    use futures_util::FutureExt;

    use super::*;

    #[tokio::test]
    async fn who_waits_and_is_never_run_again_keeps_the_turn_from_nobody() {
        let held = exclusive().await;
        let (mut stalled, mut next) = (pin!(exclusive()), pin!(exclusive()));
        for _ in 0..2 {
            assert!(stalled.as_mut().now_or_never().is_none() && next.as_mut().now_or_never().is_none());
        }
        drop(held);
        assert!(timeout(Duration::from_secs(20), next).await.is_ok());
    }

    #[tokio::test]
    async fn others_run_between_steps() {
        let other = tokio::spawn(async {});
        let has_run = in_steps((0..=limits::BATCH_STEP_ITEMS).map(|_| Ok(other.is_finished()))).await.unwrap();
        assert_eq!(has_run.iter().position(|has_run| *has_run), Some(limits::BATCH_STEP_ITEMS));
    }

    #[test]
    fn large_documents_wait_for_room_and_small_ones_do_not() {
        let first = parsing(PARSED_AT_ONCE_BYTES_MAX - 100_000).now_or_never().expect("there is room").expect("a turn");
        assert!(parsing(PARSED_FREELY_BYTES_MAX).now_or_never().expect("small ones need none").is_none());
        let second = parsing(100_000).now_or_never().expect("there is just enough");
        assert!(parsing(PARSED_FREELY_BYTES_MAX + 1).now_or_never().is_none(), "it is full");
        drop(second);
        assert!(parsing(PARSED_FREELY_BYTES_MAX + 1).now_or_never().is_some());
        drop(first);
        assert!(parsing(usize::MAX).now_or_never().is_some(), "the largest one has all of it");
    }
}

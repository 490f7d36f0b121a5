//! Bounded waits for a condition.

use std::time::Duration;

use tokio::time::{sleep, timeout};

/// How long a debug build on a busy machine may take to start a node or elect a leader.
pub const PATIENCE: Duration = Duration::from_secs(60);

/// Waits until the condition holds, and panics after half a minute.
pub async fn until(what: &str, holds: impl AsyncFnMut() -> bool) {
    until_within(what, Duration::from_secs(30), holds).await;
}

/// Like [`until`], with this time limit.
pub async fn until_within(what: &str, limit: Duration, mut holds: impl AsyncFnMut() -> bool) {
    let waiting = async {
        while !holds().await {
            sleep(Duration::from_millis(10)).await;
        }
    };
    timeout(limit, waiting).await.unwrap_or_else(|_| panic!("not within {limit:?}: {what}"));
}

//! Runs disk work on the blocking pool.

use semel_runtime::blocking_pool;

/// Runs what blocks on the disk where that is allowed.
pub(crate) async fn blocking<T: Send + 'static>(job: impl FnOnce() -> T + Send + 'static) -> T {
    match blocking_pool::run(job).await {
        Ok(result) => result,
        // The runtime ends and never began the job: whoever waits for it ends too.
        Err(error) if error.is_cancelled() => std::future::pending().await,
        Err(error) => panic!("a disk task panicked: {error}"),
    }
}

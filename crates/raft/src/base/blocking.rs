//! Runs disk work on the blocking pool.

use semel_runtime::blocking_pool;

/// Runs `job` on the blocking pool, and returns its result.
pub(crate) async fn blocking<T: Send + 'static>(job: impl FnOnce() -> T + Send + 'static) -> T {
    match blocking_pool::run(job).await {
        Ok(result) => result,
        // The runtime is shutting down and never started the job. It will drop this task too.
        Err(error) if error.is_cancelled() => std::future::pending().await,
        Err(error) => panic!("a disk task panicked: {error}"),
    }
}

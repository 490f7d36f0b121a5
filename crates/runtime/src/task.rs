//! Spawning Tokio tasks behind a trait object.
//!
//! Tokio compiles its task machinery, about a hundred functions, once more for each type of future that is spawned.
//! Boxing the future costs one allocation, and lets all tasks with the same output share one copy.

use futures_util::FutureExt;
use tokio::task::JoinHandle;

/// Like [`tokio::spawn`].
pub fn spawn<T: Send + 'static>(task: impl Future<Output = T> + Send + 'static) -> JoinHandle<T> {
    tokio::spawn(task.boxed())
}

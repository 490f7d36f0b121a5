//! Blocking pool and dedicated threads, for disk I/O that must not block the async runtime.
//!
//! The deterministic simulation has a single thread, and its clock stands still while code runs. It calls [`simulate`]
//! before the first node starts, and everything here then runs as tasks instead of threads.

mod background;

use std::{
    any::Any,
    io,
    path::Path,
    sync::OnceLock,
    thread::{self, JoinHandle as Thread},
    time::Duration,
};

use futures_util::FutureExt;
use tokio::{
    runtime::{self, EnterGuard, Runtime},
    task::{JoinError, JoinHandle as Task},
};

#[cfg(any(test, feature = "test-util"))]
pub use self::background::throttled_bytes_done;
pub use self::background::{BackgroundJob, give_way, taken_in};

/// The simulated latency of the next log write in a directory, which models a slow or hung disk.
pub type Delay = Box<dyn Fn(&Path) -> Duration + Send + Sync>;

static SIMULATED: OnceLock<Delay> = OnceLock::new();

/// Switches the whole process from threads to tasks. Call it before any work starts. A second call has no effect.
pub fn simulate(delay: Delay) {
    // If it is already set, the process is already in simulation mode.
    let _ = SIMULATED.set(delay);
}

/// A job's result with its type erased, so that all jobs share one copy of Tokio's task code. See [`crate::task`].
type Erased = Box<dyn Any + Send>;

fn spawn_erased(job: Box<dyn FnOnce() -> Erased + Send>) -> Task<Erased> {
    match SIMULATED.get() {
        None => tokio::task::spawn_blocking(job),
        Some(_) => tokio::spawn(async move {
            tokio::task::yield_now().await;
            job()
        }),
    }
}

/// Starts `job` on the blocking pool, and doesn't wait for it.
pub fn start(job: impl FnOnce() + Send + 'static) {
    spawn_erased(Box::new(|| {
        job();
        Box::new(())
    }));
}

/// Runs `job` on the blocking pool, and returns its result.
///
/// # Errors
/// If the job panicked, or the runtime is shutting down.
pub async fn run<T: Send + 'static>(job: impl FnOnce() -> T + Send + 'static) -> Result<T, JoinError> {
    let result = spawn_erased(Box::new(|| Box::new(job()))).await?;
    Ok(*result.downcast().expect("the job returned a `T`"))
}

/// Sleeps for the simulated latency of the disk that holds `dir`. Outside the simulation it returns immediately.
pub async fn pause(dir: &Path) {
    if let Some(delay) = SIMULATED.get() {
        let pause = delay(dir);
        if !pause.is_zero() {
            tokio::time::sleep(pause).await;
        }
    }
}

/// A long-lived worker: a dedicated thread, or a task in the simulation.
#[derive(Debug)]
pub enum Worker {
    /// A thread.
    Thread(Thread<()>),
    /// A task.
    Task(Task<()>),
}

impl Worker {
    /// Runs `body` on a new thread called `name`. The simulation spawns `task` instead, which must do the same work.
    ///
    /// # Errors
    /// If the operating system can't create a thread.
    pub fn begin(
        name: &str,
        body: impl FnOnce() + Send + 'static,
        task: impl Future<Output = ()> + Send + 'static,
    ) -> io::Result<Self> {
        match SIMULATED.get() {
            None => thread::Builder::new().name(name.to_owned()).spawn(body).map(Self::Thread),
            Some(_) => Ok(Self::Task(crate::task::spawn(task))),
        }
    }

    /// Blocks until the worker ends, and returns false if it panicked. It doesn't wait for a task, because that would
    /// block the only thread that can run it.
    pub fn join(self) -> bool {
        match self {
            Self::Thread(thread) => thread.join().is_ok(),
            Self::Task(_) => true,
        }
    }

    /// Waits asynchronously until the worker ends, and returns false if it panicked.
    pub async fn ended(self) -> bool {
        match self {
            Self::Thread(thread) => run(move || thread.join().is_ok()).await.unwrap_or(false),
            Self::Task(task) => task.await.is_ok(),
        }
    }
}

/// A Tokio runtime with one thread of its own, for tasks that must stay responsive while the main runtime is
/// overloaded. In the simulation, its tasks run on the main runtime.
pub struct DedicatedRuntime(Option<Runtime>);

impl DedicatedRuntime {
    /// Starts the runtime on a thread called `name`.
    ///
    /// # Errors
    /// If the operating system can't create a thread.
    pub fn begin(name: &str) -> io::Result<Self> {
        let begin = || runtime::Builder::new_multi_thread().worker_threads(1).thread_name(name).enable_all().build();
        SIMULATED.get().is_none().then(begin).transpose().map(Self)
    }

    /// Enters the runtime. Sockets and timers that are created while the guard lives are driven by its thread.
    pub fn enter(&self) -> Option<EnterGuard<'_>> {
        self.0.as_ref().map(Runtime::enter)
    }

    /// Spawns a task on this runtime.
    pub fn spawn(&self, task: impl Future<Output = ()> + Send + 'static) -> Task<()> {
        match &self.0 {
            Some(runtime) => runtime.spawn(task.boxed()),
            None => crate::task::spawn(task),
        }
    }
}

impl Drop for DedicatedRuntime {
    /// Cancels the runtime's tasks.
    fn drop(&mut self) {
        self.0.take().into_iter().for_each(Runtime::shutdown_background);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    // tests/simulated_work.rs tests simulation mode, which needs a process of its own.
    #[tokio::test]
    async fn work_runs_on_threads() {
        let name = || thread::current().name().map(str::to_owned);
        let (told, hear) = std::sync::mpsc::channel();
        let worker = Worker::begin("counts", move || told.send(name()).expect("the receiver is alive"), async {});
        assert!(worker.expect("a thread can be spawned").ended().await);
        assert_eq!(hear.recv().expect("the worker sent its name").as_deref(), Some("counts"));
        assert_eq!(run(|| 7).await.expect("it doesn't panic"), 7);
        assert!(run(|| panic!("on purpose")).await.is_err());
        let aside = DedicatedRuntime::begin("aside").expect("a thread can be spawned");
        let (told, hear) = tokio::sync::oneshot::channel();
        aside.spawn(async move { told.send(name()).expect("the receiver is alive") }).await.expect("it doesn't panic");
        assert_eq!(hear.await.expect("the task sent its name").as_deref(), Some("aside"));
        let panics = Worker::begin("panics", || panic!("on purpose"), async {});
        assert!(!panics.expect("a thread can be spawned").ended().await);
    }
}

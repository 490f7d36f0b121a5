//! Tests the blocking pool in simulation mode. The switch is process-wide, so this test has its own binary.

use std::{path::Path, sync::mpsc, thread, time::Duration};

use semel_runtime::blocking_pool::{self, Worker};

#[tokio::test]
async fn simulated_work_runs_in_tasks_and_waits_for_its_disk() {
    const SLOW: Duration = Duration::from_millis(50);
    blocking_pool::simulate(Box::new(|dir| if dir == Path::new("/slow") { SLOW } else { Duration::ZERO }));
    let here = thread::current().id();
    let (told, hear) = mpsc::channel();
    let worker = Worker::begin("never", || panic!("no thread may be spawned"), async move {
        told.send(thread::current().id()).expect("the receiver is alive");
    });
    assert!(worker.expect("spawning a task can't fail").ended().await);
    assert_eq!(hear.recv().expect("the task sent its thread id"), here);
    assert_eq!(blocking_pool::run(|| thread::current().id()).await.expect("it doesn't panic"), here);
    let began = tokio::time::Instant::now();
    blocking_pool::pause(Path::new("/slow")).await;
    assert!(began.elapsed() >= SLOW);
}

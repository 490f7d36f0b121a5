//! `semel run`.

use std::fs;

use semel::{
    client::{Finding, Reconciler},
    proto::v1::{self, State},
};
use semel_testkit::{
    TestNode,
    calls::{read, set_policy, state},
    until,
};
use tokio::process::Child;

use super::command::{Shell, ended, terminate};

/// A job with a child of its own, whose id it writes to the file `pid`.
const LINGERS: &str = "sleep 100 & echo $! > pid; wait";

fn run(shell: &Shell, key: &str, flags: &[&str], script: &str) -> Child {
    shell.spawn(&[&["run", "charge.create", key], flags, &["--", "sh", "-c", script]].concat())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_command_runs_once_and_its_output_is_replayed() {
    let single = TestNode::start().await;
    let (client, shell) = (single.client().await, Shell::new(&single));
    let script = "echo $SEMEL_DOWNSTREAM_KEY >> ran; until [ -e go ]; do sleep 0.1; done; printf out; echo err >&2";
    let first = run(&shell, "k", &["--lease", "6s"], script);
    until("it starts", async || !shell.read("ran").is_empty()).await;
    let record = read(&client, "k").await;
    ended(run(&shell, "k", &[], script)).await.expect(75, "in progress");
    let waiting = run(&shell, "k", &["--wait", "1m"], script);
    until("the lease is renewed", async || read(&client, "k").await.lease_deadline != record.lease_deadline).await;
    fs::write(shell.path("go"), "").unwrap();
    let first = ended(first).await;
    assert_eq!((first.status, &*first.stdout, &*first.stderr), (0, "out", "err\n"));
    assert_eq!(ended(waiting).await, first);
    ended(run(&shell, "k", &[], "echo other >> ran")).await.expect(65, "different command");
    assert_eq!(shell.read("ran"), record.downstream_key + "\n");
    for script in ["echo one", "echo two"] {
        assert_eq!(ended(run(&shell, "named", &["--identity", "v1"], script)).await.stdout, "one\n");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_failure_blocks_the_key_unless_it_means_no_effect() {
    let single = TestNode::start().await;
    let (client, shell) = (single.client().await, Shell::new(&single));
    let script = "printf x >> ran; sleep 100 & echo $! > pid; exit 7";
    ended(run(&shell, "k", &["--no-effect-status", "3,7"], script)).await.expect(7, "can run again");
    until("what it left running is killed", async || shell.has_ended("pid")).await;
    shell.semel(&["run", "charge.create", "k", "--", "./missing"]).await.expect(127, "can run again");
    ended(run(&shell, "k", &["--no-effect-status", "3"], script)).await.expect(7, "the key is held");
    ended(run(&shell, "k", &[], script)).await.expect(69, "semel resolve charge.create k --version");
    let pass = Reconciler::new(&client, "test").pass(&async |_| Finding::no_effect("not found")).await.unwrap();
    assert_eq!(pass.owner_may_act, 1, "a request of the command may be in flight");
    ended(run(&shell, "other", &["--no-effect-status", "0"], script)).await.expect(2, "1 to 255");
    assert_eq!(shell.read("ran"), "xx");
}

#[tokio::test(flavor = "multi_thread")]
async fn too_much_output_is_passed_on_and_still_completes_the_key() {
    let single = TestNode::start().await;
    let (client, shell) = (single.client().await, Shell::new(&single));
    let script = "head -c 2000000 /dev/zero; echo warning >&2";
    for (key, replayed) in [("cut", (1 << 20) - "warning\n".len()), ("refused", 0)] {
        let first = ended(run(&shell, key, &[], script)).await;
        assert_eq!((first.status, first.stdout.len()), (0, 2_000_000));
        let again = ended(run(&shell, key, &[], script)).await;
        again.expect(73, "truncated");
        assert_eq!(again.stdout.len(), replayed);
        set_policy(&client, v1::Policy { outcome_bytes_max: Some(1024), ..v1::Policy::default() }).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_daemon_survives_the_successful_command_that_started_it() {
    let single = TestNode::start().await;
    let shell = Shell::new(&single);
    let script = "touch stay; (while [ -e stay ]; do sleep 0.1; done; echo > survived) & echo started";
    assert_eq!(ended(run(&shell, "k", &[], script)).await.stdout, "started\n");
    fs::remove_file(shell.path("stay")).unwrap();
    until("it goes on", async || shell.path("survived").exists()).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_command_outlives_neither_its_supervisor_nor_its_lease() {
    let single = TestNode::start().await;
    let client = single.client().await;
    let start = async |key| {
        let shell = Shell::new(&single);
        let child = run(&shell, key, &["--lease", "4s"], LINGERS);
        until("it starts", async || !shell.read("pid").is_empty()).await;
        (shell, child)
    };
    let (mut killed, terminated, lost) = tokio::join!(start("killed"), start("terminated"), start("lost"));
    killed.1.kill().await.unwrap();
    terminate(&terminated.1);
    let v1::Record { record, fence, .. } = read(&client, "lost").await;
    client
        .suspend(v1::SuspendRequest { record, fence: Some(fence), reason: None, ..Default::default() })
        .await
        .unwrap();
    ended(terminated.1).await.expect(143, "signal 15");
    ended(lost.1).await.expect(143, "lease could not be renewed");
    for (key, shell) in [("killed", killed.0), ("terminated", terminated.0), ("lost", lost.0)] {
        until(key, async || shell.has_ended("pid") && state(&client, key).await == State::Indeterminate).await;
    }
}

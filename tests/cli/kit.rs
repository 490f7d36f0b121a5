//! The test kit that the client ships starts `semel dev`, and ends it.

use std::{fs, process::Command};

use semel::client::{Done, Verdict, testing::TestStore};
use semel_testkit::{calls::charge, until};

fn store() -> TestStore {
    TestStore::with_binary(env!("CARGO_BIN_EXE_semel")).unwrap()
}

#[tokio::test]
async fn the_node_ends_with_a_killed_test() {
    // The child's invalid setting must not reach its node.
    if std::env::var("SEMEL_CONFIG").as_deref() == Ok("kit-child") {
        eprint!("{}", store().env()[0].1);
        rustix::process::kill_process(rustix::process::getpid(), rustix::process::Signal::KILL).unwrap();
    }
    let directory = tempfile::tempdir().unwrap();
    let mut child = Command::new(std::env::current_exe().unwrap());
    child.args(["the_node_ends_with_a_killed_test", "--nocapture"]).env("SEMEL_CONFIG", "kit-child");
    let endpoint = String::from_utf8(child.env("TMPDIR", directory.path()).output().unwrap().stderr).unwrap();
    let address = endpoint.strip_prefix("http://").expect(&endpoint);
    until("its files are gone", async || fs::read_dir(&directory).unwrap().count() == 0).await;
    until("its port is closed", async || tokio::net::TcpStream::connect(address).await.is_err()).await;
}

#[tokio::test]
async fn its_node_serves_an_empty_key_space_to_each_store() {
    for store in [store(), store()] {
        let run = async || charge(&store.client(), "k").run(async |_| Verdict::completed(201, "")).await.unwrap();
        assert!(matches!([run().await, run().await], [Done::Ran(_), Done::Replayed(_)]));
    }
}

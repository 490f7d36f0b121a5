//! The `semel` binary as a client of a test's node.

use std::{fs, path::PathBuf, process::Stdio, time::Duration};

use semel_testkit::TestNode;
use tokio::process::{Child, Command};

/// A working directory, and an environment that points at the node.
pub struct Shell {
    endpoint: String,
    dir: tempfile::TempDir,
}

#[derive(Debug, PartialEq)]
pub struct Ended {
    pub status: i32,
    pub stdout: String,
    pub stderr: String,
}

impl Shell {
    pub fn new(single: &TestNode) -> Self {
        Self { endpoint: single.endpoint(), dir: tempfile::tempdir().unwrap() }
    }

    pub fn spawn(&self, arguments: &[&str]) -> Child {
        let mut command = Command::new(env!("CARGO_BIN_EXE_semel"));
        command.env_clear().env("PATH", std::env::var_os("PATH").unwrap()).env("SEMEL_ENDPOINT", &self.endpoint);
        command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped());
        command.args(arguments).current_dir(&self.dir).kill_on_drop(true).spawn().unwrap()
    }

    pub async fn semel(&self, arguments: &[&str]) -> Ended {
        ended(self.spawn(arguments)).await
    }

    pub fn path(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    /// The text of a file, empty if it does not exist.
    pub fn read(&self, name: &str) -> String {
        fs::read_to_string(self.path(name)).unwrap_or_default()
    }

    /// Whether the process whose id is in this file has ended. Nobody may be left to reap it.
    pub fn has_ended(&self, pid_file: &str) -> bool {
        let pid: u32 = self.read(pid_file).trim().parse().unwrap();
        fs::read_to_string(format!("/proc/{pid}/stat")).ok().is_none_or(|stat| stat.contains(") Z "))
    }
}

pub async fn ended(child: Child) -> Ended {
    let output = tokio::time::timeout(Duration::from_secs(120), child.wait_with_output()).await.unwrap().unwrap();
    let text = |bytes| String::from_utf8_lossy(bytes).into_owned();
    Ended { status: output.status.code().unwrap(), stdout: text(&output.stdout), stderr: text(&output.stderr) }
}

pub fn terminate(child: &Child) {
    let pid = rustix::process::Pid::from_raw(child.id().unwrap().try_into().unwrap()).unwrap();
    rustix::process::kill_process(pid, rustix::process::Signal::TERM).unwrap();
}

impl Ended {
    #[track_caller]
    pub fn expect(&self, status: i32, on_stderr: &str) {
        assert!(self.status == status && self.stderr.contains(on_stderr), "{}: {}", self.status, self.stderr);
    }
}

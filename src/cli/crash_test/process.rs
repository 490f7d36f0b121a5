//! Runs the user's commands so that none of their processes outlives the test.

use std::{
    collections::VecDeque,
    ffi::OsString,
    io::{self, Read},
    os::unix::process::{CommandExt, ExitStatusExt},
    path::{Path, PathBuf},
    process::{Child, Command, ExitStatus, Stdio},
    sync::Arc,
    thread,
    time::{Duration, Instant},
};

use anyhow::{Context, Result, bail, ensure};
use futures_util::FutureExt;
use parking_lot::Mutex;
use rustix::process::{Pid, Signal, kill_process_group};
use tokio::io::{AsyncRead, AsyncReadExt};

use crate::cli::run::{
    channel::{Channel, Report, Request, Start},
    supervisor,
};

/// How much of a command's output is kept.
const OUTPUT_BYTES_MAX: usize = 4096;
/// How long killed processes may take to disappear.
const EXIT_TIMEOUT: Duration = Duration::from_secs(30);
/// The supervisor kills a job at its deadline. Here only the end of the test does.
const NO_DEADLINE: Duration = Duration::from_secs(365 * 24 * 3600);
/// These are for the user's real cluster.
const CLUSTER_VARIABLES: [&str; 4] = ["SEMEL_TOKEN", "SEMEL_CA", "SEMEL_CERT", "SEMEL_KEY"];

/// The directory and the variables that commands run with.
#[derive(Clone)]
pub(super) struct Shell {
    directory: PathBuf,
    variables: Vec<(&'static str, String)>,
    timeout: Duration,
}

impl Shell {
    pub(super) fn new(directory: &Path, timeout: Duration) -> Self {
        Self { directory: directory.to_owned(), variables: Vec::new(), timeout }
    }

    pub(super) fn with(&self, name: &'static str, value: impl ToString) -> Self {
        let mut shell = self.clone();
        shell.variables.push((name, value.to_string()));
        shell
    }

    fn prepare(&self, command: &mut Command) {
        for name in CLUSTER_VARIABLES {
            command.env_remove(name);
        }
        command.current_dir(&self.directory).envs(self.variables.iter().cloned()).stdin(Stdio::null());
    }

    /// Runs a command to its end, and returns what it printed. A failure is an error with its output.
    pub(super) async fn output(&self, script: &str) -> Result<String> {
        let mut command = Command::new("/bin/sh");
        self.prepare(command.args(["-c", script]).process_group(0).stdout(Stdio::piped()).stderr(Stdio::piped()));
        let mut child = tokio::process::Command::from(command).spawn().context("could not start /bin/sh")?;
        let (stdout, stderr) = child.stdout.take().zip(child.stderr.take()).expect("both are piped");
        let _group = child.id().and_then(|id| Pid::from_raw(id.try_into().ok()?)).map(Group);
        let ended = async { tokio::try_join!(head(stdout), head(stderr), child.wait()) };
        let Ok(ended) = tokio::time::timeout(self.timeout, ended).await else {
            bail!("it did not end within {} s; raise --wait if it needs longer", self.timeout.as_secs());
        };
        let (stdout, stderr, status) = ended?;
        ensure!(status.success(), "it failed ({status}) and printed:\n{}", (stdout + &stderr).trim_end());
        Ok(stdout)
    }

    /// Starts a server.
    pub(super) async fn spawn(&self, arguments: Vec<OsString>) -> Result<Process> {
        let (reader, writer) = io::pipe()?;
        let streams = (writer.try_clone()?, writer);
        let (supervisor, mut channel) = supervisor::start(|mut command| {
            self.prepare(command.stdout(streams.0).stderr(streams.1));
            command.spawn()
        })?;
        let output = Arc::default();
        let copier = thread::Builder::new().spawn({
            let output = Arc::clone(&output);
            move || keep_tail(reader, &output)
        })?;
        channel.send(&Start { command: arguments, group: 0, deadline: NO_DEADLINE }).await;
        let mut process = Process { supervisor, channel: Some(channel), group: None, status: None, output, copier };
        loop {
            match process.channel().receive().await {
                Some(Report::Ready) => {}
                Some(Report::Started { id }) => process.group = Pid::from_raw(id),
                Some(Report::NotStarted { error, .. }) => bail!("could not start a command: {error}"),
                _ => bail!("could not start a command: its supervisor process failed"),
            }
            if process.group.is_some() {
                return Ok(process);
            }
        }
    }
}

/// The arguments that run a script.
pub(super) fn script(text: &str) -> Vec<OsString> {
    ["/bin/sh", "-c", text].map(OsString::from).into()
}

/// Kills what a short command leaves behind.
struct Group(Pid);

impl Drop for Group {
    fn drop(&mut self) {
        // Usually the group is empty.
        let _ = kill_process_group(self.0, Signal::KILL);
    }
}

async fn head(mut stream: impl AsyncRead + Unpin) -> io::Result<String> {
    let mut bytes = Vec::new();
    (&mut stream).take(OUTPUT_BYTES_MAX as u64).read_to_end(&mut bytes).await?;
    tokio::io::copy(&mut stream, &mut tokio::io::sink()).await?;
    Ok(String::from_utf8_lossy(&bytes).into_owned())
}

fn keep_tail(mut stream: impl Read, tail: &Mutex<VecDeque<u8>>) {
    let mut buffer = [0; OUTPUT_BYTES_MAX];
    while let Ok(length @ 1..) = stream.read(&mut buffer) {
        let mut tail = tail.lock();
        tail.extend(&buffer[..length]);
        let excess = tail.len().saturating_sub(OUTPUT_BYTES_MAX);
        tail.drain(..excess);
    }
}

/// A command and all its descendants, under the supervisor of `semel run`. Dropping it kills them and waits.
pub(super) struct Process {
    supervisor: Child,
    /// The supervisor kills every descendant when this closes, even if the test itself is killed.
    channel: Option<Channel>,
    /// `None` once the command has exited, because its id can be reused.
    group: Option<Pid>,
    status: Option<ExitStatus>,
    output: Arc<Mutex<VecDeque<u8>>>,
    copier: thread::JoinHandle<()>,
}

impl Process {
    fn channel(&mut self) -> &mut Channel {
        self.channel.as_mut().expect("it is open until the drop")
    }

    /// How the command ended, if it has failed or left no process.
    pub(super) fn ended(&mut self) -> Option<ExitStatus> {
        if let Some(Some(Report::Exited { wait_status, .. })) = self.channel().receive().now_or_never() {
            (self.group, self.status) = (None, Some(ExitStatus::from_raw(wait_status)));
        }
        let is_gone = self.is_gone();
        self.status.filter(|status| !status.success() || is_gone)
    }

    pub(super) fn is_gone(&mut self) -> bool {
        !matches!(self.supervisor.try_wait(), Ok(None))
    }

    /// Sends SIGTERM to every process.
    pub(super) async fn terminate(&mut self) {
        self.channel().send(&Request::Signal { number: libc::SIGTERM, except_group: None }).await;
    }

    /// Kills the process group at once. The supervisor needs some milliseconds to find all processes.
    pub(super) fn kill_group(&mut self) {
        self.ended();
        if let Some(group) = self.group.take() {
            let _ = kill_process_group(group, Signal::KILL);
        }
    }

    /// Kills the processes, and returns the end of what they printed.
    pub(super) fn into_output(mut self) -> String {
        self.stop();
        wait_until(Duration::from_secs(1), || self.copier.is_finished());
        String::from_utf8_lossy(self.output.lock().make_contiguous()).trim_end().to_owned()
    }

    fn stop(&mut self) {
        if self.channel.is_some() {
            self.kill_group();
            self.channel = None;
            wait_until(EXIT_TIMEOUT, || self.is_gone());
        }
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        self.stop();
    }
}

fn wait_until(timeout: Duration, mut is_done: impl FnMut() -> bool) {
    let started = Instant::now();
    while !is_done() && started.elapsed() < timeout {
        thread::sleep(Duration::from_millis(2));
    }
}

/// A temporary directory. A shell removes it when its pipe closes, so that happens even if this process is killed.
pub(super) struct Scratch {
    pub path: PathBuf,
    remover: Child,
}

impl Scratch {
    pub(super) fn new() -> Result<Self> {
        let directory = tempfile::Builder::new().prefix("semel-crash-test-").tempdir();
        let directory = directory.context("could not create a temporary directory")?;
        let path = std::path::absolute(directory.path())?;
        let mut command = Command::new("/bin/sh");
        command.args(["-c", r#"read -r _; rm -rf "$0" || { sleep 1; rm -rf "$0"; }"#]).arg(&path).process_group(0);
        let remover = command.stdin(Stdio::piped()).stdout(Stdio::null()).stderr(Stdio::null()).spawn()?;
        let _ = directory.keep();
        Ok(Self { path, remover })
    }
}

impl Drop for Scratch {
    fn drop(&mut self) {
        // Waiting closes the pipe first.
        let _ = self.remover.wait();
    }
}

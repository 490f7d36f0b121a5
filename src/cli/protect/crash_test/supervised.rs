//! Runs a server under the supervisor of `semel run`, so that none of its processes outlives the crash test.

use std::{
    collections::VecDeque,
    ffi::OsString,
    io::{self, Read},
    os::unix::process::ExitStatusExt,
    process::{Child, Command, ExitStatus},
    sync::Arc,
    thread,
    time::{Duration, Instant},
};

use anyhow::{Result, bail};
use futures_util::{FutureExt, future::LocalBoxFuture};
use parking_lot::Mutex;
use rustix::process::{Pid, Signal, kill_process_group};
use semel_crash_test::Process;

use crate::cli::protect::run::{
    channel::{Channel, Report, Request, Start},
    supervisor,
};

/// How much of a server's output is kept.
const OUTPUT_BYTES_MAX: usize = 4096;
/// How long killed processes may take to disappear.
const EXIT_TIMEOUT: Duration = Duration::from_secs(30);
/// The supervisor kills a job at its deadline. Here only the end of the test does.
const NO_DEADLINE: Duration = Duration::from_secs(365 * 24 * 3600);

pub(super) async fn spawn(arguments: Vec<OsString>, configure: &dyn Fn(&mut Command)) -> Result<Box<dyn Process>> {
    let (reader, writer) = io::pipe()?;
    let streams = (writer.try_clone()?, writer);
    let (supervisor, mut channel) = supervisor::start(|mut command| {
        configure(command.stdout(streams.0).stderr(streams.1));
        command.spawn()
    })?;
    let output = Arc::default();
    let copier = thread::Builder::new().spawn({
        let output = Arc::clone(&output);
        move || keep_tail(reader, &output)
    })?;
    channel.send(&Start { command: arguments, group: 0, deadline: NO_DEADLINE }).await;
    let mut process = Supervised { supervisor, channel: Some(channel), group: None, status: None, output, copier };
    loop {
        match process.channel().receive().await {
            Some(Report::Ready) => {}
            Some(Report::Started { id }) => process.group = Pid::from_raw(id),
            Some(Report::NotStarted { error, .. }) => bail!("could not start a command: {error}"),
            _ => bail!("could not start a command: its supervisor process failed"),
        }
        if process.group.is_some() {
            return Ok(Box::new(process));
        }
    }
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

struct Supervised {
    supervisor: Child,
    /// The supervisor kills every descendant when this closes, even if the test itself is killed.
    channel: Option<Channel>,
    /// `None` once the command has exited, because its id can be reused.
    group: Option<Pid>,
    status: Option<ExitStatus>,
    output: Arc<Mutex<VecDeque<u8>>>,
    copier: thread::JoinHandle<()>,
}

impl Supervised {
    fn channel(&mut self) -> &mut Channel {
        self.channel.as_mut().expect("it is open until the drop")
    }

    fn stop(&mut self) {
        if self.channel.is_some() {
            self.kill_group();
            self.channel = None;
            wait_until(EXIT_TIMEOUT, || self.is_gone());
        }
    }
}

impl Process for Supervised {
    fn ended(&mut self) -> Option<ExitStatus> {
        if let Some(Some(Report::Exited { wait_status, .. })) = self.channel().receive().now_or_never() {
            (self.group, self.status) = (None, Some(ExitStatus::from_raw(wait_status)));
        }
        let is_gone = self.is_gone();
        self.status.filter(|status| !status.success() || is_gone)
    }

    fn is_gone(&mut self) -> bool {
        !matches!(self.supervisor.try_wait(), Ok(None))
    }

    fn terminate(&mut self) -> LocalBoxFuture<'_, ()> {
        Box::pin(self.channel().send(&Request::Signal { number: libc::SIGTERM, except_group: None }))
    }

    fn kill_group(&mut self) {
        self.ended();
        if let Some(group) = self.group.take() {
            let _ = kill_process_group(group, Signal::KILL);
        }
    }

    fn into_output(mut self: Box<Self>) -> String {
        self.stop();
        wait_until(Duration::from_secs(1), || self.copier.is_finished());
        String::from_utf8_lossy(self.output.lock().make_contiguous()).trim_end().to_owned()
    }
}

impl Drop for Supervised {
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

//! The process between `semel run` and its job.
//!
//! A key can be freed or run again once its lease has ended, so no process of the job may outlive the lease. `semel run`
//! can't ensure that while it is dead or stopped. The supervisor is a dead man's switch: it kills the job when its
//! socket closes, or when the last deadline that it was told passes. It does no other I/O, so nothing can block it.

use std::{
    env,
    fs::File,
    io,
    os::{
        fd::AsRawFd,
        unix::{net::UnixStream, process::CommandExt},
    },
    process::{Command, ExitCode},
    time::Duration,
};

use rustix::{
    io::{FdFlags, fcntl_setfd},
    process::{Pid, Signal, WaitOptions, kill_process, wait},
};
use tokio::{
    signal::unix::{self, SignalKind},
    time::{Instant, sleep_until},
};

use super::{
    channel::{Channel, Report, Request, Start},
    signals, sys,
    tree::{self, Tree},
};

/// The first argument of a supervisor. The second is the descriptor of its socket.
const FLAG: &str = "--supervise-job";
/// The longest time between a signal that asks processes to stop and SIGKILL.
pub(super) const GRACE_MAX: Duration = Duration::from_secs(10);
/// SIGTERM comes when one such part of the lease is left.
const GRACES_PER_LEASE: u32 = 8;
/// The longest pause between two rounds of killing.
const KILL_INTERVAL: Duration = Duration::from_millis(250);

/// Starts a supervisor with `spawn`. Its job inherits the directory, environment and streams that `spawn` sets.
pub(crate) fn start<C>(spawn: impl FnOnce(Command) -> io::Result<C>) -> io::Result<(C, Channel)> {
    let (ours, theirs) = UnixStream::pair()?;
    fcntl_setfd(&theirs, FdFlags::empty())?;
    // The link still leads to this version after an upgrade has replaced the file.
    let mut command =
        Command::new(if cfg!(target_os = "linux") { "/proc/self/exe".into() } else { env::current_exe()? });
    // Its own name and group keep it alive when `semel` is killed by name or by group.
    command.arg0("supervisor").process_group(0).args([FLAG, &theirs.as_raw_fd().to_string()]);
    Ok((spawn(command)?, Channel::new(ours)?))
}

/// Supervises a job if this process was started for that.
pub(crate) fn run_if_requested() -> Option<ExitCode> {
    let mut arguments = env::args_os().skip(1);
    arguments.next().filter(|first| first == FLAG)?;
    let socket = sys::inherited_socket(arguments.next()?.to_str()?.parse().ok()?).ok()?;
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let result = runtime.and_then(|runtime| runtime.block_on(supervise(socket)));
    Some(result.map_or(ExitCode::FAILURE, |()| ExitCode::SUCCESS))
}

async fn supervise(socket: UnixStream) -> io::Result<()> {
    signals::survive()?;
    let exits = unix::signal(SignalKind::child())?;
    let (mut channel, mut tree, null) = (Channel::new(socket)?, Tree::track()?, File::create("/dev/null")?);
    let origin = Instant::now();
    channel.send(&Report::Ready).await;
    let Some(start) = channel.receive::<Start>().await else { return Ok(()) };
    let deadline = origin + start.deadline;
    match spawn(&start, deadline) {
        Ok(command) => {
            tree.add_group(command);
            channel.send(&Report::Started { id: command.as_raw_pid() }).await;
            // The output pipes must close when the job closes them.
            sys::redirect_stdio(&null);
            let grace = (start.deadline / GRACES_PER_LEASE).min(GRACE_MAX);
            let (command, stage) = (Some(command), Stage::Running);
            Supervisor { channel, tree, exits, command, origin, deadline, grace, stage }.watch().await;
        }
        Err(error) => {
            let not_found = error.kind() == io::ErrorKind::NotFound;
            channel.send(&Report::NotStarted { not_found, error: error.to_string() }).await;
        }
    }
    Ok(())
}

fn spawn(start: &Start, deadline: Instant) -> io::Result<Pid> {
    let (program, arguments) = start.command.split_first().ok_or(io::ErrorKind::InvalidInput)?;
    // This binary turns huge pages off for itself, and the job would inherit that. Not every kernel has them.
    #[cfg(target_os = "linux")]
    let _ = rustix::thread::disable_transparent_huge_pages(false);
    let mut command = Command::new(program);
    sys::kill_with_parent(command.args(arguments).process_group(start.group));
    if Instant::now() >= deadline {
        return Err(io::Error::other("its lease has already ended"));
    }
    Ok(Pid::from_child(&command.spawn()?))
}

#[derive(Clone, Copy, PartialEq)]
enum Stage {
    Running,
    /// The lease was about to end, and the job has got SIGTERM.
    Terminating,
    Killing,
}

struct Supervisor {
    channel: Channel,
    tree: Tree,
    exits: unix::Signal,
    /// `None` once it was waited for, so a reused id is never signalled.
    command: Option<Pid>,
    origin: Instant,
    deadline: Instant,
    grace: Duration,
    stage: Stage,
}

impl Supervisor {
    /// Returns when no process is left, or when told to detach.
    async fn watch(mut self) {
        while self.reap().await {
            let wake_at = match self.stage {
                Stage::Running => self.deadline - self.grace,
                Stage::Terminating => self.deadline,
                Stage::Killing => {
                    self.tree.kill();
                    Instant::now() + KILL_INTERVAL
                }
            };
            tokio::select! {
                biased;
                request = self.channel.receive(), if self.stage != Stage::Killing => match request {
                    Some(Request::Deadline(deadline)) => self.deadline = self.origin + deadline,
                    Some(Request::Signal { number, except_group }) => self.forward(number, except_group),
                    Some(Request::Detach) => return,
                    None => self.stage = Stage::Killing,
                },
                () = sleep_until(wake_at) => self.escalate(),
                _ = self.exits.recv() => {}
            }
        }
    }

    fn escalate(&mut self) {
        if self.stage == Stage::Running {
            self.tree.signal(Signal::TERM, None);
            self.stage = Stage::Terminating;
        } else {
            self.stage = Stage::Killing;
        }
    }

    fn forward(&mut self, number: i32, except_group: Option<i32>) {
        match (Signal::from_named_raw(number), self.command) {
            (Some(signal @ (Signal::INT | Signal::QUIT | Signal::TERM)), _) => self.tree.signal(signal, except_group),
            // A program gives the other signals its own meaning, and they would kill its children.
            (Some(signal), Some(command)) => drop(kill_process(command, signal)),
            _ => {}
        }
    }

    /// Waits for the children that have ended, and reports the command's end. False if no process is left.
    async fn reap(&mut self) -> bool {
        let has_children = loop {
            match wait(WaitOptions::NOHANG) {
                Ok(Some((id, status))) => {
                    if self.command.take_if(|command| *command == id).is_some() {
                        let lease_lost = self.stage != Stage::Running;
                        self.channel.send(&Report::Exited { wait_status: status.as_raw(), lease_lost }).await;
                    }
                }
                other => break !matches!(other, Err(rustix::io::Errno::CHILD)),
            }
        };
        let has_orphans = !tree::IS_COMPLETE && !self.tree.is_empty();
        has_children || has_orphans
    }
}

//! The job as `semel run` sees it: starts the supervisor, and keeps telling it when the lease ends.

use std::{
    ffi::OsString,
    fs::File,
    io,
    os::unix::process::ExitStatusExt,
    process::{ExitStatus, Stdio},
    time::Duration,
};

use rustix::process::{Pid, Signal, kill_process};
use semel_client::Claim;
use tokio::{
    process::{Child, Command},
    sync::watch,
    time::{Instant, sleep, timeout},
};

use super::{
    channel::{Channel, Report, Request, Start},
    note,
    output::{self, Recorded},
    signals::Signals,
    supervisor::{self, GRACE_MAX},
    sys,
    tree::Tree,
};

/// The supervisor hears of a renewal within this part of the remaining lease, and within these bounds.
const UPDATES_PER_LEASE: u32 = 8;
const UPDATE_INTERVAL_MIN: Duration = Duration::from_millis(10);
const UPDATE_INTERVAL_MAX: Duration = Duration::from_millis(250);

/// How the command ended.
pub(super) enum End {
    NotStarted {
        not_found: bool,
        error: String,
    },
    /// By itself, or by a signal that was sent to it alone.
    Exited(ExitStatus),
    /// After `semel run` got this signal.
    Interrupted(ExitStatus, i32),
    LeaseLost(ExitStatus),
    SupervisorLost,
}

/// Dropping it kills the job's processes.
pub(super) struct Job {
    supervisor: Child,
    channel: Channel,
    /// When the supervisor was ready.
    origin: Instant,
    /// The job's processes pass to this process if the supervisor dies.
    tree: Tree,
    signals: Signals,
    end: Option<End>,
    /// How the supervisor exited.
    supervisor_succeeded: Option<bool>,
}

impl Job {
    /// After an error the command has not started.
    pub(super) async fn start(command: &[OsString], claim: &Claim) -> io::Result<Self> {
        // At a terminal the job stays in this process group, so that it can prompt. Otherwise it gets its own, so that
        // it does not receive a signal to this group twice.
        let group = if File::open("/dev/tty").is_ok() { sys::process_group() } else { 0 };
        let signals = Signals::install(group)?;
        let tree = Tree::track()?;
        let (supervisor, mut channel) = start_supervisor(claim)?;
        let Some(Report::Ready) = channel.receive().await else {
            return Err(io::Error::other("its supervisor process failed"));
        };
        let origin = Instant::now();
        let mut job = Self { supervisor, channel, origin, tree, signals, end: None, supervisor_succeeded: None };
        if let Some(signal) = job.signals.interrupted_by() {
            return Err(io::Error::other(format!("interrupted by signal {signal}")));
        }
        let start = Start { command: command.to_vec(), group, deadline: job.deadline(claim) };
        job.channel.send(&start).await;
        Ok(job)
    }

    /// Passes the output on until the command has ended. Unless it succeeded, all its processes are gone by then.
    pub(super) async fn finish(&mut self, claim: &Claim) -> (End, Recorded) {
        let (stdout, stderr) =
            self.supervisor.stdout.take().zip(self.supervisor.stderr.take()).expect("both are piped");
        let (ended, has_ended) = watch::channel(false);
        let mut output = tokio::spawn(output::record(stdout, stderr, has_ended));
        let end = loop {
            match self.end.take() {
                Some(end) => break end,
                None => self.step(claim).await,
            }
        };
        match end {
            // What a successful command leaves running is intended. What a failed one leaves could still take effect.
            End::Exited(status) if status.success() => {}
            End::Interrupted(_, libc::SIGTERM) | End::LeaseLost(_) => self.stop(claim, GRACE_MAX).await,
            End::Interrupted(..) => {
                self.channel.send(&Request::Signal { number: libc::SIGTERM, except_group: None }).await;
                self.stop(claim, GRACE_MAX).await;
            }
            _ => self.stop(claim, Duration::ZERO).await,
        }
        ended.send_replace(true);
        // A reader may take as long as it likes, unless this process was asked to stop.
        let mut give_up_at = None;
        while give_up_at.is_none_or(|at| Instant::now() < at) {
            if let Ok(recorded) = timeout(update_interval(claim), &mut output).await {
                return (end, recorded.unwrap_or_else(|_| Recorded::lost()));
            }
            self.send_deadline(claim).await;
            give_up_at = give_up_at.or(self.signals.interrupted_by().map(|_| Instant::now() + GRACE_MAX));
        }
        (end, Recorded::lost())
    }

    /// Lets the remaining processes run on. Only for a completed key.
    pub(super) async fn detach(mut self) {
        self.channel.send(&Request::Detach).await;
        // How it ends no longer matters.
        let _ = self.supervisor.wait().await;
    }

    /// Kills the processes that remain after `grace`. The lease is renewed until the last one is gone.
    async fn stop(&mut self, claim: &Claim, grace: Duration) {
        let kill_at = Instant::now() + grace;
        let mut explain_at = Some(kill_at + GRACE_MAX);
        while !self.supervisor_succeeded.is_some_and(|succeeded| succeeded || self.tree.kill_and_reap()) {
            if Instant::now() >= kill_at {
                self.channel.close().await;
            }
            if explain_at.take_if(|at| Instant::now() >= *at).is_some() {
                // On another thread, so that a blocked reader can't delay the renewal of the lease.
                tokio::task::spawn_blocking(|| note("waiting for a process of the command that can't be killed"));
            }
            self.step(claim).await;
        }
    }

    /// Handles one report, signal or tick.
    async fn step(&mut self, claim: &Claim) {
        tokio::select! {
            report = self.channel.receive(), if self.supervisor_succeeded.is_none() => {
                self.end = self.read(report).await;
            }
            Some(signal) = self.signals.next() => self.channel.send(&signal).await,
            () = sleep(update_interval(claim)) => {}
        }
        self.send_deadline(claim).await;
    }

    async fn read(&mut self, report: Option<Report>) -> Option<End> {
        Some(match report {
            Some(Report::Started { .. }) => return None,
            Some(Report::NotStarted { not_found, error }) => End::NotStarted { not_found, error },
            Some(Report::Exited { wait_status, lease_lost }) => {
                let status = ExitStatus::from_raw(wait_status);
                match self.signals.interrupted_by() {
                    _ if lease_lost => End::LeaseLost(status),
                    Some(signal) => End::Interrupted(status, signal),
                    None => End::Exited(status),
                }
            }
            Some(Report::Ready) | None => {
                self.channel.close().await;
                self.supervisor_succeeded = Some(self.supervisor.wait().await.is_ok_and(|status| status.success()));
                End::SupervisorLost
            }
        })
    }

    async fn send_deadline(&mut self, claim: &Claim) {
        if let Some(supervisor) = self.supervisor.id().and_then(|id| Pid::from_raw(id.try_into().ok()?)) {
            // A stopped supervisor would enforce nothing. One that has exited needs no signal.
            let _ = kill_process(supervisor, Signal::CONT);
            self.channel.send(&Request::Deadline(self.deadline(claim))).await;
        }
    }

    fn deadline(&self, claim: &Claim) -> Duration {
        // In this order, a pause between the two readings makes the deadline earlier.
        if claim.is_live() { self.origin.elapsed() + claim.time_left() } else { Duration::ZERO }
    }
}

fn update_interval(claim: &Claim) -> Duration {
    (claim.time_left() / UPDATES_PER_LEASE).clamp(UPDATE_INTERVAL_MIN, UPDATE_INTERVAL_MAX)
}

/// The job inherits the supervisor's environment and descriptors.
fn start_supervisor(claim: &Claim) -> io::Result<(Child, Channel)> {
    supervisor::start(|command| {
        Command::from(command)
            .env("SEMEL_DOWNSTREAM_KEY", claim.downstream_key())
            .env("SEMEL_DOWNSTREAM_UUID", claim.downstream_uuid(""))
            .env("SEMEL_FENCE", claim.fence().to_string())
            .env("SEMEL_ATTEMPT", claim.attempt().to_string())
            .env("SEMEL_RECOVERING", claim.recovering().to_string())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .spawn()
    })
}

//! Supervises the command of `semel run`.
//!
//! A key can be resolved as `no_effect` some time after its lease ends, so the command must not outlive the lease. It is
//! stopped if the lease is lost, and a watchdog process kills it if this process dies.

use std::{
    ffi::OsString,
    io::{self, IsTerminal},
    process::{ExitStatus, Stdio},
    time::Duration,
};

use rustix::process::{Pid, Signal, kill_process, kill_process_group};
use semel_client::{Claim, Outcome};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    process::{Child, Command},
    sync::watch,
    time::{Instant, interval},
};

use super::{note, output};
use crate::cli::client::StopSignals;

const LEASE_CHECK_INTERVAL: Duration = Duration::from_millis(250);
/// How long the command may run without a lease before it gets SIGTERM, and before it gets SIGKILL.
const TERMINATE_AFTER: Duration = Duration::from_secs(5);
const KILL_AFTER: Duration = Duration::from_secs(15);

/// Prints a line when it is ready. When its input closes, it kills the target named on the last line, if any; the target
/// starts as 0, its own process group. A pipe does this on every Unix, unlike Linux's parent-death signal.
const WATCHDOG: &str = r#"trap '' HUP INT QUIT TERM; echo; target=0
while read -r line; do target=$line; done
[ -z "$target" ] || kill -s KILL "$target""#;

pub(super) struct Job {
    command: Child,
    /// Leads the process group of a command that is not interactive.
    watchdog: Child,
    /// An interactive command stays in the terminal's foreground group, so that it can prompt.
    interactive: bool,
    signals: StopSignals,
}

/// `None` once the process was waited for, so a reused id is never signalled.
fn pid(child: &Child) -> Option<Pid> {
    Pid::from_raw(child.id()?.try_into().ok()?)
}

impl Job {
    /// After an error the command has not started.
    pub(super) async fn start(words: &[OsString], claim: &Claim) -> io::Result<Self> {
        let signals = StopSignals::install().map_err(io::Error::other)?;
        let watchdog = start_watchdog().await;
        let watchdog = watchdog.map_err(|error| io::Error::other(format!("its watchdog needs /bin/sh: {error}")))?;
        let interactive = io::stdin().is_terminal() || io::stderr().is_terminal();
        let mut command = Command::new(&words[0]);
        command.args(&words[1..]).stdout(Stdio::piped()).stderr(Stdio::piped());
        command.env("SEMEL_DOWNSTREAM_KEY", claim.downstream_key()).env("SEMEL_FENCE", claim.fence().to_string());
        if !interactive {
            command.process_group(Pid::as_raw(pid(&watchdog)));
        }
        claim.check().map_err(io::Error::other)?;
        let mut job = Self { command: command.spawn()?, watchdog, interactive, signals };
        if interactive {
            job.watch(job.command.id()).await;
        }
        Ok(job)
    }

    /// Passes the output on until the command has ended.
    pub(super) async fn finish(mut self, claim: &Claim) -> (io::Result<ExitStatus>, Outcome) {
        let (stdout, stderr) = self.command.stdout.take().zip(self.command.stderr.take()).expect("both are piped");
        let (ended, has_ended) = watch::channel(false);
        let supervise = async {
            let status = self.wait(claim).await;
            // What a successful command leaves running is intended. What a failed one leaves could still take effect.
            if self.interactive || status.as_ref().is_ok_and(ExitStatus::success) {
                self.watch(None).await;
            } else {
                self.signal(Signal::KILL);
            }
            // Waiting closes its input. How it ends does not matter.
            let _ = self.watchdog.wait().await;
            ended.send_replace(true);
            status
        };
        tokio::join!(supervise, output::record(stdout, stderr, has_ended))
    }

    async fn wait(&mut self, claim: &Claim) -> io::Result<ExitStatus> {
        let mut checks = interval(LEASE_CHECK_INTERVAL);
        let (mut live_at, mut terminated) = (Instant::now(), false);
        let status = loop {
            tokio::select! {
                biased;
                status = self.command.wait() => break status,
                signal = self.signals.next() => {
                    // The terminal has already sent Ctrl-C to an interactive command.
                    if !(self.interactive && signal == Signal::INT) {
                        self.signal(signal);
                    }
                }
                _ = checks.tick() => {
                    if claim.is_live() {
                        live_at = Instant::now();
                    } else if live_at.elapsed() >= KILL_AFTER {
                        terminated = true;
                        self.signal(Signal::KILL);
                    } else if live_at.elapsed() >= TERMINATE_AFTER && !terminated {
                        terminated = true;
                        self.signal(Signal::TERM);
                    }
                }
            }
        };
        if terminated {
            note("the command was stopped because its lease could not be renewed; a longer --lease outlasts outages");
        }
        status
    }

    fn signal(&self, signal: Signal) {
        // A process that has already ended needs no signal.
        let _ = if self.interactive {
            pid(&self.command).map(|command| kill_process(command, signal))
        } else {
            pid(&self.watchdog).map(|leader| kill_process_group(leader, signal))
        };
    }

    /// Changes the watchdog's target.
    async fn watch(&mut self, process: Option<u32>) {
        let line = process.map(|id| id.to_string()).unwrap_or_default() + "\n";
        if let Some(input) = &mut self.watchdog.stdin {
            // This fails only if the watchdog was killed.
            let _ = input.write_all(line.as_bytes()).await;
        }
    }
}

async fn start_watchdog() -> io::Result<Child> {
    let mut shell = Command::new("/bin/sh");
    shell.args(["-c", WATCHDOG]).env_clear().stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::null());
    let mut watchdog = shell.process_group(0).spawn()?;
    watchdog.stdout.take().expect("it is piped").read_u8().await?;
    Ok(watchdog)
}

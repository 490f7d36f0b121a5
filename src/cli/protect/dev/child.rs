//! A node's process, as its parent holds it: started, watched, told to end.

use std::{
    io::{self, BufRead, BufReader, Read},
    os::unix::process::{CommandExt, parent_id},
    process::{Command, ExitStatus, Stdio},
    sync::Arc,
    thread,
};

use parking_lot::Mutex;
use rustix::{
    io::retry_on_intr,
    process::{Pid, Signal, WaitId, WaitIdOptions, kill_process, waitid},
};
use semel_core::limits;
use tokio::sync::mpsc;

use crate::cli::shared::failure::Failure;

/// A process that ended.
pub(super) struct Ended {
    pub id: u64,
    pub status: io::Result<ExitStatus>,
}

/// How many threads a node's runtime has, where it shall not be one for each processor.
const THREADS: &str = "TOKIO_WORKER_THREADS";

/// A process that runs.
pub(super) struct Child {
    pub pid: u32,
    /// Cleared before the process is reaped, after which its id may be reused.
    process: Arc<Mutex<Option<Pid>>>,
}

impl Child {
    /// Starts this executable with these arguments, and has its end told. To be called from the thread that lives as
    /// long as the parent does: a child ends with the thread that started it. It is one `of` so many.
    pub(crate) fn start(id: u64, of: usize, arguments: &[String], ended: mpsc::Sender<Ended>) -> io::Result<Self> {
        let mut command = Command::new(std::env::current_exe()?);
        command.args(arguments).stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::piped());
        // Ctrl-C is for the parent, which ends its children in order.
        command.process_group(0);
        // What these say of the parent is given as arguments where it is for the children too.
        for name in
            ["SEMEL_LISTEN", "SEMEL_PEER_LISTEN", "SEMEL_ADMIN_LISTEN", "SEMEL_ADVERTISE", "SEMEL_PEER_ADVERTISE"]
        {
            command.env_remove(name);
        }
        if std::env::var_os(THREADS).is_none() {
            // They share the processors: threads beyond that only wake each other up.
            let processors = thread::available_parallelism().map_or(1, |all| all.get());
            command.env(THREADS, (processors / of).max(1).to_string());
        }
        let mut process = command.spawn()?;
        let pid = process.id();
        let raw = i32::try_from(pid).ok().and_then(Pid::from_raw).expect("a process has a number above 0");
        let handle = Arc::new(Mutex::new(Some(raw)));
        let unreaped = Arc::clone(&handle);
        let said = process.stderr.take().expect("it was asked for");
        thread::Builder::new().name(format!("node-{id}")).spawn(move || {
            repeat(id, said);
            // If this fails, `wait` reports why.
            let _ = retry_on_intr(|| waitid(WaitId::Pid(raw), WaitIdOptions::EXITED | WaitIdOptions::NOWAIT));
            unreaped.lock().take();
            let status = process.wait();
            // Nobody to tell: the parent is ending.
            let _ = ended.blocking_send(Ended { id, status });
        })?;
        Ok(Self { pid, process: handle })
    }

    /// Tells it to end. One that has ended already needs no telling.
    pub(crate) fn signal(&self, signal: Signal) {
        let process = self.process.lock();
        if let Some(pid) = *process {
            let _ = kill_process(pid, signal);
        }
    }
}

/// Repeats what a node says, line by line, with its number in front.
fn repeat(id: u64, said: impl Read) {
    let mut said = BufReader::new(said);
    let mut line = Vec::new();
    loop {
        line.clear();
        match (&mut said).take(limits::DEV_LINE_BYTES_MAX).read_until(b'\n', &mut line) {
            Ok(0) | Err(_) => return,
            Ok(_) => eprintln!("node {id}: {}", String::from_utf8_lossy(&line).trim_end()),
        }
    }
}

/// Makes this process exit when its parent does, even if the parent is killed.
pub(super) fn end_with_parent(parent: u32) -> Result<(), Failure> {
    watch_parent(parent)
        .map_err(|error| Failure::Failed(anyhow::Error::new(error).context("could not watch the parent process")))?;
    if parent_id() != parent {
        return Err(Failure::Failed(anyhow::anyhow!("the parent process has exited")));
    }
    Ok(())
}

#[cfg(target_os = "linux")]
fn watch_parent(_: u32) -> io::Result<()> {
    Ok(rustix::process::set_parent_process_death_signal(Some(Signal::KILL))?)
}

/// Other systems have no parent-death signal, so a thread polls.
#[cfg(not(target_os = "linux"))]
fn watch_parent(parent: u32) -> io::Result<()> {
    const POLL_INTERVAL: std::time::Duration = std::time::Duration::from_millis(200);
    let watch = move || {
        while parent_id() == parent {
            thread::sleep(POLL_INTERVAL);
        }
        let _ = kill_process(rustix::process::getpid(), Signal::KILL);
    };
    thread::Builder::new().name("parent-watch".into()).spawn(watch).map(drop)
}

/// How a process ended, in words.
pub(super) fn words(status: &io::Result<ExitStatus>) -> String {
    use std::os::unix::process::ExitStatusExt;
    match status {
        Ok(status) => match (status.code(), status.signal()) {
            (Some(code), _) => format!("exit status {code}"),
            (None, Some(signal)) => format!("signal {signal}"),
            (None, None) => "unknown".to_owned(),
        },
        Err(error) => error.to_string(),
    }
}

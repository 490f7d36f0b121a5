//! The output of `semel run` as an outcome.
//!
//! The body is standard output followed by standard error, and a header holds the length of the latter. An outcome from
//! a person or a resolver has no such header, so it replays as standard output.

use std::{
    fs::File,
    io::{self, IsTerminal, Write},
    os::{
        fd::{AsFd, OwnedFd},
        unix::process::CommandExt,
    },
    process::{Command, Stdio},
    time::Duration,
};

use semel_client::Outcome;
use semel_core::limits;
use semel_proto::v1;
use tokio::{
    io::{AsyncRead, AsyncReadExt},
    process::{ChildStderr, ChildStdout},
    sync::watch,
    task::spawn_blocking,
    time::{Instant, sleep_until},
};

use super::{OUTPUT_INCOMPLETE, SIGNAL_BASE, note};

const STDERR_BYTES_HEADER: &str = "semel-stderr-bytes";
const TRUNCATED_HEADER: &str = "semel-truncated";

/// Most output that is recorded, for both streams together.
const RECORDED_BYTES_MAX: usize = limits::OUTCOME_BYTES_MAX_DEFAULT as usize;
/// The share that standard error keeps when there is too much.
const STDERR_BYTES_RESERVED: usize = 64 << 10;
/// A read of this size empties a pipe.
const CHUNK_BYTES: usize = 1 << 20;
/// How long to keep reading after the command has ended, if a background process holds the pipe open.
const DRAIN_TIME: Duration = Duration::from_secs(1);

#[derive(Clone, Copy)]
enum Stream {
    Stdout,
    Stderr,
}

impl Stream {
    /// Unlike `io::stdout()`, a file has no buffer and reports every error.
    fn open(self) -> io::Result<File> {
        let fd = match self {
            Self::Stdout => io::stdout().as_fd().try_clone_to_owned(),
            Self::Stderr => io::stderr().as_fd().try_clone_to_owned(),
        };
        fd.map(File::from)
    }

    fn write(self, bytes: &[u8]) -> io::Result<()> {
        self.open()?.write_all(bytes)
    }

    /// Gives a pipe a reader that outlives this process, so that SIGPIPE does not kill a background process. What it
    /// writes is not passed on to another pipe, whose reader would then wait for a daemon to end.
    fn hand_over(self, pipe: OwnedFd) -> io::Result<()> {
        let file = self.open()?;
        let target = if file.is_terminal() || file.metadata()?.is_file() { file.into() } else { Stdio::null() };
        Command::new("/bin/cat").stdin(pipe).stdout(target).stderr(Stdio::null()).process_group(0).spawn().map(drop)
    }
}

/// The output of a command that has ended.
pub(super) struct Recorded {
    pub(super) outcome: Outcome,
    /// Whether all of it was passed on.
    pub(super) written: io::Result<()>,
}

impl Recorded {
    pub(super) fn lost() -> Self {
        let outcome = Outcome::new(0).header(TRUNCATED_HEADER, "true");
        Self { outcome, written: Err(io::ErrorKind::Interrupted.into()) }
    }
}

/// Passes both streams on as they come, and records them.
pub(super) async fn record(stdout: ChildStdout, stderr: ChildStderr, ended: watch::Receiver<bool>) -> Recorded {
    let (stdout, stderr) = tokio::join!(
        tee(stdout, ChildStdout::into_owned_fd, Stream::Stdout, ended.clone()),
        tee(stderr, ChildStderr::into_owned_fd, Stream::Stderr, ended)
    );
    let (mut body, mut errors) = (stdout.kept, stderr.kept);
    let mut outcome = Outcome::new(0);
    if stdout.closed_early || stderr.closed_early || body.len() + errors.len() > RECORDED_BYTES_MAX {
        body.truncate(RECORDED_BYTES_MAX - errors.len().min(STDERR_BYTES_RESERVED));
        errors.truncate(RECORDED_BYTES_MAX - body.len());
        outcome = outcome.header(TRUNCATED_HEADER, "true");
    }
    body.extend(&errors);
    let outcome = outcome.header(STDERR_BYTES_HEADER, errors.len().to_string()).body(body);
    Recorded { outcome, written: stdout.error.or(stderr.error).map_or(Ok(()), Err) }
}

#[derive(Default)]
struct Copied {
    /// The start of the output, with one byte more than can be recorded if there is that much.
    kept: Vec<u8>,
    error: Option<io::Error>,
    closed_early: bool,
}

impl Copied {
    /// Whether further output would be lost. Closing the pipe then makes the command's own writes fail. After an error
    /// such as a full disk it runs on for as long as a replay can deliver its output.
    fn has_no_destination(&self) -> bool {
        let is_full = self.kept.len() > RECORDED_BYTES_MAX;
        self.error.as_ref().is_some_and(|error| is_full || error.kind() == io::ErrorKind::BrokenPipe)
    }
}

/// Copies a pipe to a stream.
async fn tee<P: AsyncRead + Unpin>(
    mut pipe: P,
    into_fd: fn(P) -> io::Result<OwnedFd>,
    stream: Stream,
    mut ended: watch::Receiver<bool>,
) -> Copied {
    let (mut copied, mut buffer) = (Copied::default(), vec![0; CHUNK_BYTES]);
    let (mut drain_until, mut drained_bytes) = (None, 0);
    // The command's own last output is one read, so only a background process can reach this limit.
    while drained_bytes <= CHUNK_BYTES || drain_until.is_none_or(|until| Instant::now() < until) {
        let chunk = tokio::select! {
            biased;
            _ = ended.changed(), if drain_until.is_none() => {
                drain_until = Some(Instant::now() + DRAIN_TIME);
                continue;
            }
            read = pipe.read(&mut buffer) => match read {
                Ok(0) | Err(_) => return copied,
                Ok(length) => buffer[..length].to_vec(),
            },
            () = sleep_until(drain_until.unwrap_or_else(Instant::now)), if drain_until.is_some() => break,
        };
        if copied.has_no_destination() {
            return Copied { closed_early: true, ..copied };
        }
        drained_bytes += drain_until.map_or(0, |_| chunk.len());
        copied.kept.extend_from_slice(&chunk[..chunk.len().min(RECORDED_BYTES_MAX + 1 - copied.kept.len())]);
        // On another thread, so that a slow reader can't delay the renewal of the lease.
        if let Ok(Err(error)) = spawn_blocking(move || stream.write(&chunk)).await {
            copied.error = Some(error);
        }
    }
    if let Err(error) = into_fd(pipe).and_then(|pipe| stream.hand_over(pipe)) {
        note(&format!("a background process of the command loses its output, because /bin/cat failed: {error}"));
    }
    copied
}

/// The exit status of a successful command, given whether its output was written.
pub(super) fn exit_status(written: io::Result<()>) -> i32 {
    match written {
        Ok(()) => 0,
        // As silent as any other command before `| head`.
        Err(error) if error.kind() == io::ErrorKind::BrokenPipe => SIGNAL_BASE + libc::SIGPIPE,
        Err(error) => {
            note(&format!("the command succeeded, but its output could not be written: {error}"));
            OUTPUT_INCOMPLETE
        }
    }
}

/// The outcome of a successful command whose output the server would not store.
pub(super) fn omitted() -> v1::Outcome {
    let headers = [(TRUNCATED_HEADER.to_owned(), "true".to_owned())].into();
    v1::Outcome { status: Some(0), headers, ..v1::Outcome::default() }
}

/// Returns the exit status.
pub(super) fn replay(outcome: &Outcome) -> i32 {
    let body = outcome.body.as_deref().unwrap_or_default();
    let stderr_bytes = outcome.headers.get(STDERR_BYTES_HEADER).and_then(|length| length.parse().ok());
    let (stdout, stderr) = body.split_at(body.len().saturating_sub(stderr_bytes.unwrap_or(0)));
    if io::stderr().is_terminal() {
        note("not run: it succeeded earlier; replaying its output");
    }
    let written = Stream::Stdout.write(stdout).and(Stream::Stderr.write(stderr));
    if written.is_ok() && (!outcome.is_stored() || outcome.headers.contains_key(TRUNCATED_HEADER)) {
        note("it succeeded earlier, but this replay is truncated: the output was not recorded in full");
        return OUTPUT_INCOMPLETE;
    }
    exit_status(written)
}

//! The output of `semel run` as an outcome.
//!
//! The body is standard output followed by standard error, and a header holds the length of the latter. An outcome from
//! a person or a resolver has no such header, so it replays as standard output.

use std::{
    io::{self, IsTerminal, Write},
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
    time::sleep,
};

use super::note;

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
    /// A reader that has gone away, as in `| head`, is no error.
    fn write(self, bytes: &[u8]) -> io::Result<()> {
        let written = match self {
            Self::Stdout => io::stdout().write_all(bytes).and_then(|()| io::stdout().flush()),
            Self::Stderr => io::stderr().write_all(bytes),
        };
        written.or_else(|error| if error.kind() == io::ErrorKind::BrokenPipe { Ok(()) } else { Err(error) })
    }
}

/// Passes both streams on as they come, and returns the outcome that replays them.
pub(super) async fn record(stdout: ChildStdout, stderr: ChildStderr, ended: watch::Receiver<bool>) -> Outcome {
    let (mut body, mut errors) =
        tokio::join!(tee(stdout, Stream::Stdout, ended.clone()), tee(stderr, Stream::Stderr, ended));
    let mut outcome = Outcome::new(0);
    if body.len() + errors.len() > RECORDED_BYTES_MAX {
        body.truncate(RECORDED_BYTES_MAX - errors.len().min(STDERR_BYTES_RESERVED));
        errors.truncate(RECORDED_BYTES_MAX - body.len());
        outcome = outcome.header(TRUNCATED_HEADER, "true");
    }
    body.extend(&errors);
    outcome.header(STDERR_BYTES_HEADER, errors.len().to_string()).body(body)
}

/// Copies a pipe to a stream. Returns its start, with one byte more than can be recorded if there is that much.
async fn tee(mut pipe: impl AsyncRead + Unpin, stream: Stream, mut ended: watch::Receiver<bool>) -> Vec<u8> {
    let mut drained = std::pin::pin!(async {
        // An error means that the command's supervisor is gone too.
        let _ = ended.wait_for(|ended| *ended).await;
        sleep(DRAIN_TIME).await;
    });
    let (mut kept, mut buffer, mut failure) = (Vec::new(), vec![0; CHUNK_BYTES], None);
    loop {
        let chunk = tokio::select! {
            biased;
            () = &mut drained => break,
            read = pipe.read(&mut buffer) => match read {
                Ok(0) | Err(_) => break,
                Ok(length) => buffer[..length].to_vec(),
            },
        };
        kept.extend_from_slice(&chunk[..chunk.len().min(RECORDED_BYTES_MAX + 1 - kept.len())]);
        // On another thread, so that a slow reader can't delay the renewal of the lease.
        if let Ok(Err(error)) = spawn_blocking(move || stream.write(&chunk)).await {
            failure = Some(error);
        }
    }
    if let Some(error) = failure {
        note(&format!("could not write the command's output: {error}"));
    }
    kept
}

/// The outcome of a successful command whose output the server would not store.
pub(super) fn omitted() -> v1::Outcome {
    let headers = [(TRUNCATED_HEADER.to_owned(), "true".to_owned())].into();
    v1::Outcome { status: Some(0), headers, ..v1::Outcome::default() }
}

pub(super) fn replay(outcome: &Outcome) -> io::Result<()> {
    let body = outcome.body.as_deref().unwrap_or_default();
    let stderr_bytes = outcome.headers.get(STDERR_BYTES_HEADER).and_then(|length| length.parse().ok());
    let (stdout, stderr) = body.split_at(body.len().saturating_sub(stderr_bytes.unwrap_or(0)));
    if io::stderr().is_terminal() {
        note("not run: it succeeded earlier; replaying its output");
    }
    Stream::Stdout.write(stdout)?;
    Stream::Stderr.write(stderr)?;
    if !outcome.is_stored() || outcome.headers.contains_key(TRUNCATED_HEADER) {
        note("this replay is truncated: the output was too large to record in full");
    }
    Ok(())
}

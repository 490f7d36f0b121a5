//! Looks at standard input without consuming it, which would take it away from the job or from a `while read` loop.
//!
//! A file, or on Linux a pipe whose writer has finished, has a digest that goes into the run's fingerprint. Any other
//! stream can't be compared. Under ssh or CI it is often an idle pipe, which is open and empty. A late writer's pipe
//! looks the same, so it counts as no input only if the job has once succeeded without waiting for that writer.

use std::{
    fs::File,
    io::{self, Seek},
    os::{
        fd::AsFd,
        unix::fs::{FileExt, FileTypeExt},
    },
    time::Duration,
};

use semel_client::Outcome;
use sha2::{Digest, Sha256};
use tokio::time::{Instant, sleep};

use super::sys;

/// Marks the outcome of a run whose input was an idle pipe before and after the job.
const IDLE_HEADER: &str = "semel-stdin-idle";
/// With this, releases up to 0.6.0 marked a run that consumed input, which is not in their fingerprints.
const CONSUMED_HEADER: &str = "semel-stdin-consumed";
/// How long a pipe's writer gets to finish, and how often it is checked.
const WRITER_WAIT: Duration = Duration::from_millis(200);
const WRITER_POLL: Duration = Duration::from_millis(5);
const CHUNK_BYTES: usize = 64 << 10;

/// How much is left to read. A terminal counts as empty.
#[derive(Clone, Copy, Default)]
struct Rest {
    bytes: u64,
    has_writer: bool,
}

impl Rest {
    fn now() -> Self {
        Self::inspect().unwrap_or_default()
    }

    fn is_idle(self) -> bool {
        self.has_writer && self.bytes == 0
    }

    fn inspect() -> io::Result<Self> {
        let mut file = stdin()?;
        let metadata = file.metadata()?;
        Ok(if metadata.is_file() {
            Self { bytes: metadata.len().saturating_sub(file.stream_position()?), has_writer: false }
        } else if metadata.file_type().is_fifo() || metadata.file_type().is_socket() {
            Self { has_writer: !sys::has_hung_up(&file), bytes: rustix::io::ioctl_fionread(&file)? }
        } else {
            Self::default()
        })
    }
}

/// Standard input as it was before the claim. The default stands for none.
#[derive(Clone, Copy, Default)]
pub(super) struct Input {
    rest: Rest,
    /// The SHA-256 of all of it, unless it is empty or can't be seen in full.
    pub(super) digest: Option<[u8; 32]>,
}

impl Input {
    pub(super) async fn look() -> Self {
        let until = Instant::now() + WRITER_WAIT;
        while Rest::now().has_writer && Instant::now() < until {
            sleep(WRITER_POLL).await;
        }
        let rest = Rest::now();
        Self { rest, digest: (rest.bytes > 0 && !rest.has_writer).then(|| digest(rest.bytes).ok()).flatten() }
    }

    /// Marks the outcome if the input has stayed idle.
    pub(super) fn mark(self, outcome: Outcome) -> Outcome {
        if self.rest.is_idle() && Rest::now().is_idle() { outcome.header(IDLE_HEADER, "true") } else { outcome }
    }

    /// Whether this run may have other input than the earlier one, although their fingerprints match.
    pub(super) fn may_differ(self, earlier: Option<&Outcome>) -> bool {
        let has = |header| earlier.is_some_and(|outcome| outcome.headers.contains_key(header));
        match self.digest {
            Some(_) => has(CONSUMED_HEADER),
            None if self.rest.is_idle() => !has(IDLE_HEADER),
            None => self.rest.bytes > 0,
        }
    }
}

fn stdin() -> io::Result<File> {
    Ok(io::stdin().as_fd().try_clone_to_owned()?.into())
}

fn digest(unread_bytes: u64) -> io::Result<[u8; 32]> {
    let mut file = stdin()?;
    if !file.metadata()?.is_file() {
        return Ok(Sha256::digest(sys::peek_pipe(&file, unread_bytes)?).into());
    }
    let (mut hash, mut offset, mut chunk) = (Sha256::new(), file.stream_position()?, vec![0; CHUNK_BYTES]);
    while let count @ 1.. = file.read_at(&mut chunk, offset)? {
        hash.update(&chunk[..count]);
        offset += count as u64;
    }
    Ok(hash.finalize().into())
}

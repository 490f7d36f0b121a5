//! Looks at standard input without consuming it, which would take it away from the job or from a `while read` loop.
//!
//! A file, or on Linux a pipe whose writer has finished, has a digest that goes into the run's fingerprint. Any other
//! stream can't be compared. Under ssh or CI it is often a pipe that has nothing to do with the job, so a run notes
//! whether it consumed any.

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

/// Marks the outcome of a run that consumed input.
const CONSUMED_HEADER: &str = "semel-stdin-consumed";
/// Its values, for input that is in the fingerprint and for input that is not.
const COMPARED: &str = "compared";
const NOT_COMPARED: &str = "true";
/// How long a pipe's writer gets to finish, and how often it is checked.
const WRITER_WAIT: Duration = Duration::from_millis(200);
const WRITER_POLL: Duration = Duration::from_millis(5);
/// The capacity of the smallest pipe. A writer with more than this may be unable to finish.
const PIPE_BYTES: u64 = 16 << 10;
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

    /// Marks the outcome if the input has shrunk or ended since.
    pub(super) fn mark(self, outcome: Outcome) -> Outcome {
        let now = Rest::now();
        let is_consumed = now.bytes < self.rest.bytes || self.rest.has_writer && !now.has_writer;
        let value = if self.digest.is_some() { COMPARED } else { NOT_COMPARED };
        if is_consumed { outcome.header(CONSUMED_HEADER, value) } else { outcome }
    }

    /// Whether this run may have other input than the earlier one, although their fingerprints match. An open pipe may
    /// only carry the calling script, so it counts if it is full, or unless the earlier run is known to have read none.
    pub(super) fn may_differ(self, earlier: Option<&Outcome>) -> bool {
        let consumed = earlier.and_then(|outcome| outcome.headers.get(CONSUMED_HEADER));
        match self.digest {
            Some(_) => consumed.is_some_and(|value| value == NOT_COMPARED),
            None if self.rest.has_writer && earlier.is_some() => consumed.is_some() || self.rest.bytes >= PIPE_BYTES,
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

//! Warns that standard input is not part of a run's identity.
//!
//! Comparing it would mean reading it, which takes it away from the job or from a surrounding `while read` loop.
//! Under ssh or CI it is often a pipe that has nothing to do with the job, so a run notes whether it consumed any.

use std::{
    fs::File,
    io::{self, Seek},
    os::{fd::AsFd, unix::fs::FileTypeExt},
    time::Duration,
};

use semel_client::Outcome;
use tokio::time::sleep;

use super::{note, sys};

const CONSUMED_HEADER: &str = "semel-stdin-consumed";
/// How long a pipe's writer gets to finish.
const WRITER_WAIT: Duration = Duration::from_millis(200);
/// The capacity of the smallest pipe. A writer with more than this can't finish.
const PIPE_BYTES: u64 = 16 << 10;

/// The state of standard input. A terminal counts as empty.
#[derive(Clone, Copy, Default)]
pub(super) struct Input {
    unread_bytes: u64,
    has_writer: bool,
}

impl Input {
    pub(super) fn now() -> Self {
        Self::inspect().unwrap_or_default()
    }

    fn inspect() -> io::Result<Self> {
        let mut file = File::from(io::stdin().as_fd().try_clone_to_owned()?);
        let metadata = file.metadata()?;
        Ok(if metadata.is_file() {
            Self { unread_bytes: metadata.len().saturating_sub(file.stream_position()?), has_writer: false }
        } else if metadata.file_type().is_fifo() || metadata.file_type().is_socket() {
            Self { has_writer: !sys::has_hung_up(&file), unread_bytes: rustix::io::ioctl_fionread(&file)? }
        } else {
            Self::default()
        })
    }

    /// Marks the outcome if the input has shrunk or ended since this state.
    pub(super) fn mark(self, outcome: Outcome) -> Outcome {
        let now = Self::now();
        let is_consumed = now.unread_bytes < self.unread_bytes || self.has_writer && !now.has_writer;
        if is_consumed { outcome.header(CONSUMED_HEADER, "true") } else { outcome }
    }
}

/// Warns if this run has input. An open pipe counts if it is full, or if the earlier run consumed input.
pub(super) async fn warn_if_present(earlier: Option<&Outcome>) {
    if Input::now().has_writer {
        sleep(WRITER_WAIT).await;
    }
    let Input { unread_bytes, has_writer } = Input::now();
    let was_consumed = earlier.is_some_and(|outcome| outcome.headers.contains_key(CONSUMED_HEADER));
    let is_present = if has_writer { was_consumed || unread_bytes >= PIPE_BYTES } else { unread_bytes > 0 };
    if is_present {
        note(
            "warning: standard input was not compared with the earlier run's, and may differ; pass its checksum as \
             --identity, or add </dev/null if the command reads none",
        );
    }
}

//! The messages between `semel run` and its supervisor: JSON lines on a socket pair.

use std::{ffi::OsString, io, os::unix::net, time::Duration};

use serde::{Deserialize, Serialize, de::DeserializeOwned};
use tokio::{
    io::{AsyncBufReadExt, AsyncWriteExt, BufReader, Lines},
    net::UnixStream,
};

/// The first message to the supervisor.
#[derive(Deserialize, Serialize)]
pub(crate) struct Start {
    pub(crate) command: Vec<OsString>,
    /// The process group to join, or 0 for a new one.
    pub(crate) group: i32,
    /// As in [`Request::Deadline`].
    pub(crate) deadline: Duration,
}

/// The later messages to the supervisor. The end of the stream tells it to kill the job.
#[derive(Deserialize, Serialize)]
pub(crate) enum Request {
    /// When the lease ends, counted from [`Report::Ready`]. The supervisor starts counting before `semel run` does, so
    /// a delay in either process can only make the deadline earlier.
    Deadline(Duration),
    /// Forward this signal, except to a process group that has already got it.
    Signal { number: i32, except_group: Option<i32> },
    /// The key is completed: exit, and leave the remaining processes running.
    Detach,
}

/// The messages from the supervisor. It exits with 0 once no process of the job is left.
#[derive(Deserialize, Serialize)]
pub(crate) enum Report {
    Ready,
    Started { id: i32 },
    NotStarted { not_found: bool, error: String },
    Exited { wait_status: i32, lease_lost: bool },
}

pub(crate) struct Channel(Lines<BufReader<UnixStream>>);

impl Channel {
    pub(crate) fn new(socket: net::UnixStream) -> io::Result<Self> {
        socket.set_nonblocking(true)?;
        Ok(Self(BufReader::new(UnixStream::from_std(socket)?).lines()))
    }

    /// A write fails only if the stream has ended, which `receive` reports.
    pub(crate) async fn send(&mut self, message: &impl Serialize) {
        let line = serde_json::to_string(message).expect("the messages contain no maps") + "\n";
        let _ = self.0.get_mut().write_all(line.as_bytes()).await;
    }

    /// `None` at the end of the stream. Cancel safe.
    pub(crate) async fn receive<T: DeserializeOwned>(&mut self) -> Option<T> {
        serde_json::from_str(&self.0.next_line().await.ok()??).ok()
    }

    pub(crate) async fn close(&mut self) {
        // It fails only if the other side has closed first.
        let _ = self.0.get_mut().shutdown().await;
    }
}

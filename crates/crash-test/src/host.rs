//! What the crash test needs from the `semel` binary. Through these traits it depends on neither Raft nor storage.

use std::{
    ffi::OsString,
    net::SocketAddr,
    path::Path,
    process::{Command, ExitStatus},
    sync::Arc,
};

use anyhow::Result;
use futures_util::future::LocalBoxFuture;
use semel_runtime::clock::Clock;

/// The program that runs the test.
pub trait Host {
    /// Starts a node that keeps its data in `directory`.
    fn start_node<'a>(&self, directory: &'a Path, clock: Arc<dyn Clock>) -> LocalBoxFuture<'a, Result<TemporaryNode>>;

    /// Starts a server with the directory and the variables that `configure` sets.
    fn spawn<'a>(
        &self,
        arguments: Vec<OsString>,
        configure: &'a dyn Fn(&mut Command),
    ) -> LocalBoxFuture<'a, Result<Box<dyn Process>>>;

    /// Installs signal handlers. The future ends when the user interrupts the test.
    fn interruption(&self) -> Result<LocalBoxFuture<'static, ()>>;

    /// Shows a line on a terminal until the next one replaces it.
    fn status(&self, line: &str);

    /// Escapes untrusted text so that it prints as plain text on one line.
    fn printable(&self, text: &str) -> String;

    /// Makes JSON safe for a terminal without changing its value.
    fn printable_json(&self, json: &str) -> String;
}

/// A running node.
pub struct TemporaryNode {
    /// Where its API listens.
    pub address: SocketAddr,
    /// Stops it when awaited.
    pub stop: LocalBoxFuture<'static, ()>,
}

/// A command and all its descendants. Dropping it kills them and waits.
pub trait Process {
    /// How the command ended, if it has failed or left no process.
    fn ended(&mut self) -> Option<ExitStatus>;

    /// Whether no process is left.
    fn is_gone(&mut self) -> bool;

    /// Sends SIGTERM to every process.
    fn terminate(&mut self) -> LocalBoxFuture<'_, ()>;

    /// Kills the process group at once. Finding all descendants takes some milliseconds.
    fn kill_group(&mut self);

    /// Kills the processes, and returns the end of what they printed.
    fn into_output(self: Box<Self>) -> String;
}

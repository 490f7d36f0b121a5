//! The client library as the long-running commands use it: built from the connection flags.

use std::{
    io::{self, IsTerminal, Write},
    path::Path,
    time::Duration,
};

use anyhow::Context;
use clap::{ArgAction, Args};
use rustix::process::Signal;
use semel_client::{Builder, Client, Error};
use semel_core::{json::Json, refusal::Code};
use semel_runtime::tls::Pem;
use tokio::{
    signal::unix::{self, SignalKind},
    time::{Instant, sleep},
};

use super::{args::Connection, failure::Failure, given::START_A_NODE, show::printable};

/// `--timeout 0s` means "do not retry", and one try still needs time.
const DEADLINE_MIN: Duration = Duration::from_secs(1);

#[derive(Debug, Args)]
pub(crate) struct Restores {
    /// Move to a cluster that was restored from the current one, without a restart.
    #[arg(long, env = "SEMEL_FOLLOW_RESTORES", value_name = "BOOL", action = ArgAction::Set, value_parser = switch)]
    #[arg(num_args = 0..=1, default_value = "true", default_missing_value = "true")]
    pub(crate) follow_restores: bool,
}

/// An empty variable counts as unset.
fn switch(text: &str) -> Result<bool, &'static str> {
    match text.trim().to_lowercase().as_str() {
        "" | "1" | "true" | "yes" | "on" => Ok(true),
        "0" | "false" | "no" | "off" => Ok(false),
        _ => Err("expected true or false"),
    }
}

pub(crate) fn read_pem(path: &Path) -> Result<Pem, Failure> {
    Ok(Pem::read(path).with_context(|| path.display().to_string())?)
}

pub(crate) fn builder(connection: &Connection, tenant: Option<&str>) -> Result<Builder, Failure> {
    let builder = Builder::from_variables(|name| match name {
        "SEMEL_ENDPOINT" => Some(connection.urls().collect::<Vec<_>>().join(",")),
        "SEMEL_TOKEN" => connection.token.clone(),
        "SEMEL_TENANT" => tenant.map(str::to_owned),
        "SEMEL_CA" => connection.ca.clone(),
        "SEMEL_CERT" => connection.cert.clone(),
        "SEMEL_KEY" => connection.cert_key.clone(),
        "SEMEL_FOLLOW_RESTORES" => std::env::var(name).ok(),
        _ => None,
    });
    let builder = builder.map_err(failure)?.deadline(millis(connection.timeout).max(DEADLINE_MIN));
    Ok(if connection.insecure_plaintext_clients { builder.insecure_plaintext() } else { builder })
}

/// Retries for `--timeout`, so that a scheduled command outlasts the restart of a node.
pub(crate) async fn connect(builder: Builder, connection: &Connection) -> Result<Client, Error> {
    const RETRY_DELAY: Duration = Duration::from_millis(250);
    let deadline = Instant::now() + millis(connection.timeout);
    let mut is_announced = false;
    loop {
        match builder.clone().connect().await {
            Err(error @ Error::Unreachable { .. }) if Instant::now() < deadline => {
                if !std::mem::replace(&mut is_announced, true) {
                    let (error, limit) = (printable(&error.to_string()), duration_text(connection.timeout));
                    let _ = writeln!(io::stderr(), "semel: {error}; trying for up to {limit} (--timeout)");
                }
                sleep(RETRY_DELAY).await;
            }
            connected => return connected,
        }
    }
}

/// For a service that may start before Semel. It warns at once if no node is there.
pub(crate) fn connect_lazy(builder: Builder) -> Result<Client, Error> {
    let client = builder.clone().connect_lazy()?;
    tokio::spawn(async move {
        if let Err(error @ Error::Unreachable { .. }) = builder.connect().await {
            tracing::warn!("{error}; trying again as needed. {START_A_NODE}");
        }
    });
    Ok(client)
}

pub(crate) fn millis(ms: u32) -> Duration {
    Duration::from_millis(ms.into())
}

/// Milliseconds as a flag takes them, such as `10m`.
pub(crate) fn duration_text(ms: u32) -> String {
    let units = [(3_600_000, "h"), (60_000, "m"), (1000, "s")];
    let (length, unit) =
        units.into_iter().find(|(length, _)| ms > 0 && ms.is_multiple_of(*length)).unwrap_or((1, "ms"));
    format!("{}{unit}", ms / length)
}

/// Makes a time-out tell how long the whole call has taken. The client reports only one of its tries.
pub(crate) fn since(started: Instant, mut error: Error) -> Error {
    if let Error::TimedOut { waited_ms } = &mut error {
        *waited_ms = u64::try_from(started.elapsed().as_millis()).unwrap_or(u64::MAX);
    }
    error
}

/// Gives an error of the client the message and exit status that it has in the other commands.
pub(crate) fn failure(error: Error) -> Failure {
    let text = printable(&error.to_string());
    match error {
        Error::Configuration { .. } => Failure::Usage(text),
        Error::Unreachable { .. } | Error::Lost { .. } | Error::TimedOut { .. } => Failure::Unreachable(text),
        error if error.code() == Some(Code::Unavailable) => Failure::Unreachable(text),
        Error::Refused(refusal) => {
            let problem =
                Json::object([("code", refusal.code.as_str().into()), ("detail", Json::from(&*refusal.detail))]);
            Failure::Refused { problem, as_json: false }
        }
        _ => Failure::Failed(anyhow::Error::msg(text)),
    }
}

/// SIGHUP. It no longer ends the process once this exists.
pub(crate) struct Hangups {
    signal: unix::Signal,
    had_terminal: bool,
}

impl Hangups {
    pub(crate) fn install() -> anyhow::Result<Self> {
        let signal = unix::signal(SignalKind::hangup()).context("could not handle SIGHUP")?;
        Ok(Self { signal, had_terminal: io::stderr().is_terminal() })
    }

    /// Reloads at each signal, and returns at the one that means that the terminal was closed.
    pub(crate) async fn reload_with(&mut self, reload: impl AsyncFn()) {
        while self.signal.recv().await.is_some() && io::stderr().is_terminal() == self.had_terminal {
            tracing::info!("SIGHUP: reloading files");
            reload().await;
        }
    }
}

/// SIGTERM and SIGINT. They no longer end the process once this exists.
pub(crate) struct StopSignals {
    terminate: unix::Signal,
    interrupt: unix::Signal,
}

impl StopSignals {
    pub(crate) fn install() -> anyhow::Result<Self> {
        Ok(Self {
            terminate: unix::signal(SignalKind::terminate()).context("could not handle SIGTERM")?,
            interrupt: unix::signal(SignalKind::interrupt()).context("could not handle SIGINT")?,
        })
    }

    pub(crate) async fn next(&mut self) -> Signal {
        tokio::select! {
            _ = self.terminate.recv() => Signal::TERM,
            _ = self.interrupt.recv() => Signal::INT,
        }
    }
}

//! The client library as the long-running commands use it: built from the connection flags.

use std::time::Duration;

use anyhow::Context;
use rustix::process::Signal;
use semel_client::{Builder, Error};
use semel_core::{json::Json, refusal::Code};
use tokio::signal::unix::{self, SignalKind};

use super::{args::Connection, failure::Failure, show::printable};

/// `--timeout 0s` means "do not retry", and one try still needs time.
const DEADLINE_MIN: Duration = Duration::from_secs(1);

pub(super) fn builder(connection: &Connection, tenant: Option<&str>) -> Result<Builder, Failure> {
    let builder = Builder::from_variables(|name| match name {
        "SEMEL_ENDPOINT" => Some(connection.urls().collect::<Vec<_>>().join(",")),
        "SEMEL_TOKEN" => connection.token.clone(),
        "SEMEL_TENANT" => tenant.map(str::to_owned),
        "SEMEL_CA" => connection.ca.clone(),
        "SEMEL_CERT" => connection.cert.clone(),
        "SEMEL_KEY" => connection.cert_key.clone(),
        _ => None,
    });
    let builder = builder.map_err(failure)?.deadline(millis(connection.timeout).max(DEADLINE_MIN));
    Ok(if connection.insecure_plaintext_clients { builder.insecure_plaintext() } else { builder })
}

pub(super) fn millis(ms: u32) -> Duration {
    Duration::from_millis(ms.into())
}

/// Gives an error of the client the message and exit status that it has in the other commands.
pub(super) fn failure(error: Error) -> Failure {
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

/// SIGTERM and SIGINT. They no longer end the process once this exists.
pub(super) struct StopSignals {
    terminate: unix::Signal,
    interrupt: unix::Signal,
}

impl StopSignals {
    pub(super) fn install() -> anyhow::Result<Self> {
        Ok(Self {
            terminate: unix::signal(SignalKind::terminate()).context("could not handle SIGTERM")?,
            interrupt: unix::signal(SignalKind::interrupt()).context("could not handle SIGINT")?,
        })
    }

    pub(super) async fn next(&mut self) -> Signal {
        tokio::select! {
            _ = self.terminate.recv() => Signal::TERM,
            _ = self.interrupt.recv() => Signal::INT,
        }
    }
}

//! `semel run`: runs a command at most once for a key.

mod job;
mod output;

use std::{
    ffi::OsString,
    io::{self, Write},
    os::unix::{ffi::OsStrExt, process::ExitStatusExt},
    time::Duration,
};

use anyhow::Context;
use clap::Args;
use semel_client::{Claim, Client, Done, Error, Operation, Verdict};
use semel_core::{fingerprint::Fingerprint, refusal::Code};
use semel_proto::v1;

use super::{
    args::{Connection, RecordName, duration_ms, duration_s, pair},
    client::{builder, failure, millis},
    failure::Failure,
    show::printable,
};

// Exit statuses, from sysexits.h and the shell.
const CONFLICT: i32 = 65;
const INDETERMINATE: i32 = 69;
const UNRECORDED: i32 = 74;
const IN_PROGRESS: i32 = 75;
const NOT_EXECUTABLE: i32 = 126;
const NOT_FOUND: i32 = 127;
const SIGNAL_BASE: i32 = 128;

#[derive(Debug, Args)]
#[command(mut_arg("json", |arg| arg.hide(true)), after_help = "Examples:
  semel run invoices 2030-01 -- ./send-invoices.sh
  semel run migrate 0042 --wait 10m --no-effect-status 3 -- ./migrate.sh 0042

If the command exits with 0, its output is recorded and later runs replay it. Any other end leaves the key \
indeterminate until it is resolved. The command receives SEMEL_DOWNSTREAM_KEY and SEMEL_FENCE.

Exit status: the command's own if it ran, otherwise
   0  it succeeded earlier
  65  the key was used for a different command
  69  an earlier run is indeterminate
  74  it succeeded, but that could not be recorded
  75  another run is in progress
  1, 2, 3 as in the other commands; it did not run")]
pub(super) struct Run {
    #[command(flatten)]
    record: RecordName,
    /// The command and its arguments. No shell is involved.
    #[arg(last = true, required = true, value_name = "COMMAND")]
    command: Vec<OsString>,
    /// Exit statuses that mean "nothing happened" and free the key. Comma-separated, or repeated.
    #[arg(long, value_name = "STATUS", value_delimiter = ',', value_parser = failure_status)]
    no_effect_status: Vec<i32>,
    /// If another run is in progress, wait this long for its result.
    #[arg(long, default_value = "0s", value_name = "DURATION", value_parser = duration_ms)]
    wait: u32,
    /// The lease, which is renewed while the command runs. If it lapses, the command is stopped. Default: the policy's.
    #[arg(long, value_name = "DURATION", value_parser = duration_ms)]
    lease: Option<u32>,
    /// How long the output is replayed. Default: the policy's.
    #[arg(long, value_name = "DURATION", value_parser = duration_s)]
    replay: Option<u32>,
    /// How long the key is remembered, and so can't run again. Default: the policy's (30d unless changed).
    #[arg(long, value_name = "DURATION", value_parser = duration_s)]
    evidence: Option<u32>,
    /// Compare runs by this text instead of their command line, if that differs between retries.
    #[arg(long, value_name = "TEXT")]
    identity: Option<String>,
    /// A label for operators and resolvers. Can be repeated.
    #[arg(long, value_name = "NAME=VALUE", value_parser = pair)]
    label: Vec<(String, String)>,
    #[command(flatten)]
    connection: Connection,
}

fn failure_status(text: &str) -> Result<i32, &'static str> {
    text.trim().parse().ok().filter(|status| (1..=255).contains(status)).ok_or("expected an exit status from 1 to 255")
}

/// Unlike `eprintln!`, this survives a closed pipe.
fn note(text: &str) {
    let _ = writeln!(io::stderr(), "semel: {}", printable(text));
}

/// Quotes a word for a command that the user can paste.
fn quoted(word: &str) -> String {
    let is_plain = !word.is_empty() && word.chars().all(|c| c.is_ascii_alphanumeric() || "._-/:".contains(c));
    if is_plain { word.to_owned() } else { format!("'{}'", word.replace('\'', r"'\''")) }
}

impl Run {
    pub(super) fn run(self) -> Result<(), Failure> {
        if self.connection.json {
            return Err(Failure::Usage("run prints the command's own output; for JSON use `semel get --json`".into()));
        }
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
        match runtime.context("could not start the async runtime")?.block_on(self.run_once())? {
            0 => Ok(()),
            status => std::process::exit(status),
        }
    }

    async fn run_once(&self) -> Result<i32, Failure> {
        let mut builder = builder(&self.connection, self.record.tenant.as_deref())?;
        if let Some(principal) = &self.record.principal {
            builder = builder.principal(principal);
        }
        let client = builder.connect().await.map_err(failure)?;
        let mut ran = None;
        let run = self.operation(&client).run(async |claim| {
            let (status, verdict) = self.execute(claim).await;
            ran = Some((status, claim.fence()));
            verdict
        });
        let result = run.await;
        match ran {
            Some((status, fence)) => Ok(self.after_running(&client, result, status, fence).await),
            None => self.without_running(result.map_err(failure)?),
        }
    }

    fn operation(&self, client: &Client) -> Operation {
        // Arguments can't contain NUL, so different command lines never join to the same bytes.
        let command_line = self.command.iter().map(|word| word.as_bytes()).collect::<Vec<_>>().join(&0);
        let mut operation = client
            .operation(&self.record.operation)
            .key(&self.record.key)
            .fingerprint(Fingerprint::raw(self.identity.as_ref().map_or(&command_line[..], String::as_bytes)))
            .labels(self.label.clone())
            .wait(millis(self.wait))
            .hold();
        if let Some(lease) = self.lease {
            operation = operation.lease(millis(lease));
        }
        if let Some(seconds) = self.replay {
            operation = operation.replay(Duration::from_secs(seconds.into()));
        }
        if let Some(seconds) = self.evidence {
            operation = operation.evidence(Duration::from_secs(seconds.into()));
        }
        operation
    }

    async fn execute(&self, claim: &Claim) -> (i32, Verdict) {
        let job = match job::Job::start(&self.command, claim).await {
            Ok(job) => job,
            Err(error) => {
                let status = if error.kind() == io::ErrorKind::NotFound { NOT_FOUND } else { NOT_EXECUTABLE };
                return (status, Verdict::no_effect(format!("could not start {}: {error}", self.command[0].display())));
            }
        };
        let (status, outcome) = job.finish(claim).await;
        match status.map(|status| (status.code(), status.signal().unwrap_or_default())) {
            Ok((Some(0), _)) => (0, outcome.into()),
            Ok((Some(code), _)) if self.no_effect_status.contains(&code) => {
                (code, Verdict::no_effect(format!("the command exited with status {code}, which means no effect")))
            }
            Ok((Some(code), _)) => (code, Verdict::unknown(format!("the command exited with status {code}"))),
            Ok((None, signal)) => {
                (SIGNAL_BASE + signal, Verdict::unknown(format!("the command was killed by signal {signal}")))
            }
            Err(error) => (INDETERMINATE, Verdict::unknown(format!("could not wait for the command: {error}"))),
        }
    }

    async fn after_running(&self, client: &Client, result: Result<Done, Error>, status: i32, fence: u64) -> i32 {
        match result {
            Ok(Done::Indeterminate(open)) => {
                note(&format!("{}; the key is now indeterminate", open.reason));
                self.explain_resolving();
            }
            Ok(_) => {}
            Err(Error::NoEffect { reason }) => note(&format!("{reason}; the key can run again")),
            Err(Error::Unrecorded { source, .. }) => {
                if source.code() != Some(Code::OutcomeTooLarge) || self.complete_empty(client, fence).await.is_err() {
                    note(&format!("the command succeeded, but that could not be recorded: {source}"));
                    self.explain_resolving();
                    return UNRECORDED;
                }
                note("recorded as done, but without the output: it exceeds the policy's outcome_bytes_max");
            }
            Err(error) => {
                note(&format!("the command had no effect, but the key could not be freed: {error}"));
                self.explain_resolving();
            }
        }
        status
    }

    async fn complete_empty(&self, client: &Client, fence: u64) -> Result<v1::OwnerAnswer, Error> {
        let RecordName { operation, key, .. } = self.record.clone();
        let record = Some(v1::RecordId { operation, key, ..v1::RecordId::default() });
        client.complete(v1::CompleteRequest { record, fence: Some(fence), outcome: Some(output::omitted()) }).await
    }

    fn without_running(&self, done: Done) -> Result<i32, Failure> {
        Ok(match done {
            Done::Ran(outcome) | Done::Replayed(outcome) => {
                output::replay(&outcome)
                    .context("the command succeeded earlier, but its output could not be written")?;
                0
            }
            Done::Expired(_) => {
                note("not run: it succeeded earlier, and its output is no longer stored");
                0
            }
            Done::Conflict(_) => {
                note("not run: conflict, this key was used for a different command; use a new key for a new job");
                CONFLICT
            }
            Done::InProgress(_) => {
                note("not run: another run is in progress; --wait DURATION waits for its result");
                IN_PROGRESS
            }
            Done::Indeterminate(open) => {
                note(&format!("not run: an earlier run is indeterminate ({})", open.reason));
                self.explain_resolving();
                INDETERMINATE
            }
        })
    }

    fn explain_resolving(&self) {
        let RecordName { operation, key, tenant, principal } = &self.record;
        let mut resolve = format!("semel resolve {} {}", quoted(operation), quoted(key));
        for (flag, value) in [("--tenant", tenant), ("--principal", principal)] {
            resolve.extend(value.as_ref().map(|value| format!(" {flag} {}", quoted(value))));
        }
        note(&format!("if it took effect: {resolve} --completed /dev/null --evidence TEXT"));
        note(&format!("if it did not:     {resolve} --no-effect --evidence TEXT"));
    }
}

//! `semel run`: runs a command at most once for a key.

pub(crate) mod channel;
mod input;
mod job;
mod output;
mod signals;
pub(crate) mod supervisor;
mod sys;
mod tree;

use std::{
    ffi::OsString,
    io::{self, Write},
    os::unix::{ffi::OsStrExt, process::ExitStatusExt},
    process::ExitStatus,
    time::{Duration, SystemTime},
};

use anyhow::Context;
use clap::Args;
use semel_client::{Claim, Client, Error, Former, Found, OnFailure, Operation};
use semel_core::{fingerprint::Fingerprint, limits::WINDOW_S_LIMIT, refusal::Code};
use semel_proto::v1;
use sha2::{Digest, Sha256};
use tokio::time::Instant;

use self::{
    input::Input,
    job::{End, Job},
    output::Recorded,
};
use crate::cli::shared::{
    args::{Connection, RecordName, duration_ms, duration_s, evidence_window_s, pair},
    client::{StopSignals, builder, connect, duration_text, failure, millis, since},
    failure::Failure,
    recovery::Recovery,
    show::printable,
    suggest,
};

// Exit statuses, from sysexits.h and the shell.
const CONFLICT: i32 = 65;
const HELD: i32 = 69;
const OUTPUT_INCOMPLETE: i32 = 73;
const UNRECORDED: i32 = 74;
const IN_PROGRESS: i32 = 75;
const NOT_EXECUTABLE: i32 = 126;
const NOT_FOUND: i32 = 127;
const SIGNAL_BASE: i32 = 128;

/// The fingerprint scheme of a command line with its standard input. Scheme 1 has only the command line.
const INPUT_SCHEME: u32 = 7;

/// How long a report is tried before the wait is announced and a signal can end it.
const REPORT_QUIETLY: Duration = Duration::from_secs(15);

#[derive(Debug, Args)]
#[command(mut_arg("json", |arg| arg.hide(true)))]
#[command(mut_arg("keep_request", |arg| arg.help("Store the command line and directory until the key is settled, for a resolver")))]
#[command(after_help = "Examples:
  semel run invoices 2030-01 -- ./send-invoices.sh
  semel run migrate 0042 --wait 10m --no-effect-status 3 -- ./migrate.sh 0042
  semel run sync 2030-01-31 --on-failure retry -- rsync -a data/ backup/

If the command exits with 0, its output is recorded and later runs replay it. After any other end its outcome is \
unknown, and the key is held unless --on-failure lets it run again. The command receives SEMEL_DOWNSTREAM_KEY, \
SEMEL_DOWNSTREAM_UUID, SEMEL_FENCE, SEMEL_ATTEMPT and SEMEL_RECOVERING.

Exit status: the command's own if it ran, otherwise
   0  it succeeded earlier
  65  the key was used for another command, or for input that may differ
  69  the key is held, because the outcome of an earlier run is unknown
  73  it succeeded, but its output is truncated or could not be written
  74  it succeeded, but that could not be recorded
  75  another run is in progress, or the next attempt is not due yet
  1, 2, 3 as in the other commands; it did not run")]
pub(crate) struct Run {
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
    /// The lease, which is renewed while the command runs. The command is stopped before it lapses. Default: the policy's.
    #[arg(long, value_name = "DURATION", value_parser = duration_ms)]
    lease: Option<u32>,
    /// If Semel is unavailable when the command ends, keep reporting its result for this long.
    #[arg(long, default_value = "10m", value_name = "DURATION", value_parser = duration_ms)]
    drain_timeout: u32,
    /// How long the output is replayed. Default: the policy's.
    #[arg(long, value_name = "DURATION", value_parser = duration_s)]
    replay: Option<u32>,
    /// How long the key is remembered, and so can't run again. Default: the longest that the policy allows (10 years unless changed).
    #[arg(long, value_name = "DURATION", value_parser = evidence_window_s)]
    evidence: Option<u32>,
    /// Compare runs by this text instead of their command line and standard input.
    #[arg(long, value_name = "TEXT")]
    identity: Option<String>,
    /// A label for operators and resolvers. Can be repeated.
    #[arg(long, value_name = "NAME=VALUE", value_parser = pair)]
    label: Vec<(String, String)>,
    /// A name that this operation had before. A key that ran under it does not run again. Can be repeated.
    #[arg(long, value_name = "OPERATION")]
    formerly: Vec<String>,
    #[command(flatten)]
    recovery: Recovery,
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

/// Returns the exit status. It is not 0, which would tell a script that the job has succeeded.
fn cancelled() -> i32 {
    note("not run: the key was cancelled, so this job never runs");
    1
}

fn uncompared_input() -> i32 {
    note(
        "not run: it succeeded earlier, but standard input can't be compared with that run's; give such a job its input \
         as a file or a checksum in --identity, or add </dev/null if the command reads none",
    );
    CONFLICT
}

/// The status as a shell reports it.
fn shell_status(status: ExitStatus) -> i32 {
    status.code().unwrap_or_else(|| SIGNAL_BASE + status.signal().unwrap_or_default())
}

/// The same for a command that was asked to stop, which never counts as a success.
fn stopped_status(status: ExitStatus, signal: i32) -> i32 {
    if status.success() { SIGNAL_BASE + signal } else { shell_status(status) }
}

impl Run {
    pub(crate) fn run(self) -> Result<(), Failure> {
        if self.connection.json {
            return Err(Failure::Usage("run prints the command's own output; for JSON use `semel get --json`".into()));
        }
        if self.recovery.on_failure == Some(OnFailure::Receipt) {
            let text = "--on-failure takes hold, resend or retry; receipts need the receipt helper of an SDK";
            return Err(Failure::Usage(text.into()));
        }
        self.recovery.validate()?;
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
        match runtime.context("could not start the async runtime")?.block_on(self.run_once())? {
            0 => Ok(()),
            status => std::process::exit(status),
        }
    }

    async fn run_once(&self) -> Result<i32, Failure> {
        let mut builder = builder(&self.connection, self.record.tenant.as_deref())?.report_deadline(REPORT_QUIETLY);
        if let Some(principal) = &self.record.principal {
            builder = builder.principal(principal);
        }
        let client = connect(builder, &self.connection).await.map_err(failure)?;
        let input = if self.identity.is_none() { Input::look().await } else { Input::default() };
        let (operation, started) = (self.operation(&client, input)?, Instant::now());
        let (record, found) = operation.claim_located().await.map_err(|error| failure(since(started, error)))?;
        Ok(match found {
            Found::New(claim) => return self.execute(&client, claim, input).await,
            Found::Completed(outcome) if input.may_differ(Some(&outcome)) => uncompared_input(),
            Found::Completed(outcome) => output::replay(&outcome),
            Found::Expired(expired) if expired.reason == "cancelled" => cancelled(),
            Found::Expired(_) if input.may_differ(None) => uncompared_input(),
            Found::Expired(_) => {
                note("not run: it succeeded earlier, and its output is no longer stored");
                0
            }
            Found::Conflict(_) => {
                note(
                    "not run: conflict, this key was used for a different command or standard input, which may have \
                     taken effect; use another key only for a job that should run as well, and add </dev/null if the \
                     command reads no input",
                );
                CONFLICT
            }
            Found::InProgress(_) => {
                note("not run: another run is in progress, or the next attempt is not due yet; --wait DURATION waits");
                IN_PROGRESS
            }
            Found::Indeterminate(open) => {
                note(&format!(
                    "not run: the key is held, because an earlier run's outcome is unknown ({})",
                    open.reason
                ));
                self.explain_settling(Some(&client), record).await;
                HELD
            }
        })
    }

    fn operation(&self, client: &Client, input: Input) -> Result<Operation, Failure> {
        // Arguments can't contain NUL, so different command lines never join to the same bytes.
        let command_line = self.command.iter().map(|word| word.as_bytes()).collect::<Vec<_>>().join(&0);
        let plain = Fingerprint::raw(self.identity.as_ref().map_or(&command_line[..], String::as_bytes));
        let mut operation = client
            .operation(&self.record.operation)
            .key(&self.record.key)
            // The policy shortens this to its maximum.
            .evidence(Duration::from_secs(self.evidence.unwrap_or(WINDOW_S_LIMIT).into()))
            .labels(self.label.clone())
            .wait(millis(self.wait));
        if let Some(lease) = self.lease {
            operation = operation.lease(millis(lease));
        }
        if let Some(seconds) = self.replay {
            operation = operation.replay(Duration::from_secs(seconds.into()));
        }
        if let Some(method) = self.recovery.on_failure {
            operation = operation.on_failure(method);
        }
        if let Some(seconds) = self.recovery.resend_for {
            operation = operation.resend_for(Duration::from_secs(seconds.into()));
        }
        if let Some(name) = self.recovery.service() {
            operation = operation.service(name);
        }
        if self.recovery.keep_request {
            operation = operation.keep_json(self.request()?);
        }
        if self.identity.is_some() {
            return Ok(self.formerly.iter().fold(operation.fingerprint(plain), Operation::formerly));
        }
        let both = [&plain.digest()[..], input.digest.as_ref().map_or(&[], |digest| digest)].concat();
        operation = operation.fingerprint(Fingerprint::new(INPUT_SCHEME, Sha256::digest(both).into()));
        if input.digest.is_none() {
            // This matches the command's record whatever its input was.
            return Ok(self.formerly.iter().fold(operation.fingerprint(plain), Operation::formerly));
        }
        // A former fingerprint matches only a record without the newer scheme, as those of releases up to 0.6.0 are.
        let older = |name: &String| Former::from(name).fingerprint(plain);
        operation = operation.formerly(older(&self.record.operation).keep_fingerprints(true));
        Ok(self.formerly.iter().map(older).fold(operation, Operation::formerly))
    }

    /// The request to keep, as JSON.
    fn request(&self) -> Result<String, Failure> {
        let directory = std::env::current_dir().context("could not read the working directory")?;
        let command: Option<Vec<_>> = self.command.iter().map(|word| word.to_str()).collect();
        let Some((command, directory)) = command.zip(directory.to_str()) else {
            return Err(Failure::Usage("--keep-request needs a command line and a directory in UTF-8".into()));
        };
        Ok(serde_json::json!({ "command": command, "directory": directory }).to_string())
    }

    async fn execute(&self, client: &Client, claim: Claim, input: Input) -> Result<i32, Failure> {
        if claim.recovering() && input.may_differ(None) {
            note("warning: standard input can't be compared with the earlier attempt's, and may differ");
        }
        let started = Instant::now();
        if let Err(error) = claim.begin().await.map_err(|error| since(started, error)) {
            if matches!(error, Error::Cancelled) {
                return Ok(cancelled());
            }
            self.release(client, claim, "the command was not started").await;
            return Err(failure(error));
        }
        let mut job = match Job::start(&self.command, &claim).await {
            Ok(job) => job,
            Err(error) => {
                return Ok(self
                    .fail(client, claim, End::NotStarted { not_found: false, error: error.to_string() })
                    .await);
            }
        };
        Ok(match job.finish(&claim).await {
            (End::Exited(status), recorded) if status.success() => {
                self.complete(client, claim, job, Recorded { outcome: input.mark(recorded.outcome), ..recorded }).await
            }
            (end, recorded) => {
                let status = self.fail(client, claim, end).await;
                if let Err(error) = recorded.written {
                    note(&format!("the command's output could not be written: {error}"));
                }
                status
            }
        })
    }

    async fn complete(&self, client: &Client, claim: Claim, job: Job, recorded: Recorded) -> i32 {
        let (method, stop) = (claim.on_failure(), StopSignals::install().ok());
        let (record, started) = (claim.record(), Instant::now());
        let result = claim.complete_or(recorded.outcome, output::omitted).await;
        let is_too_large = matches!(result, Ok(false));
        if let Err(Error::Unrecorded { source, .. }) = result {
            self.drain(client, stop).await;
            let backlog = client.backlog();
            if backlog.outcomes_recorded == 0 {
                let why = match backlog.outcomes_refused {
                    0 => since(started, *source).to_string(),
                    _ => "the key has since been resolved, run again or lost in a restore".to_owned(),
                };
                let reason = format!("the command succeeded, but that could not be recorded: {why}");
                self.explain_failure(&reason, method, None, record).await;
                return UNRECORDED;
            }
        }
        job.detach().await;
        if is_too_large {
            note("recorded as done, but without the output: it exceeds the policy's outcome_bytes_max");
        }
        output::exit_status(recorded.written)
    }

    /// Waits for a queued report until the drain time-out or a signal. Returns whether there was one and it was answered.
    async fn drain(&self, client: &Client, stop: Option<StopSignals>) -> bool {
        if client.backlog().reports == 0 {
            return false;
        }
        let limit = duration_text(self.drain_timeout);
        note(&format!("the result is not recorded yet; trying for up to {limit} (--drain-timeout)"));
        tokio::select! {
            is_drained = client.close_within(millis(self.drain_timeout)) => is_drained,
            Some(_) = async { Some(stop?.next().await) } => false,
        }
    }

    /// Reports a command that did not succeed, once its processes are gone. Returns the exit status.
    async fn fail(&self, client: &Client, claim: Claim, end: End) -> i32 {
        // The lapse of the lease has the same result as the report, so a run that was told to stop does not wait for it.
        let stop = matches!(end, End::Exited(_)).then(|| StopSignals::install().ok());
        let (status, reason) = match end {
            End::NotStarted { not_found, error } => {
                self.release(client, claim, &format!("could not start {}: {error}", self.command[0].display())).await;
                return if not_found { NOT_FOUND } else { NOT_EXECUTABLE };
            }
            End::Exited(status) => match (shell_status(status), status.signal()) {
                (code, None) if self.no_effect_status.contains(&code) => {
                    self.release(
                        client,
                        claim,
                        &format!("the command exited with status {code}, which means no effect"),
                    )
                    .await;
                    return code;
                }
                (code, None) => (code, format!("the command exited with status {code}")),
                (code, Some(signal)) => (code, format!("the command was killed by signal {signal}")),
            },
            End::Interrupted(status, signal) => {
                (stopped_status(status, signal), format!("the command was interrupted by signal {signal}"))
            }
            End::LeaseLost(status) => (
                stopped_status(status, libc::SIGTERM),
                "the command was stopped because its lease could not be renewed (a longer --lease outlasts outages)"
                    .into(),
            ),
            End::SupervisorLost => {
                (SIGNAL_BASE + libc::SIGKILL, "the command was killed because its supervisor process died".into())
            }
        };
        let (method, record) = (claim.on_failure(), claim.record());
        let reported =
            if tree::IS_COMPLETE { claim.fail(&reason).await } else { claim.suspend_in_flight(&reason).await };
        if let Some(stop) = stop {
            self.drain(client, stop).await;
        }
        match reported {
            Err(error) if error.code() == Some(Code::StaleFence) => {
                note(&format!("{reason}; the key has since been resolved or run again"));
            }
            _ => self.explain_failure(&reason, method, reported.is_ok().then_some(client), record).await,
        }
        status
    }

    async fn release(&self, client: &Client, claim: Claim, reason: &str) {
        let (recovering, method, record) = (claim.recovering(), claim.on_failure(), claim.record());
        let (stop, started) = (StopSignals::install().ok(), Instant::now());
        let released = claim.release(reason).await.map_err(|error| since(started, error));
        let is_late = self.drain(client, stop).await;
        match released {
            Err(_) if is_late => note(&format!("{reason}; Semel has been told")),
            Ok(()) if recovering => {
                let reason = format!("{reason}, but an earlier run may have acted");
                self.explain_failure(&reason, method, Some(client), record).await;
            }
            Ok(()) => note(&format!("{reason}; the key can run again")),
            Err(error) => {
                note(&format!("{reason}, but the key could not be freed: {error}"));
                self.explain_settling(None, record).await;
            }
        }
    }

    async fn explain_failure(
        &self,
        reason: &str,
        method: Option<OnFailure>,
        client: Option<&Client>,
        record: v1::RecordId,
    ) {
        if let Some(method) = method.filter(|method| *method != OnFailure::Hold) {
            note(&format!("{reason}; the same command may run again (on_failure is {method})"));
        } else {
            note(&format!("{reason}; its outcome is unknown, so the key is held"));
            self.explain_settling(client, record).await;
        }
    }

    /// Suggests both verdicts. They carry the record's version, so that one from an old log can't settle a later run.
    /// `client` is None if Semel has just failed to respond.
    async fn explain_settling(&self, client: Option<&Client>, record: v1::RecordId) {
        // With --formerly, the record may have another name than the one that was given.
        let (operation, key) = (record.operation.clone(), record.key.clone());
        let name = RecordName { operation, key, ..self.record.clone() };
        let command = |verb, flags: &str| suggest::about(verb, &name, flags, &self.connection);
        let request = v1::GetRequest { record: Some(record), ..v1::GetRequest::default() };
        let found = async { client?.get(request).await.ok() }.await;
        let Some(held) = found.filter(|found| found.state() == v1::State::Indeterminate) else {
            return note(&format!("to see how to settle it: {}", command("get", "")));
        };
        let resolve = |verdict| command("resolve", &format!(" --version {} {verdict}", held.version));
        let completed = resolve("--completed - --evidence 'it took effect'");
        note(&format!("if it took effect, store what later runs print: echo done | {completed}"));
        let until = held.may_act_until.and_then(|until| SystemTime::try_from(until).ok());
        let left = until.and_then(|until| until.duration_since(SystemTime::now()).ok());
        let when = left.map(|left| format!(" in {} s", left.as_secs() + 1)).unwrap_or_default();
        note(&format!("if it did not, free the key{when}: {}", resolve("--no-effect --evidence 'it had no effect'")));
    }
}

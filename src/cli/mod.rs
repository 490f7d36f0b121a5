//! The command line: one binary that is the node and its tools.
//!
//! This file lists the commands and dispatches to them. A command's code is in the folder of the heading under which
//! `semel --help` shows it, and that folder's `mod.rs` names the file.
//!
//! | folder | heading | for example |
//! | --- | --- | --- |
//! | `protect` | Protect an application | `dev`, `proxy`, `run` |
//! | `settle` | Find and settle requests | `find`, `list`, `resolve`, `reconcile` |
//! | `operate` | Run a cluster | `setup`, `serve`, `doctor`, `backup` |
//! | `access` | Control access and encryption | `token`, `certs`, `keys` |
//! | `by_hand` | Work a key by hand | `claim`, `complete`, `investigate` |
//! | `tools` | Other tools | `verify`, `inspect`, `bench` |
//!
//! `shared` has what several groups use. Most commands send HTTP/JSON to a node, as any other client does
//! (`shared::call`), and print its answer for a person (`shared::show`), or unchanged with `--json`. A command that
//! fails returns a `shared::failure::Failure`, which decides the exit status.
//!
//! To add a command, give it a variant of `Command`, an arm in `Command::run` and a place in `help::GROUPS`. If it has many
//! flags, name the everyday ones in `help::EVERYDAY_FLAGS`.

mod access;
mod by_hand;
mod help;
mod operate;
mod protect;
mod settle;
mod shared;
#[cfg(test)]
mod tests;
mod tools;

use std::{io, process::ExitCode};

use clap::{CommandFactory, FromArgMatches, Parser, Subcommand};

use self::{
    access::{audit, certs, keys, tenant, token},
    by_hand::{claim, investigate},
    operate::{backup, cluster, doctor, health, maintain, node, policy, restore, setup},
    protect::{crash_test, dev, proxy, run},
    settle::{forget, reconcile, records, resolve, steer, support, wake},
    shared::{failure::Failure, given::Given, variables},
    tools::{bench, conformance, fingerprint, inspect, man, verify},
};

/// Make retries safe: a replicated idempotency store.
#[derive(Debug, Parser)]
#[command(name = "semel", version, max_term_width = 100, after_help = EXIT_STATUS)]
struct Cli {
    #[command(subcommand)]
    command: Command,
}

const EXIT_STATUS: &str =
    "Exit status: 0 success, 1 refused or failed (see stderr), 2 invalid usage, 3 Semel is unreachable.";

#[derive(Debug, Subcommand)]
enum Command {
    /// Start a local node or cluster for development, with no configuration.
    Dev(dev::Dev),
    /// Write the certificates, keys, tokens and configuration of a new cluster.
    Setup(setup::Setup),
    /// Start a production node from a configuration file or environment variables.
    Serve(node::Serve),
    /// Run a reverse proxy that makes an API safe to retry with the Idempotency-Key header.
    Proxy(proxy::Proxy),
    /// Run a command at most once for a key, and replay its output afterwards.
    Run(run::Run),
    /// Settle unknown outcomes automatically, by asking a resolver or a receipts table.
    Reconcile(reconcile::Reconcile),
    /// Test how any HTTP endpoint handles the Idempotency-Key header.
    Conformance(conformance::Conformance),
    /// Kill your application throughout a request, and check that each effect happens once.
    CrashTest(crash_test::CrashTest),
    /// Create a cluster, change its members or show its status.
    #[command(subcommand)]
    Cluster(cluster::ClusterCommand),
    /// Check a cluster for problems, and say what to do about them.
    Doctor(doctor::Doctor),
    /// Do a node's periodic work: check it, send notifications, verify the backup and export the audit log.
    Maintain(maintain::Maintain),
    /// Probe one node for liveness or readiness.
    Health(health::Health),
    /// Claim a key. Exits with 0 for every answer, including `conflict` and `in_progress`.
    Claim(claim::Claim),
    /// Mark a staged claim as begun, just before its effect starts.
    Begin(claim::Begin),
    /// Extend the lease of a claim.
    Renew(claim::Renew),
    /// Save a recovery point for a later attempt or a resolver.
    Checkpoint(claim::Checkpoint),
    /// Record the outcome of a claim. Returns once it is durable.
    Complete(claim::Complete),
    /// Free a claimed key because nothing happened.
    Release(claim::Release),
    /// Mark an outcome as unknown. The claim's --on-failure decides whether the key can run again.
    Suspend(claim::Suspend),
    /// Find a request by an order number, a provider's id, a key or a downstream key.
    Find(support::Find),
    /// Tell what has become of a key, without running it.
    Status(support::Status),
    /// Make sure that a key's request never runs, or tell what has already happened.
    Cancel(support::Cancel),
    /// Read a record without claiming it.
    Get(records::Get),
    /// List, count or export records.
    List(records::List),
    /// Show the history of a record, oldest first.
    History(records::History),
    /// Reserve a held request, so that nobody else settles it meanwhile.
    Investigate(investigate::Investigate),
    /// Settle a held request by hand, or many from a file.
    Resolve(Box<resolve::Resolve>),
    /// Let a call go on that was stopped, is overdue or has diverged, or retry its optional steps.
    #[command(after_help = steer::CONTINUE_HELP)]
    Continue(steer::Continue),
    /// Hold a call of a durable function, so that no further step starts.
    #[command(after_help = steer::STOP_HELP)]
    Stop(steer::Steer),
    /// Make calls that wait for an outcome look again now.
    Wake(wake::Wake),
    /// Erase a stored outcome early. The key still can't run again within its evidence window.
    Forget(forget::Forget),
    /// Show or change the limits and defaults of a tenant or operation.
    #[command(subcommand)]
    Policy(policy::PolicyCommand),
    /// Create, list and revoke access tokens, and check JWTs.
    #[command(subcommand)]
    Token(token::TokenCommand),
    /// Read the audit log.
    #[command(subcommand)]
    Audit(audit::AuditCommand),
    /// Generate TLS certificates for a CA, nodes and clients.
    Certs(certs::Certs),
    /// Manage the keys for encryption at rest.
    #[command(subcommand)]
    Keys(keys::KeysCommand),
    /// Delete a tenant permanently by destroying its encryption keys.
    #[command(subcommand)]
    Tenant(tenant::TenantCommand),
    /// Back up a running cluster or a stopped node to a directory or S3.
    Backup(backup::Backup),
    /// Create a new cluster from a backup.
    Restore(restore::Restore),
    /// Check the integrity of a backup or of a stopped node's data directory.
    Verify(verify::Verify),
    /// Show what a stopped node's data directory contains.
    Inspect(inspect::Inspect),
    /// Print the fingerprint of a request, or show where two requests differ.
    Fingerprint(fingerprint::Fingerprint),
    /// Benchmark a running cluster.
    Bench(bench::Bench),
    /// Write the man pages.
    #[command(hide = true)]
    Man(man::Man),
    /// Print a shell completion script.
    #[command(after_help = "Example: semel completions bash > /etc/bash_completion.d/semel")]
    Completions {
        /// The shell.
        shell: clap_complete::Shell,
    },
}

/// `println!` and `eprintln!` panic once their reader has left, as `head` does. End as other commands do then, with the status of SIGPIPE.
fn end_quietly_at_a_closed_pipe() {
    let report = std::panic::take_hook();
    std::panic::set_hook(Box::new(move |panic| {
        let message = panic.payload_as_str().unwrap_or_default();
        if message.starts_with("failed printing to std") && message.contains("Broken pipe") {
            std::process::exit(128 + libc::SIGPIPE);
        }
        report(panic);
    }));
}

/// Does what the command line says.
pub fn run() -> ExitCode {
    end_quietly_at_a_closed_pipe();
    if let Some(status) = run::supervisor::run_if_requested() {
        return status;
    }
    let matches = help::matches(|| variables::checked(Cli::command()));
    let cli = Cli::from_arg_matches(&matches).unwrap_or_else(|error| error.exit());
    let given = Given::of(&matches);
    match given.check().and_then(|()| cli.command.run()) {
        Ok(()) => ExitCode::SUCCESS,
        Err(failure) => failure.report(&given),
    }
}

impl Command {
    fn run(self) -> Result<(), Failure> {
        match self {
            Command::Dev(command) => command.run(),
            Command::Setup(command) => command.run(),
            Command::Serve(command) => command.run(),
            Command::Proxy(command) => command.run(),
            Command::Run(command) => command.run(),
            Command::Reconcile(command) => command.run(),
            Command::Bench(command) => command.run(),
            Command::Conformance(command) => command.run(),
            Command::CrashTest(command) => command.run(),
            Command::Cluster(command) => command.run(),
            Command::Doctor(command) => command.run(),
            Command::Maintain(command) => command.run(),
            Command::Health(command) => command.run(),
            Command::Man(command) => command.run(Cli::command()),
            Command::Claim(command) => command.run(),
            Command::Begin(command) => command.run(),
            Command::Renew(command) => command.run(),
            Command::Checkpoint(command) => command.run(),
            Command::Complete(command) => command.run(),
            Command::Release(command) => command.run(),
            Command::Suspend(command) => command.run(),
            Command::Find(command) => command.run(),
            Command::Status(command) => command.run(),
            Command::Cancel(command) => command.run(),
            Command::Get(command) => command.run(),
            Command::List(command) => command.run(),
            Command::History(command) => command.run(),
            Command::Investigate(command) => command.run(),
            Command::Resolve(command) => command.run(),
            Command::Continue(command) => command.run(),
            Command::Stop(command) => command.stop(),
            Command::Wake(command) => command.run(),
            Command::Forget(command) => command.run(),
            Command::Policy(command) => command.run(),
            Command::Token(command) => command.run(),
            Command::Audit(command) => command.run(),
            Command::Certs(command) => command.run(),
            Command::Keys(command) => command.run(),
            Command::Tenant(command) => command.run(),
            Command::Backup(command) => command.run(),
            Command::Restore(command) => command.run(),
            Command::Verify(command) => command.run(),
            Command::Inspect(command) => command.run(),
            Command::Fingerprint(command) => command.run(),
            Command::Completions { shell } => {
                // Written by itself, it panics at a closed pipe.
                let mut script = Vec::new();
                clap_complete::generate(shell, &mut Cli::command(), "semel", &mut script);
                match io::Write::write_all(&mut io::stdout(), &script) {
                    Err(error) if error.kind() != io::ErrorKind::BrokenPipe => Err(anyhow::Error::from(error).into()),
                    _ => Ok(()),
                }
            }
        }
    }
}

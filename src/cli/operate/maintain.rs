//! `semel maintain`: one round of a node's periodic work. A systemd timer or a single node runs it every minute.
//!
//! `daily` verifies the backup and exports the audit logs, `notice` decides which findings are news, `held` names
//! the requests in them, and `notifier` delivers them. The saved state only prevents repeats, so losing it is harmless.

mod audit;
mod daily;
mod held;
mod notice;
mod notifier;

use std::{
    fs::{self, File},
    io::{self, IsTerminal},
    path::{Path, PathBuf},
    thread,
    time::{Duration, Instant},
};

use anyhow::Context;
use clap::Args;
use daily::{Daily, LastRun};
use notice::{Notice, Sent};
pub(crate) use notifier::Notifier;
use semel_node::config::{
    Environment, Overrides, Source,
    settings::{ListenerTlsSettings, Settings},
};
use semel_runtime::clock::{Clock, SystemClock};
use semel_storage::encryption::key_file::write_private;
use serde::{Deserialize, Serialize};

use super::{
    doctor::{Check, Doctor, Finding, Row, Status},
    node::single,
    setup,
};
use crate::cli::shared::{
    args::{Connection, url},
    call::Node,
    failure::Failure,
    show,
};

/// The time between two checks.
pub(crate) const INTERVAL: Duration = Duration::from_secs(60);
/// An outage is reported once it has lasted this long, so that a restart or an election wakes nobody.
const OUTAGE_MIN: Duration = Duration::from_secs(15);
const RECHECK_PAUSE: Duration = Duration::from_secs(1);
const JOB_POLL: Duration = Duration::from_millis(50);
const STATE: &str = "state.json";

#[derive(Debug, Args)]
#[command(
    mut_arg("admin_endpoint", |arg| arg.default_value("").hide_default_value(true).help("URL of this node's admin port. Default: from its configuration")),
    mut_arg("endpoint", |arg| arg.help("URL of this node's client port. Default: from its configuration")),
    mut_arg("token", |arg| arg.help("Token with the `cluster` permission, or @FILE. Default: one from the node's token file")),
    mut_arg("ca", |arg| arg.help("CA bundle for verifying the node (PEM). Default: clients-ca.pem beside its certificate")),
    mut_arg("skip", |arg| arg.env("SEMEL_MAINTAIN_SKIP")),
    mut_arg("expiry_warning", |arg| arg.default_value("28d")),
    mut_arg("max_indeterminate_age", |arg| arg.default_value("5m")),
    after_help = "Example:
  semel maintain --config /etc/semel/semel.toml --notify 'mail -s Semel root'

Hosts of `semel setup` and `semel serve --single-node` run this every minute. It runs `semel doctor`, and sends a \
message when the problems change, and daily while one lasts. Once a day it verifies the continuous backup and exports \
the audit logs to it. A working follower leaves all of that to the leader. Exit status 1 means that a message could not \
be sent."
)]
pub(crate) struct Maintain {
    /// The node's configuration file. Its variables are read too.
    #[arg(long, env = "SEMEL_CONFIG", value_name = "FILE")]
    config: Option<PathBuf>,
    /// Directory that remembers what was done and sent. Each node needs its own.
    #[arg(long, default_value = "./semel-maintain", value_name = "DIR")]
    state_dir: PathBuf,
    /// Shell command that reads each message from standard input, or a URL that gets it as {"text": ...}.
    #[arg(long, env = "SEMEL_NOTIFY", hide_env_values = true, value_name = "COMMAND|URL")]
    notify: Option<String>,
    #[command(flatten)]
    doctor: Doctor,
}

#[derive(Default, Serialize, Deserialize)]
struct State {
    daily: Option<LastRun>,
    sent: Option<Sent>,
}

/// The node that is maintained.
struct Target {
    settings: Settings,
    admin: Connection,
    client: Connection,
}

impl Target {
    /// Its role, if it is ready.
    fn role(&self) -> Option<String> {
        let node = Node::of(&self.admin).ok()?;
        node.get_text("/readyz").ok()?;
        Some(show::member(&node.get("/v1/status").ok()?.json, "role"))
    }
}

impl Maintain {
    pub(crate) fn run(mut self) -> Result<(), Failure> {
        single::end_with_node();
        // It reads every open record, and what it finds can wait for whoever deploys.
        self.doctor.skip(Check::Upgrade);
        let result = self.round();
        notifier::wait_for_deliveries();
        result
    }

    fn round(&self) -> Result<(), Failure> {
        let notifier = self.notify.as_deref().map(Notifier::parse).transpose()?;
        let _lock = self.lock()?;
        let saved = fs::read(self.state_dir.join(STATE)).ok();
        let mut state: State = saved.and_then(|bytes| serde_json::from_slice(&bytes).ok()).unwrap_or_default();
        let target = match self.target() {
            Ok(target) => target,
            Err(failure) => {
                self.report(&Notice::new("Semel", vec![unchecked(&failure)]), None, notifier.as_ref(), &mut state)?;
                return Err(failure);
            }
        };
        let role = target.role();
        if role.as_deref().is_some_and(|role| role != "leader") {
            state.daily = None;
            return self.report_ends(&target, notifier.as_ref(), &mut state);
        }
        let check =
            |state: &mut State| self.report(&self.check(&target, state), Some(&target), notifier.as_ref(), state);
        let is_due = state.daily.as_ref().is_none_or(|last| last.is_due(SystemClock::default().wall()));
        if role.as_deref() == Some("leader")
            && is_due
            && let Some(daily) = Daily::of(&target)
        {
            // A run that exhausts the memory must not be repeated every minute, or go unreported.
            let previous = state.daily.replace(LastRun::interrupted());
            self.save(&state);
            let last = run_beside(&daily, || {
                let notice = self.check(&target, &State { daily: previous.clone(), sent: state.sent.clone() });
                // A message that fails here is sent again by the next check.
                let _ = self.report(&notice, Some(&target), notifier.as_ref(), &mut state);
            });
            state.daily = Some(last);
            self.save(&state);
        }
        check(&mut state)
    }

    /// A follower reports only that a problem which it has reported has ended. The leader sends all other news.
    fn report_ends(&self, target: &Target, notifier: Option<&Notifier>, state: &mut State) -> Result<(), Failure> {
        let Some(before) = state.sent.clone().filter(Sent::has_problems) else { return Ok(()) };
        let notice = self.check(target, state);
        if notice.lacks_problem_of(&before) {
            self.report(&notice, Some(target), notifier, state)?;
            state.sent.iter_mut().for_each(|sent| sent.keep_problems_of(&before));
            self.save(state);
        }
        Ok(())
    }

    fn lock(&self) -> anyhow::Result<File> {
        let directory = fs::create_dir_all(&self.state_dir).and_then(|()| File::open(&self.state_dir));
        let directory = directory.with_context(|| format!("--state-dir {}", self.state_dir.display()))?;
        directory.try_lock().context("another `semel maintain` is using --state-dir")?;
        Ok(directory)
    }

    /// A full disk must not keep the message about it from being sent.
    fn save(&self, state: &State) {
        let path = self.state_dir.join(STATE);
        if let Err(error) = write_private(&path, &serde_json::to_vec(state).expect("the state is plain data")) {
            eprintln!("semel: could not write {}, so messages will be repeated: {error}", path.display());
        }
    }

    fn target(&self) -> Result<Target, Failure> {
        let source = self.config.as_deref().map_or_else(|| Ok(Source::default()), Source::read)?;
        let settings = Environment::new(std::env::vars_os()).resolve(source, Overrides::default())?.settings().clone();
        let (mut admin, endpoint) = self.doctor.connection();
        if admin.endpoint.is_empty() {
            admin.endpoint = local_url(&settings.admin_listen, &settings.tls.admin);
        }
        admin.insecure_plaintext_clients |= settings.tls.admin.insecure_plaintext;
        if admin.ca.is_none() {
            admin.ca = [&settings.tls.admin, &settings.tls.client].into_iter().find_map(authority);
        }
        if let (None, Some(path)) = (&admin.token, &settings.auth.token_file) {
            admin.token = Some(setup::maintenance_token(path)?);
        }
        let endpoint = endpoint.map_or_else(|| local_url(&settings.listen, &settings.tls.client), str::to_owned);
        Ok(Target { client: Connection { endpoint, ..admin.clone() }, admin, settings })
    }

    fn check(&self, target: &Target, state: &State) -> Notice {
        let sender = format!("Semel (cluster {}, node {})", target.settings.cluster_name, target.settings.node_id);
        let (started, mut must_announce) = (Instant::now(), io::stderr().is_terminal());
        loop {
            let mut rows = match self.doctor.examine(target.admin.clone(), Some(&target.client.endpoint)) {
                Ok(report) => report.rows,
                Err(failure) => vec![unchecked(&failure)],
            };
            let may_pass = rows.iter().any(|row| matches!(row.finding.status, Status::Unknown | Status::Critical));
            rows.extend(
                state.daily.as_ref().filter(|_| target.settings.backup.url.is_some()).and_then(LastRun::problem),
            );
            let notice = Notice::new(&sender, rows);
            if !may_pass || !notice.differs_from(state.sent.as_ref()) || started.elapsed() >= OUTAGE_MIN {
                return notice;
            }
            if std::mem::take(&mut must_announce) {
                eprintln!("{}\nChecking again for up to {} s, in case that passes.", notice.text, OUTAGE_MIN.as_secs());
            }
            thread::sleep(RECHECK_PAUSE);
        }
    }

    fn report(
        &self,
        notice: &Notice,
        target: Option<&Target>,
        notifier: Option<&Notifier>,
        state: &mut State,
    ) -> Result<(), Failure> {
        let sent = notice.sent(SystemClock::default().wall(), self.notify.as_deref());
        if !sent.is_due_after(state.sent.as_ref()) {
            if state.sent.as_mut().is_some_and(|last| last.follow(&sent)) {
                self.save(state);
            }
            return Ok(());
        }
        let is_json = self.doctor.connection().0.json;
        println!("{}", if is_json { show::json(&notifier::json(&notice.text)) } else { notice.text.clone() });
        if let Some(notifier) = notifier {
            // Labels and keys go to the recipient only, and not to the log.
            let names = target.filter(|_| notice.has_held_requests()).map(held::paragraph).unwrap_or_default();
            notifier
                .send(&format!("{}{names}", notice.text))
                .context("could not send the message; the next run tries again")?;
        }
        state.sent = Some(sent);
        self.save(state);
        Ok(())
    }
}

/// Keeps checking while the daily job runs, because a large backup takes long to read.
fn run_beside(daily: &Daily<'_>, mut check: impl FnMut()) -> LastRun {
    thread::scope(|scope| {
        let (job, mut checked) = (scope.spawn(|| daily.run()), Instant::now());
        while !job.is_finished() {
            thread::sleep(JOB_POLL);
            if checked.elapsed() >= INTERVAL {
                check();
                checked = Instant::now();
            }
        }
        job.join().unwrap_or_else(|_| LastRun::interrupted())
    })
}

fn unchecked(failure: &Failure) -> Row {
    let summary = format!("nothing could be checked: {}", failure.summary());
    Row { check: Check::Nodes, finding: Finding::new(Status::Critical, summary, "Correct the node's configuration.") }
}

/// The CA bundle that `semel setup` and `semel certs` put beside a node's certificate.
fn authority(tls: &ListenerTlsSettings) -> Option<String> {
    let path = Path::new(tls.cert.as_ref()?).with_file_name("clients-ca.pem");
    path.is_file().then(|| path.display().to_string())
}

/// The certificates of `semel setup` name `localhost`, but no loopback address.
fn local_url(listen: &str, tls: &ListenerTlsSettings) -> String {
    let local = semel_node::local_address(listen);
    match local.rsplit_once(':') {
        Some((_, port)) if tls.cert.is_some() && local != listen => format!("https://localhost:{port}"),
        _ => url(&local, tls.cert.is_some()),
    }
}

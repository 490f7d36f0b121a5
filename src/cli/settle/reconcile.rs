//! `semel reconcile`: settles unknown outcomes by asking a resolver.

mod exec;
mod metrics;
mod mysql;
mod postgres;

use std::{
    convert::Infallible,
    io::{self, Write},
    sync::{Arc, OnceLock},
    time::Duration,
};

use anyhow::{Context, anyhow};
use clap::{ArgGroup, Args};
use futures_util::TryFutureExt;
use rustix::process::Signal;
use semel_client::{
    check_service,
    receipts::Receipts,
    resolver::{HttpResolver, Options, Report, Resolver, Secret, Settler},
};
use semel_core::{
    id::{Operation, Tenant},
    json::Json,
    limits,
};
use semel_records::data::SERVICES_MAX;
use semel_runtime::tls::Trust;

use self::{exec::ExecResolver, metrics::ReconcileMetrics, mysql::MysqlResolver, postgres::PostgresResolver};
use crate::cli::{
    operate::node,
    shared::{
        args::{Connection, duration_ms, local_actor, read_input},
        client::{Hangups, Restores, StopSignals, builder, connect, connect_lazy, failure, millis, read_pem},
        failure::Failure,
        logging,
        logging::{Format, LogFlags},
        show,
        show::printable,
        systemd,
    },
};

const CONCURRENCY_MAX: i64 = 1024;
/// The default where each question takes a process or a database connection.
const CONCURRENCY_COSTLY: usize = 8;
/// How often the totals are logged while they change.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(5);
/// After SIGTERM, the time for recording the last answers.
const DRAIN_MARGIN: Duration = Duration::from_secs(5);

#[derive(Debug, Args)]
#[command(group = ArgGroup::new("resolver").required(true), after_help = r#"Examples:
  semel reconcile --service checkout --url http://127.0.0.1:3000/resolve \
      --secret @resolver.secret
  semel reconcile --operation charge --exec ./find-charge.sh --dry-run
  semel reconcile --operation order.create \
      --postgres postgresql://shop@localhost/shop

A resolver receives the record as JSON and answers with one of:
  {"verdict": "completed", "evidence": "...",
   "outcome": {"status": 201, "body_text": "..."}}
  {"verdict": "no_effect", "evidence": "..."}
  {"verdict": "unknown"}

Anything else counts as unknown and is asked again later. no_effect counts only if the question was asked after the request could no longer take effect. It is safe to run several reconcilers and to kill them at any time. The token needs the reconcile permission, and read_outcomes to pass kept requests on."#)]
pub(crate) struct Reconcile {
    /// POST each question to this URL.
    #[arg(long, group = "resolver")]
    url: Option<String>,
    /// Run this shell command for each question, with JSON on its standard input and output.
    #[arg(long, group = "resolver", value_name = "COMMAND")]
    exec: Option<String>,
    /// Answer from the receipts table of this PostgreSQL database. Needs --operation. Reads PGPASSWORD.
    #[arg(long, group = "resolver", value_name = "URL|@FILE")]
    postgres: Option<String>,
    /// Answer from the receipts table of this MySQL or MariaDB database. Needs --operation. Reads MYSQL_PWD.
    #[arg(long, group = "resolver", value_name = "URL|@FILE")]
    mysql: Option<String>,
    /// Settle only this operation. Can be repeated. This or --service is required.
    #[arg(long, value_name = "OP", value_parser = Operation::parse)]
    operation: Vec<Operation>,
    /// Settle only this service's records. Can be repeated; a trailing * matches any suffix. Default: records without a
    /// service, and those of proxies that have no name configured.
    #[arg(long, env = "SEMEL_SERVICE", value_name = "NAME", value_parser = service)]
    service: Vec<String>,
    /// Also settle records without a service. With a database, a missing receipt then also frees records that declared
    /// no on_failure: use it only if all their attempts wrote receipts.
    #[arg(long)]
    adopt: bool,
    /// Never let the resolver send a request again: resend_ms_left is always 0.
    #[arg(long)]
    no_resend: bool,
    /// The tenant. Default: the token's, or `default` without authentication.
    #[arg(long, env = "SEMEL_TENANT")]
    tenant: Option<String>,
    /// Ask once about every unknown outcome, print the results and exit.
    #[arg(long)]
    once: bool,
    /// Like --once, but change no record.
    #[arg(long)]
    dry_run: bool,
    /// With --url: sign each question with this secret, as in Standard Webhooks.
    #[arg(long, env = "SEMEL_RESOLVER_SECRET", value_name = "SECRET|@FILE", hide_env_values = true)]
    secret: Option<String>,
    /// With --postgres or --mysql: the receipts table.
    #[arg(long, default_value = "semel_receipts", value_name = "NAME", conflicts_with_all = ["url", "exec"])]
    table: String,
    /// CA bundle (PEM) for verifying the resolver or the database. Default: the system's root certificates.
    #[arg(long, value_name = "FILE", conflicts_with = "exec")]
    resolver_ca: Option<String>,
    /// Time limit for one question.
    #[arg(long, default_value = "10s", value_name = "DURATION", value_parser = positive_ms)]
    resolver_timeout: u32,
    /// How many questions to ask at once. Default: 32 with --url, otherwise 8.
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u16).range(1..=CONCURRENCY_MAX))]
    concurrency: Option<u16>,
    /// Most repeated questions per second that settle nothing. New records are not delayed. Default: 10.
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..), conflicts_with_all = ["once", "dry_run"])]
    rate: Option<u32>,
    /// Skip records whose outcome has been unknown for less than this.
    #[arg(long, default_value = "0s", value_name = "DURATION", value_parser = duration_ms)]
    older_than: u32,
    /// Longest delay between two questions about one record. The shortest is 1s.
    #[arg(long, default_value = "5m", value_name = "DURATION", value_parser = positive_ms)]
    max_backoff: u32,
    /// The name in the records' history. Default: the local user. With a token, the token is recorded.
    #[arg(long, value_name = "NAME", value_parser = actor)]
    actor: Option<String>,
    /// Serve Prometheus metrics at http://HOST:PORT/metrics.
    #[arg(long, value_name = "HOST:PORT", conflicts_with_all = ["once", "dry_run"])]
    metrics_listen: Option<String>,
    #[command(flatten)]
    restores: Restores,
    #[command(flatten)]
    log: LogFlags,
    #[command(flatten)]
    connection: Connection,
}

fn positive_ms(text: &str) -> Result<u32, String> {
    Some(duration_ms(text)?).filter(|ms| *ms > 0).ok_or_else(|| "it must be longer than 0, such as 10s".to_owned())
}

fn service(text: &str) -> Result<String, semel_client::Error> {
    let pattern = text.trim();
    let stem = pattern.strip_suffix('*').unwrap_or(pattern);
    if !stem.is_empty() {
        check_service(stem)?;
    }
    Ok(pattern.to_owned())
}

fn actor(text: &str) -> Result<String, String> {
    let max = limits::ACTOR_BYTES_MAX;
    let is_valid = !text.trim().is_empty() && text.len() <= max && !text.contains(char::is_control);
    is_valid.then(|| text.to_owned()).ok_or_else(|| format!("it must be 1 to {max} bytes of printable text"))
}

fn invalid<E: ToString>(flag: &'static str) -> impl Fn(E) -> Failure {
    move |problem| Failure::Usage(format!("{flag}: {}", printable(&problem.to_string())))
}

impl Reconcile {
    pub(crate) fn run(self) -> Result<(), Failure> {
        logging::init("warn,semel=info", self.log.format());
        node::open_many_files();
        let runtime = tokio::runtime::Runtime::new().context("could not start the async runtime")?;
        // Dropping the runtime cancels the open questions, which kills their commands.
        runtime.block_on(async {
            let (stop, mut hangups, settler) = (StopSignals::install()?, Hangups::install()?, OnceLock::new());
            tokio::select! {
                result = self.reconcile(&settler) => return result,
                () = self.drain_at(stop, &settler) => {}
                // The token, the secret and the certificates are read again whenever they are used.
                () = hangups.reload_with(async || {}) => {}
            }
            if self.is_once() { Err(anyhow!("interrupted").into()) } else { Ok(()) }
        })
    }

    /// Returns at Ctrl-C, or once the questions that were open at SIGTERM are settled.
    async fn drain_at(&self, mut stop: StopSignals, settler: &OnceLock<Settler>) {
        if stop.next().await == Signal::TERM
            && let Some(settler) = settler.get()
        {
            systemd::stopping();
            match tokio::time::timeout(millis(self.resolver_timeout) + DRAIN_MARGIN, settler.pause()).await {
                // It stays paused until the process exits.
                Ok(paused) => std::mem::forget(paused),
                Err(_) => tracing::warn!("some answers were not recorded; the next reconciler asks again"),
            }
        }
    }

    /// The flag that names a database, and its value.
    fn database(&self) -> Option<(&'static str, &str)> {
        Some("--postgres").zip(self.postgres.as_deref()).or(Some("--mysql").zip(self.mysql.as_deref()))
    }

    fn is_once(&self) -> bool {
        self.once || self.dry_run
    }

    async fn reconcile(&self, started: &OnceLock<Settler>) -> Result<(), Failure> {
        let tenant = self.tenant.as_deref().filter(|tenant| !tenant.is_empty());
        tenant.map(Tenant::parse).transpose().map_err(invalid("--tenant"))?;
        if self.service.len() + usize::from(self.adopt) > SERVICES_MAX {
            return Err(invalid("--service")(format!(
                "at most {SERVICES_MAX} are allowed, counting --adopt; use a trailing *"
            )));
        }
        // An empty SEMEL_SERVICE counts as unset.
        let services = if self.service == [""] { Vec::new() } else { self.service.clone() };
        let resolver = self.resolver().await?;
        if services.is_empty() && self.operation.is_empty() {
            return Err(Failure::Usage(
                "say which records this resolver knows: add --service NAME or --operation OP. It would answer no_effect \
                 for any other job, which would then run twice"
                    .into(),
            ));
        }
        let builder = builder(&self.connection, tenant)?.follow_restores(self.restores.follow_restores);
        let client = if self.is_once() { connect(builder, &self.connection).await } else { connect_lazy(builder) };
        let metrics = ReconcileMetrics::zeroed();
        let settler = Settler::new(&client.map_err(failure)?, resolver, self.options(Arc::clone(&metrics)));
        let mut settler = settler.services(services, self.adopt).resend(!self.no_resend && self.database().is_none());
        if let Some(rate) = self.rate {
            settler = settler.rate(rate);
        }
        let settler = started.get_or_init(|| settler);
        if self.is_once() {
            settler.run_once().await.map_err(failure)?;
            let note = if self.dry_run { " (dry run: nothing was changed)" } else { "" };
            match self.log.format() {
                Format::Json => tracing::info!("{}{note}", metrics.totals()),
                Format::Text => eprintln!("semel reconcile: {}{note}", metrics.totals()),
            }
            return match metrics.errors() {
                0 => Ok(()),
                errors => Err(anyhow!("could not update {errors} record(s); run the command again").into()),
            };
        }
        let server = match &self.metrics_listen {
            Some(address) => Some(metrics::Server::start(address, Arc::clone(&metrics)).await?),
            None => None,
        };
        if self.log.format() == Format::Json {
            let metrics = server.as_ref().map(|server| tracing::field::display(server.address));
            tracing::info!(endpoint = self.connection.endpoint, metrics, "settling unknown outcomes");
        } else {
            eprintln!("semel reconcile: settling unknown outcomes at {}", self.connection.endpoint);
            if let Some(server) = &server {
                eprintln!("  metrics    http://{}/metrics", server.address);
            }
            eprintln!("Ctrl-C stops it.");
        }
        tokio::select! {
            Err(error) = settler.run_reporting(|open| metrics.listed(open)) => Err(failure(error)),
            never = systemd::supervise("settling unknown outcomes", async || {}) => match never {},
            never = log_progress(&metrics) => match never {},
        }
    }

    async fn resolver(&self) -> Result<Arc<dyn Resolver>, Failure> {
        let trust = match &self.resolver_ca {
            Some(path) => {
                let pem = if path == "-" { read_input(path)?.into() } else { read_pem(path.as_ref())? };
                Some(Trust::renewing(Some(pem), None).map_err(invalid("--resolver-ca"))?)
            }
            None => None,
        };
        if let Some(url) = &self.url {
            let secret = self.secret.as_deref().map(Secret::parse).transpose().map_err(invalid("--secret"))?;
            return Ok(Arc::new(HttpResolver::new(url, secret, trust).map_err(invalid("--url"))?));
        }
        let Some((flag, database)) = self.database() else {
            return Ok(Arc::new(
                ExecResolver::new(self.exec.as_deref().unwrap_or_default()).map_err(invalid("--exec"))?,
            ));
        };
        if self.operation.is_empty() {
            return Err(invalid(flag)(
                "name each operation that writes receipts to this table with --operation; any other has no receipt \
                 there even when it took effect, and would run twice",
            ));
        }
        let limit = millis(self.resolver_timeout);
        let (checked, resolver): (_, Arc<dyn Resolver>) = if self.mysql.is_some() {
            let receipts = Receipts::new(&self.table).map_err(failure)?.adopt(self.adopt);
            let resolver =
                MysqlResolver::new(database, &self.table, receipts, self.resolver_ca.as_deref(), self.dry_run)?;
            (tokio::time::timeout(limit, resolver.check().map_err(|error| error.to_string())).await, Arc::new(resolver))
        } else {
            let resolver = PostgresResolver::new(database, &self.table, self.adopt, trust, self.dry_run)?;
            (tokio::time::timeout(limit, resolver.check()).await, Arc::new(resolver))
        };
        let checked = checked.unwrap_or_else(|_| Err("the database did not respond in time".to_owned()));
        checked.map_err(|problem| anyhow!("{flag}: {}", printable(&problem)))?;
        Ok(resolver)
    }

    fn options(&self, metrics: Arc<ReconcileMetrics>) -> Options {
        let defaults = Options::default();
        let concurrency = if self.url.is_some() { defaults.concurrency } else { CONCURRENCY_COSTLY };
        let (as_json, is_once) = (self.connection.json, self.is_once());
        let observer = move |report: &Report| {
            metrics.observe(report);
            // Keys stay out of a service's log unless they are asked for.
            if as_json || is_once {
                // A closed pipe is no reason to stop settling.
                let _ = writeln!(io::stdout(), "{}", line(report, as_json));
            }
        };
        Options {
            actor: self.actor.clone().unwrap_or_else(local_actor),
            operations: self.operation.iter().map(|operation| operation.as_str().to_owned()).collect(),
            timeout: millis(self.resolver_timeout),
            concurrency: self.concurrency.map_or(concurrency, usize::from),
            older_than: millis(self.older_than),
            backoff_max: millis(self.max_backoff),
            dry_run: self.dry_run,
            observer: Some(Arc::new(observer)),
            ..defaults
        }
    }
}

fn line(report: &Report, as_json: bool) -> String {
    let (id, result) = (&report.record, metrics::result_name(report));
    let detail = report.result.as_ref().map_or_else(ToString::to_string, |_| report.detail.clone());
    if !as_json {
        return printable(format!("{result:<15}  {}  {}  {detail}", id.operation, id.key).trim_end());
    }
    let record =
        [("tenant", id.tenant()), ("principal", id.principal()), ("operation", &id.operation), ("key", &id.key)];
    let record = Json::object(record.map(|(name, value)| (name, value.into())));
    show::json(&Json::object([("record", record), ("result", result.into()), ("detail", detail.into())]).to_text())
}

async fn log_progress(metrics: &ReconcileMetrics) -> Infallible {
    let mut logged = metrics.totals();
    loop {
        tokio::time::sleep(PROGRESS_INTERVAL).await;
        let totals = metrics.totals();
        if totals != logged {
            tracing::info!("since the start: {totals}");
            logged = totals;
        }
    }
}

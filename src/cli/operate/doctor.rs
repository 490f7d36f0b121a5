//! `semel doctor`: checks a cluster and says what to do.
//!
//! `survey` collects what every node reports, and each other module turns a part of that into findings.
//! Missing data is a finding of its own, and never passes a check.

mod authorities;
mod callers;
mod copies;
mod finding;
mod gauges;
mod hung;
mod membership;
mod samples;
mod survey;
mod tokens;
mod topology;
mod upgrade;

use std::io::{self, Write};

use clap::{Args, ValueEnum};
pub(crate) use finding::{Finding, Status};
pub(crate) use samples::Samples;
use semel_runtime::clock::{Clock, SystemClock};
use serde::Serialize;
use survey::Survey;

use crate::cli::shared::{
    args::{AdminConnection, Connection, duration_s},
    failure::Failure,
    show,
};

const TIMEOUT_MS_DEFAULT: u32 = 5000;

#[derive(Debug, Args)]
#[command(
    mut_arg("timeout", |arg| arg.help("How long to wait for each response. Default: 5s")),
    mut_arg("admin_endpoint", |arg| arg.help("Admin URLs of one or more nodes, separated by commas. They name the others")),
    after_help = "Examples:
  semel doctor
  semel doctor --admin-endpoint node-1:7173,node-2:7173,node-3:7173 \\
      --ca clients-ca.pem --token @admin.token
  semel doctor --proxy proxy-1:9173,proxy-2:9173
  semel doctor --skip backup,tokens --json

Changes nothing, and works without a quorum. Exit status: 0 if every check passed, 1 if one failed or could not be \
made, 3 if no node responded."
)]
pub(crate) struct Doctor {
    /// Checks to leave out, separated by commas.
    #[arg(long, value_name = "CHECK", value_delimiter = ',')]
    skip: Vec<Check>,
    /// Also check these proxies: their --metrics-listen addresses, separated by commas.
    #[arg(long, value_name = "HOST:PORT", value_delimiter = ',')]
    proxy: Vec<String>,
    /// Warn about certificates and tokens that expire within this time.
    #[arg(long, default_value = "14d", value_name = "DURATION", value_parser = duration_s)]
    expiry_warning: u32,
    /// Warn about requests that have needed a person, and running calls that have made no progress, for longer than this.
    #[arg(long, default_value = "15m", value_name = "DURATION", value_parser = duration_s)]
    max_indeterminate_age: u32,
    /// Fail if the continuous backup is further behind than this.
    #[arg(long, default_value = "1m", value_name = "DURATION", value_parser = duration_s)]
    max_backup_age: u32,
    /// Warn about members that are more log entries behind than this.
    #[arg(long, default_value_t = 10_000, value_name = "N")]
    max_lag: u32,
    /// URL of a client port, for listing tokens. Default: the members' advertised addresses.
    #[arg(long, env = "SEMEL_ENDPOINT", value_name = "URL")]
    endpoint: Option<String>,
    #[command(flatten)]
    connection: AdminConnection,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, ValueEnum)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Check {
    Quorum,
    Nodes,
    Callers,
    Proxy,
    Lag,
    Network,
    Zones,
    Recovery,
    Clocks,
    Disks,
    Certificates,
    Tokens,
    Copies,
    Issuers,
    Backup,
    // Scripts know it by its old name, which it keeps in JSON.
    #[value(name = "held", alias = "indeterminate")]
    Indeterminate,
    Upgrade,
}

#[derive(Serialize)]
pub(crate) struct Row {
    pub(crate) check: Check,
    #[serde(flatten)]
    pub(crate) finding: Finding,
}

pub(crate) struct Report {
    pub(crate) rows: Vec<Row>,
    has_response: bool,
}

impl Doctor {
    /// The admin port and the client port that the flags name.
    pub(crate) fn connection(&self) -> (Connection, Option<&str>) {
        (self.connection.clone().connection_for(TIMEOUT_MS_DEFAULT), self.endpoint.as_deref())
    }

    pub(crate) fn skip(&mut self, check: Check) {
        self.skip.push(check);
    }

    pub(crate) fn examine(&self, admin: Connection, endpoint: Option<&str>) -> Result<Report, Failure> {
        let proxies = callers::Proxy::all(&self.proxy)?;
        let survey = Survey::take(admin)?;
        let rows = |&check| {
            self.findings(check, &survey, &proxies, endpoint).into_iter().map(move |finding| Row { check, finding })
        };
        let rows = Check::value_variants().iter().flat_map(rows).collect();
        Ok(Report { rows, has_response: survey.nodes.iter().any(|node| node.responds) })
    }

    pub(crate) fn run(self) -> Result<(), Failure> {
        let (connection, endpoint) = self.connection();
        let Report { rows, has_response } = self.examine(connection.clone(), endpoint)?;
        let status = rows.iter().map(|row| row.finding.status).fold(Status::Ok, Ord::max);
        let report = match connection.json {
            true => show::json(&serde_json::json!({"status": status, "findings": rows}).to_string()),
            false => text(&rows),
        };
        // A closed pipe does not change the result.
        let _ = writeln!(io::stdout(), "{report}");
        match status {
            _ if !has_response => Err(Failure::Unreachable("no node responded".into())),
            Status::Ok => Ok(()),
            _ => Err(Failure::Differ),
        }
    }

    fn findings(
        &self,
        check: Check,
        survey: &Survey,
        proxies: &[callers::Proxy],
        endpoint: Option<&str>,
    ) -> Vec<Finding> {
        let now = SystemClock::default().wall();
        match check {
            _ if self.skip.contains(&check) => vec![Finding::skipped()],
            Check::Quorum => vec![membership::quorum(survey)],
            Check::Nodes => membership::nodes(survey),
            Check::Callers => callers::of_cluster(survey),
            Check::Proxy => callers::of_proxies(proxies, survey, now, self.expiry_warning.into()),
            Check::Lag => gauges::lag(survey, self.max_lag.into()),
            Check::Network => topology::network(survey),
            Check::Zones => topology::zones(survey),
            Check::Recovery => gauges::recovery(survey),
            Check::Clocks => gauges::clocks(survey),
            Check::Disks => gauges::disks(survey),
            Check::Certificates => {
                let (mut found, expiry) = (authorities::check(survey), self.expiry_warning.into());
                let is_fine = found.is_empty();
                let expiries = gauges::certificates(survey, now, expiry).into_iter();
                found.extend(expiries.filter(|finding| is_fine || finding.status != Status::Ok));
                found
            }
            Check::Tokens => tokens::check(survey, endpoint, now, self.expiry_warning),
            Check::Copies => copies::check(survey),
            Check::Issuers => gauges::issuers(survey),
            Check::Backup => gauges::backup(survey, self.max_backup_age.into()),
            Check::Indeterminate => {
                let mut found = gauges::indeterminate(survey, self.max_indeterminate_age.into());
                found.extend(hung::check(survey, self.max_indeterminate_age));
                found
            }
            Check::Upgrade => upgrade::check(survey),
        }
    }
}

pub(crate) fn text(rows: &[Row]) -> String {
    let mut text = String::new();
    for (at, Row { check, finding }) in rows.iter().enumerate() {
        let status = format!("{:?}", finding.status).to_lowercase();
        let check = check.to_possible_value().expect("every check can be skipped");
        let check = check.get_name();
        text += &format!("{status:8}  {check:13}  {}\n", show::printable(&finding.summary));
        let is_repeated = rows.get(at + 1).is_some_and(|next| next.finding.advice == finding.advice);
        if let Some(advice) = finding.advice.as_ref().filter(|_| !is_repeated) {
            text += &format!("{:25}-> {}\n", "", show::printable(advice));
        }
    }
    let count = |status| rows.iter().filter(|row| row.finding.status == status).count();
    let [critical, warning, unknown] = [Status::Critical, Status::Warning, Status::Unknown].map(count);
    text + &format!("\n{critical} critical, {warning} warning, {unknown} unknown")
}

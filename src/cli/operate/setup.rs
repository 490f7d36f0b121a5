//! `semel setup`: writes the certificates, keys, tokens and configuration of a cluster.
//!
//! The flags become a `Plan`, which is saved for `--renew`. This file creates the originals that every cluster has.
//! `hosts` or `kubernetes` copies them for the nodes, and `copies` decides which copies a renewal may overwrite.

mod backup;
mod certificates;
mod copies;
mod directory;
mod first_start;
mod hosts;
mod kubernetes;
mod maintenance;
mod tokens;
mod zones;

use std::path::{Path, PathBuf};

use anyhow::{Context, Result, anyhow};
use backup::{Backup, BackupFlags};
use certificates::Authorities;
use clap::{ArgGroup, Args};
use copies::{Copies, HISTORY};
use directory::Directory;
use hosts::Hosts;
use kubernetes::{Release, ReleaseFlags};
use semel_api::auth::TokenFile;
use semel_core::id::Tenant;
use semel_storage::encryption::key_file;
use serde::{Deserialize, Serialize};
pub(crate) use tokens::{listing_tokens, maintenance_token};
use zones::{ZoneFlags, Zones};

use super::maintain::Notifier;
use crate::cli::{
    access::certs::cluster_name,
    shared::{failure::Failure, show::printable},
};

const PLAN: &str = "setup.json";
const DEFAULT_OUT: &str = "semel-cluster";
pub(crate) const SEAL_KEYS: &str = "seal.keys";
pub(crate) const TOKENS: &str = "tokens.toml";
const ADMIN_TOKEN: &str = "admin.token";
const VERSIONS_SCRIPT: (&str, &str) = ("versions.sh", include_str!("setup/versions.sh"));

#[derive(Debug, Args)]
#[command(
    group(ArgGroup::new("target").required(true).multiple(true).args(["hosts", "kubernetes", "renew"])),
    after_help = "Examples:
  # one host, as root; then: sh /etc/semel/setup/start
  semel setup --hosts 10.0.0.1 --out /etc/semel/setup --copy-credentials \\
      --backup s3://backups/semel --keyring s3://keyrings/semel \\
      --notify 'mail -s Semel ops@example.com'
  semel setup --hosts 10.0.0.1,10.0.0.2,10.0.0.3 --copy-credentials \\
      --backup s3://backups/semel --keyring s3://keyrings/semel
  semel setup --kubernetes semel --image registry.example/semel --no-backup
  semel setup --renew

Turns on TLS, authentication and encryption at rest, and prints the commands that start and initialize the cluster. \
To change keys, tokens or S3 credentials later, edit seal.keys, tokens.toml or semel.env in the directory and pass \
--renew. It contacts nothing."
)]
pub(crate) struct Setup {
    /// The directory. Default: semel-cluster, or with --renew the one whose admin.env is in use.
    #[arg(long, value_name = "DIR")]
    out: Option<PathBuf>,
    /// Names or IP addresses of the nodes, separated by commas. Ids count from 1, or write ID=HOST.
    #[arg(long, alias = "host", value_name = "HOST", num_args = 1.., conflicts_with = "ReleaseFlags")]
    hosts: Vec<String>,
    #[command(flatten)]
    zone_flags: ZoneFlags,
    /// Listen on IPv6. The default if a host is an IPv6 address.
    #[arg(long)]
    ipv6: bool,
    /// Name of the cluster, used in certificates.
    #[arg(long, default_value = "semel", value_name = "NAME", value_parser = cluster_name)]
    cluster_name: String,
    /// Tenant of the application's tokens.
    #[arg(long, default_value = "default")]
    tenant: String,
    /// Validity of the certificates in days. Default: 90, or as before with --renew.
    #[arg(long, value_parser = clap::value_parser!(u32).range(1..=3650))]
    days: Option<u32>,
    /// Shell command or webhook URL that the hosts tell when a request needs a person, or another check fails.
    #[arg(long, value_name = "COMMAND|URL", conflicts_with = "kubernetes")]
    notify: Option<String>,
    /// Issue new certificates, and update the nodes' copies of keys and tokens. --hosts or --replicas changes the nodes.
    #[arg(long, conflicts_with_all = [
        "ipv6", "cluster_name", "tenant", "kubernetes", "image", "release", "cluster_domain", "backup", "keyring",
        "no_backup", "copy_credentials",
    ])]
    renew: bool,
    /// Print the result as JSON.
    #[arg(long)]
    json: bool,
    #[command(flatten, next_help_heading = "Backup")]
    backup_flags: BackupFlags,
    #[command(flatten, next_help_heading = "Kubernetes")]
    release_flags: ReleaseFlags,
}

/// The contents of `setup.json`. It holds no secret, and later releases must read it.
#[derive(Clone, Serialize, Deserialize)]
struct Plan {
    cluster_name: String,
    days: u32,
    ipv6: bool,
    backup: Option<Backup>,
    target: Target,
    #[serde(default)]
    zones: Zones,
}

#[derive(Clone, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
enum Target {
    Hosts(Hosts),
    Kubernetes(Release),
}

/// What a run leaves for its user to do.
#[derive(Default)]
struct Report {
    next: Vec<String>,
    notes: Vec<String>,
    conflicts: Vec<String>,
}

impl Plan {
    /// `previous` is the saved plan of a renewal, and `out` the directory as a shell word.
    fn write(&self, directory: &Directory, previous: Option<&Plan>, out: &str, notify: Option<&str>) -> Result<Report> {
        let (authorities, mut copies) = (Authorities::read(directory, self)?, Copies::open(directory)?);
        if let Some(recipient) = notify {
            maintenance::set_recipient(directory, recipient)?;
        }
        let has_recipient = maintenance::has_recipient(directory)?;
        if self.hosts().is_some() && !has_recipient {
            copies.notes.push(format!(
                "without Prometheus, nobody hears of a held request; add `semel setup --renew --out {out} --notify COMMAND`"
            ));
        }
        tokens::add_missing(&mut copies, has_recipient && self.hosts().is_some())?;
        tokens::update_files(&mut copies, matches!(self.target, Target::Kubernetes(_)))?;
        certificates::update_bundle(&mut copies, "clients", certificates::APP_BUNDLE)?;
        directory.replace("app/app.env", &self.app_variables())?;
        let next = match &self.target {
            Target::Hosts(hosts) => {
                hosts.write(&mut copies, self, previous, &authorities)?;
                hosts.next_steps(out, self.backup.as_ref(), previous.and_then(Plan::hosts))
            }
            Target::Kubernetes(release) => {
                release.write(&mut copies, self, previous, &authorities)?;
                release.next_steps(out, previous.is_some())
            }
        };
        directory.replace(HISTORY, &copies.history)?;
        directory.replace(PLAN, &(serde_json::to_string_pretty(self)? + "\n"))?;
        Ok(Report { next, notes: copies.notes, conflicts: copies.conflicts })
    }

    /// Unquoted, so that a shell, systemd, Docker and kubectl all read the same values.
    fn app_variables(&self) -> String {
        let endpoints = match &self.target {
            Target::Hosts(hosts) => hosts.endpoints(7171),
            Target::Kubernetes(release) => release.endpoints(),
        };
        format!(
            "# Your application's environment. The paths are relative to its working directory.
# `semel setup --renew` replaces this file.
SEMEL_ENDPOINT={endpoints}
SEMEL_CA=app/clients-ca.pem
SEMEL_TOKEN=@app/claim.token
SEMEL_FOLLOW_RESTORES=true
"
        )
    }

    fn hosts(&self) -> Option<&Hosts> {
        if let Target::Hosts(hosts) = &self.target { Some(hosts) } else { None }
    }
}

impl Setup {
    pub(crate) fn run(self) -> Result<(), Failure> {
        self.notify.as_deref().map(Notifier::parse).transpose()?;
        let out = self.directory();
        let path = out.to_string_lossy();
        let word = shell_path(&path);
        let (plan, Report { next, notes, conflicts }) =
            if self.renew { self.renew(&out, &word)? } else { self.create(&out, &word)? };
        if self.json {
            println!("{}", serde_json::json!({"path": path, "next": next}));
        } else {
            println!("Wrote {path}. Keep a private copy: without {SEAL_KEYS}, neither disks nor backups can be read.");
            if self.renew {
                println!("Refresh that copy now: an old one has deleted tokens and lacks new keys.");
            }
            let renewal = match maintenance::is_resident(&word) {
                true => "a timer renews this host's every week".to_owned(),
                false => format!("`semel setup --renew --out {word}` issues new ones"),
            };
            println!("The certificates last {} days; {renewal}.", plan.days);
            println!("Give your application the directory {word}/app, and the variables in its app.env.");
            println!("\nNext:\n  {}", next.join("\n  "));
        }
        notes.iter().for_each(|note| eprintln!("semel: {}", printable(note)));
        if conflicts.is_empty() {
            return Ok(());
        }
        let text =
            "these copies were edited, so they were not updated; correct that and renew again before you install";
        Err(anyhow!("{text}:\n{}", conflicts.join("\n")).into())
    }

    fn directory(&self) -> PathBuf {
        let in_use = || directory_of(std::env::var("SEMEL_CA").ok()?.trim());
        let in_use = in_use().filter(|_| self.renew && !Path::new(DEFAULT_OUT).exists());
        self.out.clone().or(in_use).unwrap_or_else(|| DEFAULT_OUT.into())
    }

    fn create(&self, out: &Path, word: &str) -> Result<(Plan, Report), Failure> {
        let target = match self.release_flags.check().map_err(usage)? {
            Some(release) => Target::Kubernetes(release),
            None => Target::Hosts(Hosts::parse(&self.hosts).map_err(usage)?),
        };
        let is_chart = matches!(target, Target::Kubernetes(_));
        let tenant = Tenant::parse(self.tenant.trim()).context("--tenant").map_err(usage)?;
        let backup = self.backup_flags.check(is_chart).map_err(usage)?;
        let credentials = self.backup_flags.credentials().map_err(usage)?;
        let days = self.days.unwrap_or(90);
        let mut zones = Zones::default();
        zones.update(&self.zone_flags, &self.hosts).map_err(usage)?;
        let plan = Plan { cluster_name: self.cluster_name.clone(), days, ipv6: self.ipv6, backup, target, zones };
        let mut report = Report::default();
        Directory::create(out, |directory| {
            Authorities::create(directory, &plan)?;
            key_file::generate(&directory.path(SEAL_KEYS), None)?;
            tokens::create(directory, &tenant, is_chart)?;
            directory.add("app/proxy.toml", include_str!("setup/proxy.toml"))?;
            directory.add(backup::CREDENTIALS, &credentials)?;
            report = plan.write(directory, None, word, self.notify.as_deref())?;
            Ok(())
        })?;
        if let Err(error) = first_start::permit(&Directory::open(out), &plan) {
            report.notes.push(format!("{error:#}; after `start`, create the cluster with `sh {word}/init`"));
        }
        Ok((plan, report))
    }

    fn renew(&self, out: &Path, word: &str) -> Result<(Plan, Report), Failure> {
        let directory = Directory::open(out);
        let saved = directory.read(PLAN).context("--renew needs the --out directory of an earlier `semel setup`")?;
        let previous: Plan = serde_json::from_str(&saved).context(PLAN)?;
        if self.notify.is_some() && previous.hosts().is_none() {
            return Err(Failure::Usage("--notify is for hosts; on Kubernetes, use the Prometheus alerts".into()));
        }
        let mut plan = previous.clone();
        plan.days = self.days.unwrap_or(plan.days);
        match (&mut plan.target, &self.hosts[..], self.release_flags.replicas) {
            (_, [], None) => {}
            (Target::Hosts(hosts), list, None) => hosts.change(list).map_err(usage)?,
            (Target::Kubernetes(release), [], Some(replicas)) => release.replicas = replicas,
            (Target::Hosts(_), ..) => return Err(Failure::Usage("this cluster takes --hosts, not --replicas".into())),
            _ => return Err(Failure::Usage("this cluster takes --replicas, not --hosts".into())),
        }
        plan.zones.update(&self.zone_flags, &self.hosts).map_err(usage)?;
        first_start::forbid_unless_permitted(&directory, &plan)?;
        let report = plan.write(&directory, Some(&previous), word, self.notify.as_deref())?;
        Ok((plan, report))
    }
}

/// The setup directory that a CA file belongs to, as when `admin.env` is in use.
pub(crate) fn directory_of(ca: &str) -> Option<PathBuf> {
    let ca = std::path::absolute(ca).ok().filter(|ca| ca.ends_with("ca/clients-ca.pem"))?;
    Some(ca.parent()?.parent()?.to_owned()).filter(|directory| directory.join(PLAN).is_file())
}

/// The token file of that directory and its digest. Without a history, the file may never have been the one source.
pub(crate) fn current_tokens(ca: &str) -> Option<(PathBuf, String)> {
    let path = directory_of(ca).filter(|directory| directory.join(HISTORY).exists())?.join(TOKENS);
    let digest = TokenFile::read(&path, 1).ok()?.summary().to_owned();
    Some((path, digest))
}

pub(crate) fn renew_advice(directory: &Path) -> String {
    format!(
        "run `semel setup --renew --out {}` and the commands that it prints.",
        shell_path(&directory.to_string_lossy())
    )
}

/// A sentence to follow [`renew_advice`], because a plain `install` keeps a copy that it did not write.
pub(crate) fn overwrite_advice(directory: &Path) -> String {
    // Only a directory for Kubernetes has the script at its top.
    let script = directory.join("install");
    let command = if script.exists() {
        format!("`sh {} --force`", shell_path(&script.to_string_lossy()))
    } else {
        "`sudo sh node-N/install --force` on that host".to_owned()
    };
    format!(" If `install` keeps a node's copy, overwrite it and any other edited file with {command}.")
}

/// The names of the hosts' directories, including those of hosts that have left the list.
pub(crate) fn node_directories(directory: &Path) -> Result<Vec<String>> {
    let mut names = Vec::new();
    for entry in std::fs::read_dir(directory).with_context(|| directory.display().to_string())? {
        let name = entry?.file_name().to_string_lossy().into_owned();
        if name.strip_prefix("node-").is_some_and(|id| id.parse::<u64>().is_ok()) && directory.join(&name).is_dir() {
            names.push(name);
        }
    }
    names.sort();
    Ok(names)
}

fn usage(error: anyhow::Error) -> Failure {
    Failure::Usage(format!("{error:#}"))
}

/// A JSON string, which is also a TOML and a YAML string.
fn quoted(text: &str) -> String {
    serde_json::Value::from(text).to_string()
}

/// A path as one shell word that no program takes for an option or a remote file.
fn shell_path(path: &str) -> String {
    if !path.starts_with('-') && path.chars().all(|c| c.is_ascii_alphanumeric() || "/._-".contains(c)) {
        return path.to_owned();
    }
    format!("'{}{}'", if path.starts_with('/') { "" } else { "./" }, path.replace('\'', r"'\''"))
}

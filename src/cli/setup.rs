//! `semel setup`: writes the certificates, keys, tokens and configuration of a new cluster.
//!
//! The flags become a `Plan`, which is saved for `--renew`. This file creates what every cluster has, and `hosts` or
//! `kubernetes` hands it out. Only `Directory::replace` overwrites, and only what can be generated again.

mod backup;
mod certificates;
mod directory;
mod hosts;
mod kubernetes;
mod zones;

use std::path::PathBuf;

use anyhow::{Context, Result};
use backup::{Backup, BackupFlags};
use certificates::Authorities;
use clap::{ArgGroup, Args};
use directory::Directory;
use hosts::Hosts;
use kubernetes::{Release, ReleaseFlags};
use semel_api::auth::TokenText;
use semel_core::id::Tenant;
use semel_storage::seal::key_file;
use serde::{Deserialize, Serialize};
use zones::{ZoneFlags, Zones};

use super::{certs::cluster_name, failure::Failure};

const PLAN: &str = "setup.json";
const SEAL_KEYS: &str = "seal.keys";
const TOKENS: &str = "tokens.toml";
const ADMIN_TOKEN: &str = "admin.token";
/// The application's tokens and their permissions. A proxy with a resolver needs both.
const APP_TOKENS: [(&str, &[&str]); 3] =
    [("claim", &["claim"]), ("reconcile", &["reconcile"]), ("proxy", &["claim", "reconcile"])];

#[derive(Debug, Args)]
#[command(
    group(ArgGroup::new("target").required(true).multiple(true).args(["hosts", "kubernetes", "renew"])),
    after_help = "Examples:
  semel setup --hosts 10.0.0.1,10.0.0.2,10.0.0.3 --copy-credentials \\
      --backup s3://backups/semel --keyring s3://keyrings/semel
  semel setup --kubernetes semel --image registry.example/semel --no-backup
  semel setup --renew

Turns on TLS, authentication and encryption at rest, and prints the commands that start and initialize the cluster. \
It contacts nothing, and never replaces an encryption key, a CA or a token."
)]
pub(super) struct Setup {
    /// Directory to create.
    #[arg(long, default_value = "semel-cluster", value_name = "DIR")]
    out: PathBuf,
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
    /// Issue new certificates in an existing directory. With --hosts or --replicas, also for new nodes.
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
#[derive(Serialize, Deserialize)]
struct Plan {
    cluster_name: String,
    days: u32,
    ipv6: bool,
    backup: Option<Backup>,
    target: Target,
    #[serde(default)]
    zones: Zones,
}

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
enum Target {
    Hosts(Hosts),
    Kubernetes(Release),
}

impl Plan {
    fn write(&self, directory: &Directory) -> Result<()> {
        let authorities = Authorities::read(directory, self)?;
        match &self.target {
            Target::Hosts(hosts) => hosts.write(directory, self, &authorities)?,
            Target::Kubernetes(release) => release.write(directory, self, &authorities)?,
        }
        directory.replace(PLAN, &(serde_json::to_string_pretty(self)? + "\n"))
    }
}

impl Setup {
    pub(super) fn run(self) -> Result<(), Failure> {
        let plan = if self.renew { self.renew()? } else { self.create()? };
        let path = self.out.to_string_lossy();
        let next = match &plan.target {
            Target::Hosts(hosts) => hosts.next_steps(&shell_path(&path), self.renew),
            Target::Kubernetes(release) => release.next_steps(&shell_path(&path), self.renew),
        };
        if self.json {
            println!("{}", serde_json::json!({"path": path, "next": next}));
            return Ok(());
        }
        println!("Wrote {path}. Keep a private copy: without {SEAL_KEYS}, neither disks nor backups can be read.");
        println!("The certificates last {} days; `semel setup --renew` issues new ones.", plan.days);
        println!("\nNext:\n  {}", next.join("\n  "));
        Ok(())
    }

    fn create(&self) -> Result<Plan, Failure> {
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
        Directory::create(&self.out, |directory| {
            Authorities::create(directory, &plan)?;
            key_file::generate(&directory.path(SEAL_KEYS), None)?;
            create_tokens(directory, &tenant, is_chart)?;
            directory.add("app/proxy.toml", include_str!("setup/proxy.toml"))?;
            directory.add(backup::CREDENTIALS, &credentials)?;
            plan.write(directory)
        })?;
        Ok(plan)
    }

    fn renew(&self) -> Result<Plan, Failure> {
        let directory = Directory::open(&self.out);
        let saved = directory.read(PLAN).context("--renew needs the --out directory of an earlier `semel setup`")?;
        let mut plan: Plan = serde_json::from_str(&saved).context(PLAN)?;
        plan.days = self.days.unwrap_or(plan.days);
        match (&mut plan.target, &self.hosts[..], self.release_flags.replicas) {
            (_, [], None) => {}
            (Target::Hosts(hosts), list, None) => hosts.change(list).map_err(usage)?,
            (Target::Kubernetes(release), [], Some(replicas)) => release.replicas = replicas,
            (Target::Hosts(_), ..) => return Err(Failure::Usage("this cluster takes --hosts, not --replicas".into())),
            _ => return Err(Failure::Usage("this cluster takes --replicas, not --hosts".into())),
        }
        plan.zones.update(&self.zone_flags, &self.hosts).map_err(usage)?;
        plan.write(&directory)?;
        Ok(plan)
    }
}

/// The chart's init Job needs a static admin token. On hosts, `init` stores only its hash in the cluster.
fn create_tokens(directory: &Directory, tenant: &Tenant, is_chart: bool) -> Result<()> {
    let mut table = "# Static tokens. To revoke one, delete its entry on every node.\n".to_owned();
    let mut add_static = |file: &str, grant: String| {
        // Without the prefix, which marks the tokens that `semel token revoke` knows.
        let token = TokenText::draw().reveal().replacen("semel_", "static_", 1);
        table += &format!("\n[[token]]\ntoken = \"{token}\"\n{grant}\n");
        directory.add(file, &format!("{token}\n"))
    };
    for (name, permissions) in APP_TOKENS {
        let grant = format!("tenant = {}\npermissions = {permissions:?}", quoted(tenant.as_str()));
        add_static(&format!("app/{name}.token"), grant)?;
    }
    if is_chart {
        add_static(ADMIN_TOKEN, "permissions = [\"cluster\"]".to_owned())?;
    } else {
        directory.add(ADMIN_TOKEN, &format!("{}\n", TokenText::draw().reveal()))?;
    }
    directory.add(TOKENS, &table)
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

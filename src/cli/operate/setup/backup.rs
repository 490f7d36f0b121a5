//! The backup flags, checked now so that the nodes don't reject them later.

use std::path::{Path, PathBuf};

use anyhow::{Context, Result, anyhow, ensure};
use clap::Args;
use semel_archive::{Location, S3Options};
use serde::{Deserialize, Serialize};

/// The file with the nodes' S3 key, as NAME=VALUE lines. It is empty if they use none.
pub(super) const CREDENTIALS: &str = "semel.env";
/// The systemd unit makes other paths read-only.
const WRITABLE: &str = "/var/backups/semel";

#[derive(Debug, Args)]
pub(super) struct BackupFlags {
    /// Continuous backup: s3://BUCKET/PREFIX, or a shared directory below /var/backups/semel.
    #[arg(long, value_name = "URL")]
    backup: Option<PathBuf>,
    /// Where the backup's key ring is kept: outside --backup, in storage without versioning.
    #[arg(long, value_name = "URL")]
    keyring: Option<PathBuf>,
    /// Leave continuous backup off.
    #[arg(long, conflicts_with_all = ["backup", "keyring", "copy_credentials"])]
    no_backup: bool,
    /// Give the nodes the key in AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY.
    #[arg(long)]
    copy_credentials: bool,
    #[command(flatten)]
    s3: S3Options,
}

#[derive(Clone, Serialize, Deserialize)]
pub(super) struct Backup {
    pub(super) url: String,
    pub(super) keyring_url: String,
    pub(super) endpoint: Option<String>,
    pub(super) region: Option<String>,
    pub(super) instance_credentials: bool,
}

impl Backup {
    pub(super) fn uses_http(&self) -> bool {
        self.endpoint.as_ref().is_some_and(|url| url.starts_with("http://"))
    }
}

impl BackupFlags {
    pub(super) fn check(&self, is_chart: bool) -> Result<Option<Backup>> {
        if self.no_backup {
            return Ok(None);
        }
        let both = self.backup.as_ref().zip(self.keyring.as_ref());
        let (url, keyring) = both.context("pass both --backup URL and --keyring URL, or --no-backup")?;
        let (url, keyring) = (location("--backup", url, is_chart)?, location("--keyring", keyring, is_chart)?);
        ensure!(!keyring.is_within(&url), "--keyring must be outside --backup, so that backups hold no keys");
        let mut backup = Backup {
            url: url.to_string(),
            keyring_url: keyring.to_string(),
            endpoint: None,
            region: None,
            instance_credentials: self.s3.instance_credentials,
        };
        if [url, keyring].iter().any(|location| matches!(location, Location::S3 { .. })) {
            // Pods can get a role from their service account.
            ensure!(
                is_chart || self.copy_credentials || self.s3.instance_credentials,
                "the nodes need access to S3: pass --copy-credentials or --instance-credentials"
            );
            // Checks the endpoint and region without a request. This machine needs no credentials of its own.
            S3Options { instance_credentials: true, ..self.s3.clone() }.builder()?;
            let endpoint =
                setting(self.s3.s3_endpoint.as_deref(), &["AWS_ENDPOINT_URL_S3", "AWS_ENDPOINT_URL", "AWS_ENDPOINT"]);
            let endpoint = endpoint.map(|text| url::Url::parse(&text)).transpose().context("the S3 endpoint")?;
            backup.endpoint = endpoint.map(|url| url.as_str().trim_end_matches('/').to_owned());
            backup.region = setting(self.s3.s3_region.as_deref(), &["AWS_REGION", "AWS_DEFAULT_REGION"]);
        }
        Ok(Some(backup))
    }

    /// The contents of [`CREDENTIALS`]. The operator's own key is never copied unasked.
    pub(super) fn credentials(&self) -> Result<String> {
        if !self.copy_credentials {
            return Ok(String::new());
        }
        ensure!(
            setting(None, &["AWS_SESSION_TOKEN"]).is_none(),
            "AWS_SESSION_TOKEN is set, so these credentials expire; give the nodes a key of their own"
        );
        let line = |name| {
            let value = setting(None, &[name]).with_context(|| format!("--copy-credentials needs {name}"))?;
            ensure!(!value.contains(|c: char| c.is_control() || c == '\''), "{name} has a quote or control character");
            Ok(format!("{name}='{value}'\n"))
        };
        ["AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY"].into_iter().map(line).collect()
    }
}

fn location(flag: &str, text: &Path, is_chart: bool) -> Result<Location> {
    let location = Location::parse(text).map_err(|reason| anyhow!("{flag} {reason}"))?;
    if let Location::Local(path) = &location {
        ensure!(!is_chart, "{flag} must be s3://BUCKET/PREFIX with --kubernetes");
        ensure!(
            path.starts_with(WRITABLE),
            "{flag} must be s3://BUCKET/PREFIX, or a shared directory below {WRITABLE}"
        );
    }
    Ok(location)
}

/// The flag, or else the first variable that is not empty.
fn setting(flag: Option<&str>, variables: &[&str]) -> Option<String> {
    let values = flag.map(str::to_owned).into_iter().chain(variables.iter().flat_map(std::env::var));
    values.map(|value| value.trim_start_matches('\u{feff}').trim().to_owned()).find(|value| !value.is_empty())
}

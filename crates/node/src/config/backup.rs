//! The `[backup]` table.

use std::{ops::RangeInclusive, path::Path, time::Duration};

use semel_archive::{Location, S3Options, may_hold_secret};

use super::{ConfigError, Source, settings::BackupSettings};

const SNAPSHOT_INTERVAL_S: RangeInclusive<u64> = 1..=7 * 86_400;
const RETENTION_S: RangeInclusive<u64> = 1..=35 * 86_400;

/// Validated settings of continuous backup.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BackupConfig(pub(crate) semel_archive::Settings);

/// The settings for printing, without URLs that may contain credentials.
pub(super) fn redacted(settings: &BackupSettings) -> BackupSettings {
    let mut settings = settings.clone();
    for url in [&mut settings.url, &mut settings.keyring_url, &mut settings.endpoint].into_iter().flatten() {
        if may_hold_secret(url) {
            *url = "redacted://".to_owned();
        }
    }
    settings
}

impl Source {
    pub(super) fn backup(&self, backup: &BackupSettings) -> Result<Option<BackupConfig>, ConfigError> {
        let keyring_url = self.location("backup.keyring_url", backup.keyring_url.as_deref())?;
        let Some(url) = self.location("backup.url", backup.url.as_deref())? else {
            return match keyring_url {
                Some(_) => Err(self.value("backup.keyring_url", "has no effect without `backup.url`")),
                None => Ok(None),
            };
        };
        let seal = &self.settings.seal;
        if keyring_url.is_none() && (seal.key_file.is_some() || seal.key_command.is_some()) {
            let reason = "is required with [seal]: an encrypted backup can't be restored without its key ring";
            return Err(self.value("backup.keyring_url", reason));
        }
        if keyring_url.as_ref().is_some_and(|keyring| keyring.is_within(&url)) {
            return Err(self.value("backup.keyring_url", "must be outside `backup.url`, so that backups hold no keys"));
        }
        let s3 = S3Options {
            s3_endpoint: backup.endpoint.clone(),
            s3_region: backup.region.clone(),
            instance_credentials: backup.instance_credentials,
        };
        for (key, location) in [("backup.url", Some(&url)), ("backup.keyring_url", keyring_url.as_ref())] {
            if let Some(Location::S3 { .. }) = location {
                s3.builder().map_err(|error| self.value(key, &format!("can't be used: {error}")))?;
            }
        }
        let seconds = |key, value, bounds| self.within(key, value, bounds).map(Duration::from_secs);
        let snapshot_interval = seconds("backup.snapshot_interval_s", backup.snapshot_interval_s, SNAPSHOT_INTERVAL_S)?;
        let retention = seconds("backup.retention_s", backup.retention_s, RETENTION_S)?;
        Ok(Some(BackupConfig(semel_archive::Settings { url, keyring_url, s3, snapshot_interval, retention })))
    }

    fn location(&self, key: &'static str, text: Option<&str>) -> Result<Option<Location>, ConfigError> {
        let Some(text) = text else { return Ok(None) };
        let location = Location::parse(Path::new(text.trim())).map_err(|reason| self.value(key, reason))?;
        if location.is_within(&Location::Local(self.settings.data_dir.clone().into())) {
            return Err(self.value(key, "must be outside `data_dir`"));
        }
        Ok(Some(location))
    }
}

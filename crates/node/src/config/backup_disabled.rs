//! The `[backup]` table in a build without the `archive` feature: it must be left at its defaults.

use super::{ConfigError, Source, settings::BackupSettings};

/// Has no values, so no node of this build is configured to back up.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum BackupConfig {}

pub(super) fn redacted(_: &BackupSettings) -> BackupSettings {
    BackupSettings::default()
}

impl Source {
    pub(super) fn backup(&self, backup: &BackupSettings) -> Result<Option<BackupConfig>, ConfigError> {
        if *backup != BackupSettings::default() {
            return Err(self.value("backup.url", "needs a build with the `archive` feature"));
        }
        Ok(None)
    }
}

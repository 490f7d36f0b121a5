//! Temporary space for commands that rebuild a state.

use std::{path::PathBuf, sync::Arc};

use anyhow::{Context, Result};
use semel_core::id::hex;
use semel_runtime::entropy;
use semel_storage::{
    disk::{Disk, OsDisk},
    store::{
        directory::{EngineDirectory, EngineKind},
        engine::{Engine, EngineError},
    },
};

/// A private directory in `TMPDIR`, deleted on drop. Drop its engines first.
pub struct Scratch(PathBuf);

impl Scratch {
    /// Creates the directory.
    pub fn new() -> Result<Self> {
        let path = std::env::temp_dir().join(format!("semel-backup-{}", hex(&entropy::bytes::<8>())));
        OsDisk.create_dir_all(&path).context("set TMPDIR to a writable directory")?;
        Ok(Self(path))
    }

    /// An empty directory for a backup.
    pub fn backup_dir(&self) -> Result<PathBuf> {
        let path = self.0.join("backup");
        OsDisk.create_dir_all(&path)?;
        Ok(path)
    }

    /// A new, empty engine.
    pub fn engine(&self) -> Result<Arc<dyn Engine>, EngineError> {
        EngineDirectory::new(self.0.join("store"), EngineKind::Fjall).open_next()
    }
}

impl Drop for Scratch {
    fn drop(&mut self) {
        if let Err(error) = std::fs::remove_dir_all(&self.0) {
            eprintln!("semel: could not delete {}: {error}", self.0.display());
        }
    }
}

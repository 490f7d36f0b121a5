//! `semel verify`: reads what was kept, to its last byte.

pub(crate) mod audit;
pub(crate) mod continuous;
mod data_dir;

use std::path::{Path, PathBuf};

use anyhow::anyhow;
use clap::Args;
use semel_archive::snapshot;
use semel_storage::{backup, backup::manifest::MANIFEST};

use crate::cli::{
    operate::backup::{
        print_backup,
        source::{Source, SourceArgs},
    },
    shared::{failure::Failure, progress},
};

#[derive(Debug, Args)]
#[command(after_help = "Examples:
  semel verify backups/monday
  semel verify s3://backups/semel
  semel verify ./semel-dev
  semel verify audit acme.audit --head 9f86d081884c7d65…
  # also check encrypted fields
  semel verify audit acme.audit --keys seal.keys --keyring semel.ring

For a stopped node, this checks the log and the snapshots; the store can be rebuilt from them. It changes nothing. \
Exit status 0 means intact. Exit status 1 reports the damaged file, the offset and what to do.")]
pub(crate) struct Verify {
    /// A full or continuous backup, a stopped node's data directory, or `audit` followed by an exported audit log.
    #[arg(value_name = "DIR | URL | audit FILE", num_args = 1..=2, required = true)]
    paths: Vec<PathBuf>,
    /// For an audit log: a row hash that must be present, saved from an earlier export's head.
    #[arg(long, value_name = "HASH")]
    head: Option<String>,
    /// For an audit log: key file for decrypting and checking encrypted fields.
    #[arg(long, value_name = "FILE", requires = "keyring")]
    keys: Option<PathBuf>,
    /// The key ring that was exported with a backup. For a continuous backup, its `backup.keyring_url`.
    #[arg(long, value_name = "FILE|URL")]
    keyring: Option<PathBuf>,
    /// Print the result for a data directory as JSON. The result for a backup is always JSON.
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    source: SourceArgs,
}

/// What a directory is.
enum What {
    Backup,
    DataDir,
    Neither,
}

impl What {
    fn of(path: &Path) -> Self {
        if path.join(MANIFEST).symlink_metadata().is_ok() {
            Self::Backup
        } else if path.join("wal").is_dir() {
            Self::DataDir
        } else {
            Self::Neither
        }
    }
}

impl Verify {
    pub(crate) fn run(self) -> Result<(), Failure> {
        let path = match &self.paths[..] {
            [what, file] if what.as_os_str() == "audit" => {
                if self.keyring.is_some() && self.keys.is_none() {
                    return Err(Failure::Usage("for an audit log, --keyring needs --keys".to_owned()));
                }
                let held = self.keys.as_deref().zip(self.keyring.as_deref());
                let held = held.map(|(keys, ring)| audit::Held::read(keys, ring)).transpose()?;
                return audit::verify(file, self.head.as_deref(), held.as_ref());
            }
            [path] if self.head.is_none() && self.keys.is_none() => path,
            [_] => {
                return Err(Failure::Usage("--head and --keys are for `semel verify audit FILE`".to_owned()));
            }
            _ => return Err(Failure::Usage("expected one directory, or `audit FILE`".to_owned())),
        };
        let path = &match self.source.open(path)? {
            Source::Continuous(catalog) => return continuous::verify(&catalog, &self.source, self.keyring.as_deref()),
            _ if self.keyring.is_some() => {
                return Err(Failure::Usage("--keyring is for an audit log or a continuous backup".to_owned()));
            }
            Source::Full(store) => {
                let manifest = snapshot::manifest(&store)?;
                snapshot::verify(&store, &manifest)?;
                print_backup(&store, &manifest);
                return Ok(());
            }
            Source::Directory(path) => path,
        };
        match What::of(path) {
            What::Backup => backup(path),
            What::DataDir => data_dir::verify(path, self.json),
            What::Neither => {
                let path = path.display();
                Err(anyhow!("{path} is not a backup or a data directory: it contains neither {MANIFEST} nor wal/")
                    .into())
            }
        }
    }
}

fn backup(path: &Path) -> Result<(), Failure> {
    let verified = progress::shown("backup", || backup::verify(path, &mut |_| {}))?;
    print_backup(&path.display(), &verified.manifest);
    Ok(())
}

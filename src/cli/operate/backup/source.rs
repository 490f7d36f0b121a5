//! The backup that `semel restore` or `semel verify` reads: full or continuous, in a directory or a bucket.

use std::path::{Path, PathBuf};

use anyhow::anyhow;
use clap::Args;
use semel_archive::{self as archive, Catalog, Location, S3Options, Store, keyring, snapshot};
use semel_core::id::ClusterId;
use semel_storage::backup::{manifest::MANIFEST, ring::Ring};

use crate::cli::shared::failure::Failure;

/// Parses an argument that is a path or a URL. Not a clap parser, whose errors would repeat credentials in the URL.
pub(crate) fn location(what: &str, argument: &Path) -> Result<Location, Failure> {
    Location::parse(argument).map_err(|reason| Failure::Usage(format!("{what} {reason}")))
}

pub(crate) enum Source {
    /// A local path that is not a continuous backup.
    Directory(PathBuf),
    /// A full backup in a bucket.
    Full(Store),
    Continuous(Box<Catalog>),
}

#[derive(Debug, Args)]
pub(crate) struct SourceArgs {
    /// Id of the cluster whose continuous backup to use, if the URL holds several. Default: the active one.
    #[arg(long, value_name = "ID", value_parser = cluster_id)]
    cluster: Option<ClusterId>,
    #[command(flatten)]
    s3: S3Options,
}

fn cluster_id(text: &str) -> Result<ClusterId, &'static str> {
    ClusterId::parse(&text.trim().to_ascii_lowercase()).ok_or("expected a cluster id of 32 hex digits")
}

impl SourceArgs {
    pub(crate) fn open(&self, argument: &Path) -> Result<Source, Failure> {
        let location = location("the backup", argument)?;
        let store = || Store::open(&location, &self.s3);
        let source = match &location {
            Location::Local(path) if matches!(path.try_exists(), Ok(false)) => {
                let path = path.display();
                return Err(Failure::Failed(anyhow!(
                    "{path} does not exist on this machine; check the path, or run the command where the backup is mounted"
                )));
            }
            Location::Local(path)
                if !path.is_dir()
                    || [MANIFEST, "wal"].iter().any(|name| path.join(name).symlink_metadata().is_ok())
                    || archive::clusters(&store()?)?.is_empty() =>
            {
                Source::Directory(path.clone())
            }
            _ => {
                let store = store()?;
                if !snapshot::exists(&store)? {
                    let catalog = Catalog::select(&store, self.cluster)?;
                    catalog.warnings()?.iter().for_each(|warning| eprintln!("semel: warning: {warning}"));
                    return Ok(Source::Continuous(Box::new(catalog)));
                }
                Source::Full(store)
            }
        };
        match self.cluster {
            Some(_) => Err(Failure::Usage(format!("--cluster is for a continuous backup, and {location} is not one"))),
            None => Ok(source),
        }
    }

    /// Reads the key ring that `--keyring` names.
    pub(crate) fn ring(&self, argument: &Path, cluster_id: ClusterId) -> Result<Ring, Failure> {
        Ok(keyring::load(&location("--keyring", argument)?, &self.s3, cluster_id)?)
    }
}

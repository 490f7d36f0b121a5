//! The file `backup-url` in a data directory, which tells a missing mount from a backup that has not begun.
//!
//! Both look like an empty directory, and only the first can hide writes that an old copy of the disk lacks.

use std::{fs, io::Write, path::Path};

use anyhow::{Context, Result, ensure};
use semel_core::id::ClusterId;

use super::{Location, Store, catalog, clusters};

const NAME: &str = "backup-url";

fn line(url: &Location, cluster_id: ClusterId) -> String {
    format!("{cluster_id} {url}\n")
}

fn is_noted(data_dir: &Path, url: &Location, cluster_id: ClusterId) -> bool {
    fs::read(data_dir.join(NAME)).is_ok_and(|stored| stored == line(url, cluster_id).as_bytes())
}

/// Notes that the cluster has a backup at this URL, once it has.
pub(super) fn note(data_dir: &Path, url: &Location, root: &Store, cluster_id: ClusterId) -> Result<()> {
    if is_noted(data_dir, url, cluster_id) || catalog::head(&root.child(cluster_id))?.is_none() {
        return Ok(());
    }
    let path = data_dir.join(NAME);
    let write = || {
        let mut file = fs::File::create(&path)?;
        file.write_all(line(url, cluster_id).as_bytes())?;
        file.sync_all()?;
        fs::File::open(data_dir)?.sync_all()
    };
    write().with_context(|| format!("can't write {}", path.display()))
}

/// Refuses a URL that is empty, although this node has seen the backup there.
pub(super) fn check_still_there(data_dir: &Path, url: &Location, root: &Store, cluster_id: ClusterId) -> Result<()> {
    let is_gone = is_noted(data_dir, url, cluster_id) && clusters(root)?.is_empty();
    ensure!(
        !is_gone,
        "{root} is empty, so it may not be mounted (if the backup is gone for good, `semel backup --now` begins a new one)"
    );
    Ok(())
}

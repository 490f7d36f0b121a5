//! Decides whether `start` may create an empty cluster.
//!
//! A copy of the setup directory can't tell: it may date from before the first start, or from a release that didn't
//! record it. So the permission is a file on the host, outside the directory, and `init` removes it.

use std::{fs, path::Path};

use anyhow::{Context, Result};
use semel_storage::encryption::key_file::write_private;

use super::{Directory, Plan, copies::checksum, maintenance::RESIDENT};

/// Names the setup directory that was created on this host, and has not had a cluster yet.
pub(super) const PERMIT: &str = "/var/lib/semel-first-start";
/// With this file in the directory, `start` only checks that a cluster exists.
pub(super) const INITIALIZED: &str = "initialized";

/// For a directory that has just been created.
pub(super) fn permit(directory: &Directory, plan: &Plan) -> Result<()> {
    if !needs_permit(directory, plan) {
        return Ok(());
    }
    write_private(Path::new(PERMIT), identity(directory)?.as_bytes()).context(PERMIT)
}

/// For a renewal, which the `start` of every release runs first.
pub(super) fn forbid_unless_permitted(directory: &Directory, plan: &Plan) -> Result<()> {
    if needs_permit(directory, plan) && fs::read_to_string(PERMIT).ok() != Some(identity(directory)?) {
        directory.add(INITIALIZED, "")?;
    }
    Ok(())
}

/// A bucket outlives the host, and the node itself refuses to create a cluster over a backup.
fn needs_permit(directory: &Directory, plan: &Plan) -> bool {
    let is_resident = fs::canonicalize(RESIDENT)
        .is_ok_and(|resident| fs::canonicalize(directory.path("")).is_ok_and(|path| path == resident));
    is_resident && plan.hosts().is_some() && !plan.backup.as_ref().is_some_and(|backup| backup.url.starts_with("s3://"))
}

fn identity(directory: &Directory) -> Result<String> {
    Ok(checksum(&directory.read("ca/peers-ca.pem")?) + "\n")
}

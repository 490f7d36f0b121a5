//! Backups in object storage: a directory or an S3 bucket. `FORMAT.md` describes the objects.
//!
//! A continuous backup is periodic snapshots plus the log since. On the leader, `shipper` uploads the log and
//! `snapshotter` the snapshots, each on its own thread. `replay` rebuilds the state from them. All calls block.
//!
//! # Invariants
//!
//! - A1. Only committed entries are uploaded, under names derived from their content, so a deposed leader is harmless.
//! - A2. A cluster writes and deletes only below its own id.
//! - A3. No root key is stored at the backup URL. The key ring is exported before anything that needs it.
//! - A4. The node never waits for the backup, keeps no log for it and writes nothing to its own disk.
//! - A5. A replay applies an unbroken sequence of entries of one history, or fails.
#![warn(unreachable_pub)]

mod catalog;
mod continuous;
pub mod keyring;
mod location;
pub mod replay;
mod s3;
mod scratch;
mod segment;
mod shipper;
pub mod snapshot;
mod snapshotter;
mod store;
#[cfg(test)]
mod tests;
pub mod verify;

pub use self::{
    catalog::{Catalog, clusters},
    continuous::{ContinuousBackup, Settings, check_unused},
    location::{Location, may_hold_secret},
    s3::S3Options,
    scratch::Scratch,
    store::Store,
};

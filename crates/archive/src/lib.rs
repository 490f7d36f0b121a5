//! Backups in object storage: a directory or an S3 bucket. `FORMAT.md` describes the objects.
//!
//! A continuous backup is periodic snapshots plus the log since. On the leader, `shipper` uploads the log and
//! `snapshotter` the snapshots, each on its own thread. `replay` rebuilds the state from them. On every node,
//! `monitor` looks for a successor or a rollback. All calls block.
//!
//! # Invariants
//!
//! - A1. Only committed entries are uploaded, under names derived from their content, so a deposed leader is harmless.
//! - A2. A cluster deletes only below its own id, and writes only there and to its lineage's markers.
//! - A3. No root key is stored at the backup URL. The key ring is exported before anything that needs it.
//! - A4. A node waits for the backup only if no member has stayed up, or if it has found writes there that the cluster
//!   lacks. It keeps no log for it and queues nothing.
//! - A5. A replay applies an unbroken sequence of entries of one history, or fails.
//! - A6. Of the clusters of one lineage that reach a URL, only the active one grants claims. One that is superseded
//!   uploads the rest of its log, and nothing more.
//! - A7. A cluster that finds lost writes in its backup grants nothing until it is in quarantine, and has repeated
//!   their cancellations and stops. Only an operator can waive those that it can't read.
//! - A8. The active cluster's gap reaches past every write that the clusters it superseded have uploaded.
#![warn(unreachable_pub)]

pub mod audit;
mod catalog;
mod continuous;
mod control;
pub mod keyring;
mod lineage;
mod location;
mod monitor;
mod predecessors;
pub mod replay;
pub mod revocations;
mod rollback;
mod s3;
mod scratch;
mod scrub;
mod seen;
mod segment;
mod shipper;
pub mod snapshot;
mod snapshotter;
pub mod static_tokens;
mod store;
mod succession;
#[cfg(test)]
mod tests;
pub mod verify;

pub use self::{
    catalog::{Catalog, clusters},
    continuous::{ContinuousBackup, DIRECTORY_MARKER, Settings, check_unused},
    control::Control,
    location::{Location, may_hold_secret},
    s3::S3Options,
    scratch::Scratch,
    store::Store,
};

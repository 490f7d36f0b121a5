//! Storage: the write-ahead log, the record store, snapshots, backups and encryption at rest.
//!
//! A write becomes durable in the [`wal`], and is then applied to the [`store`], which can be rebuilt from the log and
//! a snapshot. The log and the snapshots use [`disk`] for their files, so that tests can inject faults.
//!
//! Internal to Semel: depend on the `semel` crate instead.
#![warn(unreachable_pub)]

pub mod backup;
pub mod disk;
pub mod encryption;
mod error_chain;
pub mod progress;
pub mod store;
pub mod wal;

pub use error_chain::ErrorChain;

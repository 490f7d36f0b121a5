//! The write-ahead log, the record store, snapshots, backups and encryption at rest.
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

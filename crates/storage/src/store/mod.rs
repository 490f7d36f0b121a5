//! The state machine's storage: a key-value engine with a write-behind overlay, and snapshot files.
//!
//! The snapshot files and the log are the source of truth. The engine is only an index that can be rebuilt from them.
//!
//! Read the modules in this order:
//!
//! 1. [`engine`] defines the interface of an ordered key-value engine. [`memory`] is the simplest implementation,
//!    [`fjall`] the default and [`sled`] the alternative. [`directory`] opens and replaces engines.
//! 2. [`overlay`] buffers writes in memory on top of an engine. The state machine applies entries to it.
//! 3. [`records`] is the node's shared handle to that state, and flushes it in the background.
//! 4. [`snapshot`] reads and writes files that hold a whole state. [`dump`] prints a state as text.

mod deadlines;
pub mod directory;
pub mod dump;
pub mod engine;
pub mod fjall;
mod heads;
pub mod inbox;
mod layer;
pub mod memory;
pub mod overlay;
pub mod records;
pub mod scan_progress;
pub mod sled;
pub mod snapshot;
mod watched;

#[cfg(test)]
mod tests;

/// Why the state can't be opened, flushed or replaced.
#[derive(Debug, thiserror::Error)]
pub enum StoreError {
    /// The engine failed.
    #[error(transparent)]
    Engine(#[from] engine::EngineError),
    /// The disk has no space for a flush.
    #[error("not enough disk space for the store")]
    NoRoom(#[source] std::io::Error),
    /// The engine holds a value that can't be decoded.
    #[error("the store holds a value that can't be read")]
    Codec(#[from] semel_records::codec::CodecError),
}

//! Runs the rules: applies log entries, validates a whole state, and holds one in memory.

mod apply;
pub mod check;
mod memory;

pub use apply::apply;
pub use memory::MemoryState;

//! Serves what only durable functions use: `start`, `result`, `due` and `wake`.

pub mod detached;
pub mod due;
pub(super) mod probes;
pub(super) mod suspects;
pub mod wake;

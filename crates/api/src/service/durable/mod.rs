//! Serves what only durable functions use: `start`, `result`, `due` and `wake`.

pub mod detached;
pub mod due;
pub(super) mod long_poll;
mod offers;
mod probes;
mod suspects;
pub mod wake;
pub(super) mod workers;

//! Types, their encoding, and errors.

pub(crate) mod blocking;
pub(crate) mod codec;
pub(crate) mod error;
pub(crate) mod gate;
pub(crate) mod inactive;
pub(crate) mod long_stop;
pub(crate) mod placement;
pub(crate) mod types;

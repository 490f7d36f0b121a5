//! Connections to other members, and what is known about them.

pub(crate) mod network;
pub(crate) mod peer;
pub(crate) mod peer_tracker;
mod transfer;

//! The peer server, which checks and answers the messages of other members.

pub(crate) mod envelope_check;
pub(crate) mod forwarded;
pub(crate) mod serve;
pub(crate) mod service;
mod transfer;

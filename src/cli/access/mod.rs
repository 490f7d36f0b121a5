//! "Control access and encryption": each command has a module of its name.

pub(super) mod audit;
pub(super) mod certs;
pub(super) mod keys;
pub(super) mod tenant;
pub(super) mod token;
mod token_check;

//! "Run a cluster": each command has a module of its name, except `serve`, which is in `node`.

pub(super) mod backup;
pub(super) mod cluster;
pub(super) mod doctor;
pub(super) mod health;
pub(super) mod maintain;
pub(super) mod node;
pub(super) mod policy;
pub(super) mod restore;
mod secrets;
pub(super) mod setup;

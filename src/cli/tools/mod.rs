//! "Other tools": each command has a module of its name, except `completions`, which is in the parent module.

pub(super) mod bench;
pub(super) mod conformance;
pub(super) mod fingerprint;
pub(super) mod inspect;
pub(super) mod man;
pub(super) mod verify;

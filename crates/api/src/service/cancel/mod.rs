//! Serves `key_status` and `cancel`, which name a key as its application knows it.

pub mod key_status;
pub(super) mod misspelling;
pub(super) mod near_keys;
pub(super) mod wrong_names;

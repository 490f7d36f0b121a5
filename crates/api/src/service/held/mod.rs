//! Which records need a person, and what that person can do.

pub(super) mod attention;
pub(crate) mod freeing;
pub mod triage;

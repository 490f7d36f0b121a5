//! Which records need a person, and what that person can do.

pub(super) mod attention;
pub mod freeing;
pub(super) mod items;
pub(super) mod known;
pub mod triage;

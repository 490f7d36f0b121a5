//! Settles the records whose outcome is unknown, by asking a resolver.

pub(crate) mod investigation;
pub(crate) mod reconciler;
pub(crate) mod unresolved;

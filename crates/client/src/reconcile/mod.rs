//! Settles the records whose outcome is unknown, by asking a resolver.
//!
//! `sweep` is the loop that finds those records, and `investigation` takes one of them from its reservation to its verdict.
//! An application's `Reconciler` uses both, and so does the `Settler` of `semel reconcile` and the proxy.

pub(crate) mod investigation;
pub(crate) mod reconciler;
mod repeats;
pub(crate) mod sweep;
pub(crate) mod unresolved;

//! The only owner of a key. See `conformance/durable.md`.
//!
//! `protocol` decides what an attempt does next, and `driver` gives it its clocks, its timer and its renewals. A
//! [`Claim`] is an attempt without steps. The module `durable` adds the steps.

mod claim;
mod driver;
mod labels;
#[doc(hidden)]
#[cfg_attr(
    not(all(feature = "serde", feature = "postgres")),
    allow(dead_code, reason = "steps and receipts are features")
)]
pub mod protocol;

pub use self::claim::Claim;
pub(crate) use self::driver::Clocks;
#[cfg(feature = "serde")]
pub(crate) use self::{
    driver::{Driver, Id, Machine, Owner, answer_of},
    labels::OutcomeLabels,
};

//! Identifiers, limits, errors and fingerprints. No I/O, clock or randomness.
//!
//! Internal to Semel: depend on the `semel` crate instead.
#![warn(unreachable_pub)]

// Declared first, so that the other modules can use its macro.
#[cfg(not(feature = "planted"))]
#[macro_use]
#[cfg_attr(test, allow(unreachable_pub))]
mod planted;
#[cfg(feature = "planted")]
#[macro_use]
pub mod planted;

#[cfg(feature = "bincode")]
pub mod encoding;
pub mod fingerprint;
pub mod id;
pub mod json;
pub mod limits;
pub mod problems;
pub mod refusal;
pub mod routes;
pub mod services;
pub mod text_position;

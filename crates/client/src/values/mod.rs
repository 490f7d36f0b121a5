//! What callers and handlers give and get: outcomes, results, settings and errors. No I/O.

#[cfg(feature = "serde")]
pub(crate) mod context;
pub(crate) mod done;
pub(crate) mod error;
pub(crate) mod outcome;
pub(crate) mod recovery;
#[cfg(feature = "serde")]
pub(crate) mod results;
#[cfg(feature = "serde")]
pub(crate) mod value;

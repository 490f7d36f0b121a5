//! The names and fingerprints of the records that earlier releases wrote. FORMAT.md defines them.
//!
//! A change here makes a key run again, so new code leaves it alone. `engine::stored` reads those records after a conflict.

pub(crate) mod names;
pub(crate) mod scheme1;

//! The names, fingerprints and encodings of stored records, and the lookups of those that earlier releases wrote.
//!
//! A change here makes a key run again or a record unreadable, so new code leaves it alone. FORMAT.md defines them.

pub(crate) mod downstream;
#[cfg(feature = "serde")]
pub(crate) mod input;
#[cfg(feature = "serde")]
pub(crate) mod item_ids;
pub(crate) mod message_key;
#[cfg(feature = "serde")]
pub(crate) mod names;
#[cfg(any(feature = "resolver", feature = "postgres"))]
pub(crate) mod outcome_json;
#[cfg(feature = "serde")]
pub(crate) mod sets;
#[cfg(feature = "serde")]
pub(crate) mod sparse;
pub(crate) mod typed_request;

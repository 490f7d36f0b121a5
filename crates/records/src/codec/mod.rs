//! Converts between typed values and what is logged, stored or sent to another node. FORMAT.md describes the bytes.
//!
//! Commands and heads have a *packed* form, which mirrors their bytes and fits the features of later releases into the
//! fields of the first. That form is private to this layer. Others build and read a [`data::Command`](crate::data::Command),
//! and carry it as an opaque [`Logged`].

pub mod bundle;
mod command;
mod compact;
pub mod describe;
mod entry;
pub(crate) mod flat;
mod head;
mod key_table;
pub mod keys;
mod logged;
mod obstacle;
pub mod size;
mod slot;
#[cfg(test)]
mod tests;
mod value;
pub mod wire;

pub(crate) use head::has_unreadable_terms;
pub use key_table::{KeyRow, KeyTable};
pub use logged::{Entry, Logged};
pub use value::{CodecError, FORMAT_VERSION, decode, encode, encode_globals, encode_onto};

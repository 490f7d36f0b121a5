//! Converts between typed values and what is logged, stored or sent to another node. FORMAT.md describes the bytes.
//!
//! Commands, heads and answers also have a [`packed`] form, which mirrors their bytes. Only this layer knows how the
//! features of later releases fit into that form.

mod answer;
pub mod bundle;
mod command;
mod compact;
mod entry;
mod head;
mod key_table;
pub mod keys;
mod obstacle;
pub mod size;
mod slot;
mod value;
pub mod wire;

pub(crate) use answer::pack_answer;
pub use answer::{pack_claim_answer, unpack_claim_answer};
pub use command::{pack, unpack};
pub(crate) use head::has_unreadable_terms;
pub use head::{pack_head, unpack_head};
pub use key_table::{KeyRow, KeyTable};
pub use obstacle::{is_moved, unpack_obstacle};
#[cfg(test)]
pub(crate) use slot::split;
pub use value::{CodecError, FORMAT_VERSION, decode, encode, encode_globals, encode_onto};

/// Commands, heads and answers as Raft and the store carry them. Their encodings are stored, so they can't change.
pub mod packed {
    pub use super::{
        answer::{Answer, Applied, ClaimAnswer, New},
        entry::{ByToken, CallerCommand, Command, Entry},
        head::{Head, Stored},
    };
}

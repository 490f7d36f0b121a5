//! The rules: what each command does to the [`State`].
//!
//! | Folder | Subject |
//! | --- | --- |
//! | [`key`] | One record: its claim, its owner's commands, verdicts and cancellation |
//! | [`call`] | Calls of durable functions, and their steps |
//! | [`restore`] | What a restore may have lost, and the quarantine |
//! | [`admin`] | The cluster, tenants, policies, tokens, encryption keys and the audit log |
//! | [`index`] | Writing a record with its indexes, and the expiry sweep |
//! | `replay` | What only earlier releases reach |
//!
//! [`claim`] passes each claim to `key` or `call`. The rules of calls build on those of keys, which reach them only through
//! `call/hooks.rs`. No files import each other in a cycle.

pub mod admin;
mod answers;
pub mod call;
pub mod claim;
pub mod index;
pub mod key;
mod obstacle;
pub(crate) mod replay;
pub mod restore;
mod state;

pub use state::State;

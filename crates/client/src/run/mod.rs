//! One effect under one key: `claim`, `run`, consumers and imports.

mod consumer;
mod former;
mod found;
mod import;
mod lookup;
mod operation;
#[cfg(feature = "serde")]
mod typed;

pub use self::{
    consumer::Disposition,
    former::Former,
    found::Found,
    import::{Import, ImportSummary},
    operation::Operation,
};

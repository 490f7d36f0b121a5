//! One effect under one key: `claim`, `run`, consumers and imports.

mod consumer;
mod former;
mod found;
mod import;
mod lookup;
mod operation;
#[cfg(feature = "postgres")]
mod receipts;
mod typed_request;
#[cfg(feature = "serde")]
mod values;

pub use self::{
    consumer::Disposition,
    former::Former,
    found::Found,
    import::{Import, ImportSummary},
    operation::Operation,
};

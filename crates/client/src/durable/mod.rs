//! Durable functions: requests with steps that keep their input, so that a worker can finish them. See
//! `conformance/durable.md`.
//!
//! `attempt` carries out the protocol's actions, `writes` speaks to the store for it, and `step`
//! connects it to the futures that the function awaits.

mod answers;
mod attempt;
mod calls;
mod check;
mod context;
mod error;
mod function;
mod input;
mod link;
pub(crate) mod names;
mod sets;
mod side_by_side;
mod slots;
mod status;
mod step;
#[cfg(feature = "postgres")]
mod tables;
#[cfg(test)]
mod tests;
#[cfg(feature = "postgres")]
mod transaction;
mod worker;
mod writes;

use std::sync::{Mutex, MutexGuard, PoisonError};

#[cfg(feature = "postgres")]
pub(crate) use self::link::in_transaction;
pub(crate) use self::{
    attempt::Attempt,
    check::NoCheck,
    context::ContextHook,
    side_by_side::side_by_side,
    step::{Awaited, StepName},
    worker::Functions,
};
pub use self::{
    check::{Check, Checked},
    error::{CallError, Pending},
    function::Durable,
    status::{Activity, CallStatus},
};

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

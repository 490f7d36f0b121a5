//! Durable functions: requests with steps that keep their input, so that a worker can finish them. See
//! `conformance/durable.md`.
//!
//! `attempt` carries out the protocol's actions, `writes` speaks to the store for it, and `step`
//! connects it to the futures that the function awaits.

mod answers;
mod attempt;
mod calls;
mod check;
mod each;
mod function;
mod link;
mod rules;
mod side_by_side;
mod slots;
mod status;
mod step;
mod steps;
#[cfg(feature = "postgres")]
pub(crate) mod tables;
#[cfg(test)]
mod tests;
#[cfg(feature = "postgres")]
mod transaction;
mod worker;
mod writes;

use std::sync::{Mutex, MutexGuard, PoisonError};

#[cfg(feature = "postgres")]
use self::link::in_transaction;
use self::{
    attempt::Attempt,
    check::NoCheck,
    side_by_side::side_by_side,
    step::{Awaited, StepName},
};
pub use self::{
    check::{Check, Checked},
    function::Durable,
    status::{Activity, CallStatus},
    steps::{Items, LimitedSteps, OptionalSteps, Steps, downstream_uuid},
};

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

//! Remembers what the steps of one answer need to know of their call.
//!
//! Judging a call reads all its steps and inner calls. Doing that for each step would take quadratic time.

use std::{cell::RefCell, collections::BTreeMap};

use semel_core::id::Time;
use semel_records::data::{Held, RecordRef};

/// Lives as long as one answer is put together.
#[derive(Default)]
pub(crate) struct Known {
    /// Why a call is held.
    pub held: Memo<Option<Held>>,
    /// Whether it keeps lapsing.
    pub keeps_lapsing: Memo<bool>,
    /// When it goes on, unless it is held.
    pub goes_on_at: Memo<Option<Time>>,
}

/// One answer for each call.
#[derive(Default)]
pub(crate) struct Memo<T>(RefCell<BTreeMap<RecordRef, T>>);

impl<T: Copy> Memo<T> {
    pub(crate) fn of(&self, call: &RecordRef, find: impl FnOnce() -> T) -> T {
        *self.0.borrow_mut().entry(call.clone()).or_insert_with(find)
    }
}

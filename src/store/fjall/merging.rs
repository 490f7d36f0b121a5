//! The thread that merges tables, so that a read looks into few; and the writer, who waits where it is too far behind.

use std::sync::Arc;

use lsm_tree::{AbstractTree, SeqNo, compaction::Leveled};
use parking_lot::{Condvar, Mutex};

use super::{Files, NAME, not_written};
use crate::{
    limits,
    store::{engine::EngineError, watched::caught},
};

/// What merger and writer know of each other.
#[derive(Default)]
pub(super) struct Merging {
    state: Mutex<State>,
    changed: Condvar,
}

#[derive(Default)]
struct State {
    /// There may be something to merge.
    is_wanted: bool,
    is_merging: bool,
    has_ended: bool,
    /// The first error of either: nothing is written after it (E4).
    failed: Option<EngineError>,
}

impl Merging {
    fn tell(&self, change: impl FnOnce(&mut State)) {
        change(&mut self.state.lock());
        self.changed.notify_all();
    }

    /// There is a new table.
    pub fn want(&self) {
        self.tell(|state| state.is_wanted = true);
    }

    /// No further merge begins.
    pub fn end(&self) {
        self.tell(|state| state.has_ended = true);
    }

    /// Notes an error for good, and hands it back.
    pub fn fail(&self, error: EngineError) -> EngineError {
        self.tell(|state| state.failed = state.failed.take().or_else(|| Some(error.clone())));
        error
    }

    /// Waits until there is room, or merging makes no more. Fails where anything has failed before.
    pub fn room(&self, has_room: impl Fn() -> bool) -> Result<(), EngineError> {
        let mut state = self.state.lock();
        while state.failed.is_none() && (state.is_wanted || state.is_merging) && !has_room() {
            self.changed.wait(&mut state);
        }
        state.failed.clone().map_or(Ok(()), Err)
    }

    /// Waits until a merge is to begin; false once none ever is.
    fn begin(&self) -> bool {
        let mut state = self.state.lock();
        self.changed.wait_while(&mut state, |state| !state.is_wanted && !state.has_ended);
        (state.is_wanted, state.is_merging) = (false, !state.has_ended && state.failed.is_none());
        state.is_merging
    }
}

impl Files {
    /// The body of the merger's thread.
    pub(super) fn merge_until_ended(&self) {
        while self.merging.begin() {
            let has_merged = caught(NAME, || self.merge()).map_err(|error| self.merging.fail(error));
            self.merging.tell(|state| {
                // One level that has grown makes the next one grow.
                state.is_wanted |= has_merged.unwrap_or(false);
                state.is_merging = false;
            });
        }
    }

    /// Merges what is most due. Whether the tables are others now.
    fn merge(&self) -> Result<bool, EngineError> {
        let levels = Leveled::default()
            .with_table_target_size(limits::FJALL_TABLE_BYTES)
            .with_l0_threshold(limits::FJALL_RUNS_MERGED);
        let before = self.tree.current_version().id();
        // Views hold their own tables: no older value has to be kept for them.
        self.tree.compact(Arc::new(levels), SeqNo::MAX).map_err(not_written)?;
        let has_changed = self.tree.current_version().id() != before;
        if has_changed {
            self.publish();
        }
        Ok(has_changed)
    }
}

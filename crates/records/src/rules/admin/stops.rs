//! Keeps a stop of the whole cluster from counting toward a deadline after which a key may run again (R94).
//!
//! While no node runs, only the wall clocks show how much time has passed, and they may be wrong. Say that a booking times
//! out, and its check must wait for 30 minutes. The only node then restarts with its clock an hour ahead. If that hour
//! counted, the check would look too early, find nothing, and book again.
//!
//! So the entry that moves cluster time over a stop logs that stop. Stored deadlines stay as they are, and whoever reads
//! one adds the stops since it was set.
//!
//! # Rules
//!
//! - R94 A stop of the whole cluster lengthens every deadline after which a key may run again, because only the wall
//!   clocks measure a stop, and they may be wrong. Those deadlines are evidence windows, replay windows under
//!   `run_as_new`, duplicate windows, cancellations, and the waits for an attempt that may still act. Leases, resend
//!   windows and the deletion of results go by the clocks, because an early end of those repeats nothing.

use semel_core::{id::Time, planted};

use crate::{
    data::{ClusterStopped, Stop},
    rules::state::State,
};

/// Stores a stop that has ended `now`, before the entry's sweep deletes anything.
pub(crate) fn note(state: &mut impl State, stopped: ClusterStopped, now: Time) {
    let globals = state.globals_mut();
    // A leader that doesn't know whether its entry was committed logs the same stop again.
    let ms = stopped.ms.min(now.since_ms(globals.time));
    if ms > 0 && !planted!(StopCounts) {
        globals.stops.push(Stop { after: globals.position, end: now, ms });
    }
}

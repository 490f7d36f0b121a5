//! Keeps a call that is delayed on purpose from holding up the calls that travel with it.
//!
//! The tenant throttle, the admission queue and the grace period after an outage can each
//! delay a call for seconds, while the lease of another call is running. So they announce a delay before it starts, and
//! the code that runs several calls together decides what happens:
//!
//! | Calls | A delayed one |
//! | --- | --- |
//! | Shared request | Is [refused](refusing), and the client sends it alone. |
//! | Batch of claims and owners' commands | Is refused with a retryable error. |
//! | Session | Is [noticed](watch), and owners' commands for its record go first. |

use std::{cell::Cell, time::Duration};

use semel_core::{
    limits,
    refusal::{Code, Obstacle, Refusal},
};

/// A delay that is never refused. An owner's command may be throttled for as long.
const BRIEF: Duration = Duration::from_millis(limits::FLOOD_OWNER_WAIT_MS_MAX);

#[derive(Clone, Copy, PartialEq, Eq)]
enum Mode {
    Refusing,
    Watching,
    Noticed,
}

tokio::task_local! {
    static MODE: Cell<Mode>;
}

/// Runs calls that are refused instead of being delayed for long. A refused call has had no effect.
pub(crate) fn refusing<F: Future>(calls: F) -> impl Future<Output = F::Output> {
    MODE.scope(Cell::new(Mode::Refusing), calls)
}

/// Polls a call once, and returns whether it announced a delay.
pub(crate) fn watch<T>(poll: impl FnOnce() -> T) -> (T, bool) {
    MODE.sync_scope(Cell::new(Mode::Watching), || (poll(), MODE.with(Cell::get) == Mode::Noticed))
}

fn is_refusing() -> bool {
    MODE.try_with(Cell::get).is_ok_and(|mode| mode == Mode::Refusing)
}

/// The longest delay that [`announce`] accepts for the current call.
pub(crate) fn longest() -> Duration {
    if is_refusing() { BRIEF } else { Duration::MAX }
}

/// Announces that the current call is about to be delayed for up to this long.
pub(crate) fn announce(delay: Duration) -> Result<(), Refusal> {
    if delay > longest() {
        let detail = "this call would have delayed the others in its request; retry it, or send it alone";
        let refusal = Refusal::new(Code::RateLimited, detail).because(Obstacle::DelaysOthers);
        return Err(refusal.retry_after_ms(limits::RETRY_AFTER_UNAVAILABLE_MS));
    }
    if !is_refusing() {
        // A call that nobody watches has no mode.
        let _ = MODE.try_with(|mode| mode.set(Mode::Noticed));
    }
    Ok(())
}

/// Whether the current call is part of a shared request, and was refused only so that the client sends it alone.
pub fn goes_alone(refusal: &Refusal) -> bool {
    is_refusing() && refusal.is(Obstacle::DelaysOthers)
}

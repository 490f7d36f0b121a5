//! The kinds of refusal that the service acts on, instead of passing them to the client as they are.

/// Why a command was refused, where its code alone doesn't tell the service what to do.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Obstacle {
    /// R22: the claim was not addressed to the record that answers for its names. Nothing has changed.
    Moved,
    /// The step may not start yet, but steps beside it may still be reached.
    Waits,
    /// R45: a step of an earlier attempt was not reached.
    Diverged,
    /// R47: the step has failed, and the handler has gone on without it.
    Passed,
    /// R50: an operator has stopped the call.
    Stopped,
    /// R50: an operator's `continue` would skip steps that may have acted.
    SkipsEffects,
}

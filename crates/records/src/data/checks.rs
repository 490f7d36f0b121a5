//! What a step and its call keep of the step's check, which asks the provider about an attempt whose outcome is unknown (R60).

use bincode::{Decode, Encode};

use super::encoding::tagged_words;

tagged_words! {
    /// What an attempt at a step with a check is granted for.
    Turn {
        /// It runs the step, because no earlier attempt may have acted.
        Run = 1 "run",
        /// It runs the check, and sends nothing.
        Ask = 2 "ask",
        /// It runs the check, and may then send the request again.
        AskOrSend = 3 "ask_or_send",
    }
}

/// The check that a step has declared.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub struct Check {
    /// The longest time that an attempt has declared for the provider's look-up to show its request, ms.
    pub settles_after_ms: u32,
    /// What the current attempt is granted for.
    pub turn: Turn,
}

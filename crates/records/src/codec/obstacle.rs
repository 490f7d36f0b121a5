//! Converts between an [`Obstacle`] and the refusal that carries it.
//!
//! [`Refusal`] is a released type without a field for the kind, and nodes send each other nothing else. So an obstacle
//! is encoded as a fixed code and text. These are a wire format: after a change, a node of another release would pass
//! the refusal to its client instead of acting on it.

use semel_core::refusal::{Code, Refusal};

use crate::data::Obstacle;

macro_rules! obstacles {
    ($($Obstacle:ident $Code:ident $detail:literal)*) => {
        impl From<Obstacle> for Refusal {
            fn from(obstacle: Obstacle) -> Self {
                match obstacle { $(Obstacle::$Obstacle => Self::new(Code::$Code, $detail),)* }
            }
        }

        /// The obstacle that a refusal of the state machine carries, if any.
        pub fn obstacle_of(refusal: &Refusal) -> Option<Obstacle> {
            match (refusal.code, &*refusal.detail) {
                $((Code::$Code, $detail) => Some(Obstacle::$Obstacle),)*
                _ => None,
            }
        }
    };
}

obstacles! {
    Moved        Unavailable "the key's record moved to another of its identities; retry the claim"
    Waits        WrongState  "the step waits for the steps of an earlier attempt; claim it again"
    Diverged     WrongState  "diverged: the code did not reach a step of an earlier attempt; deploy code that does, or run `semel continue`"
    Passed       WrongState  "this step has failed and the request has gone on without it, so it does not run again"
    Stopped      WrongState  "an operator has stopped this request; run `semel continue` to let it go on"
    SkipsEffects WrongState  "continuing would skip steps that have or may have taken effect"
}

/// Whether a refusal carries [`Obstacle::Moved`].
pub fn is_moved(refusal: &Refusal) -> bool {
    obstacle_of(refusal) == Some(Obstacle::Moved)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::codec::wire::{decode_refusal, encode_refusal};

    /// The texts are repeated here on purpose: they are what nodes of release 0.5.0 send and expect.
    #[test]
    fn obstacles_travel_as_released() {
        let released = [
            (Obstacle::Moved, "unavailable: the key's record moved to another of its identities; retry the claim"),
            (Obstacle::Waits, "wrong_state: the step waits for the steps of an earlier attempt; claim it again"),
            (
                Obstacle::Diverged,
                "wrong_state: diverged: the code did not reach a step of an earlier attempt; deploy code that does, or \
                 run `semel continue`",
            ),
            (
                Obstacle::Passed,
                "wrong_state: this step has failed and the request has gone on without it, so it does not run again",
            ),
            (
                Obstacle::Stopped,
                "wrong_state: an operator has stopped this request; run `semel continue` to let it go on",
            ),
            (Obstacle::SkipsEffects, "wrong_state: continuing would skip steps that have or may have taken effect"),
        ];
        for (obstacle, text) in released {
            let received = decode_refusal(&encode_refusal(&obstacle.into())).unwrap();
            assert_eq!(received.to_string(), text);
            assert_eq!(obstacle_of(&received), Some(obstacle));
            assert_eq!(obstacle_of(&Refusal { code: Code::Internal, ..received }), None);
        }
    }
}

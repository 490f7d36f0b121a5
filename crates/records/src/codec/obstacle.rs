//! How an [`Obstacle`] travels from the leader to the node that forwarded the command.
//!
//! An encoded refusal has no field for it, and a node of 0.7.0 rejects one with further bytes. So an obstacle is sent
//! as a fixed text in place of the detail. These texts are a wire format, apart from the messages that the rules write:
//! if one changed, a node of another release would pass the refusal to its client instead of acting on it.

use std::borrow::Cow;

use semel_core::refusal::{Code, Obstacle, Refusal};

#[rustfmt::skip]
const TEXTS: [(Obstacle, Code, &str); 6] = [
    (Obstacle::Moved, Code::Unavailable, "the key's record moved to another of its identities; retry the claim"),
    (Obstacle::Waits, Code::WrongState, "the step waits for the steps of an earlier attempt; claim it again"),
    (Obstacle::Diverged, Code::WrongState, "diverged: the code did not reach a step of an earlier attempt; deploy code that does, or run `semel continue`"),
    (Obstacle::Passed, Code::WrongState, "this step has failed and the request has gone on without it, so it does not run again"),
    (Obstacle::Stopped, Code::WrongState, "an operator has stopped this request; run `semel continue` to let it go on"),
    (Obstacle::SkipsEffects, Code::WrongState, "continuing would skip steps that have or may have taken effect"),
];

/// The detail of [`Obstacle::TimeUnconfirmed`] has the time to confirm, so it is kept and only begins with a fixed text.
const TIME_UNCONFIRMED: &str = "the time needs confirmation";

/// The text that is sent for this refusal. Other obstacles matter only to the node that finds them, and are not sent.
pub(super) fn text_of(refusal: &Refusal) -> Cow<'_, str> {
    if refusal.is(Obstacle::TimeUnconfirmed) && !refusal.detail.starts_with(TIME_UNCONFIRMED) {
        return format!("{TIME_UNCONFIRMED}: {}", refusal.detail).into();
    }
    let fixed = TEXTS.iter().find(|(obstacle, ..)| refusal.is(*obstacle));
    fixed.map_or(&*refusal.detail, |(.., text)| text).into()
}

/// The obstacle that a received code and text stand for, if any.
pub(super) fn parse(code: Code, text: &str) -> Option<Obstacle> {
    if code == Code::Unavailable && text.starts_with(TIME_UNCONFIRMED) {
        return Some(Obstacle::TimeUnconfirmed);
    }
    TEXTS.iter().find(|row| (row.1, row.2) == (code, text)).map(|(obstacle, ..)| *obstacle)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::codec::wire::{decode_refusal, encode_refusal};

    /// What a node of 0.7.0 sends and expects: a line for each obstacle, with its name, its code and its text.
    const RELEASED: &str = include_str!("../../../../tests/golden/obstacles.txt");

    #[test]
    fn obstacles_travel_as_released_however_they_are_worded() {
        for line in RELEASED.lines() {
            let [obstacle, code, text] = line.splitn(3, ' ').collect::<Vec<_>>()[..] else { panic!("{line}") };
            let (obstacle, code) = (Obstacle::parse(obstacle).unwrap(), Code::parse(code).unwrap());
            let released = encode_refusal(&Refusal::new(code, text));
            assert_eq!(encode_refusal(&Refusal::new(code, "reworded").because(obstacle)), released, "{line}");
            assert_eq!(decode_refusal(&released).unwrap().obstacle, Some(obstacle), "{line}");
            assert_eq!(decode_refusal(&encode_refusal(&Refusal::new(Code::Internal, text))).unwrap().obstacle, None);
        }
        assert_eq!(RELEASED.lines().count(), TEXTS.len() + 1);
    }
}

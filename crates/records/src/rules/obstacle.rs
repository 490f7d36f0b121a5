//! The refusals that the service acts on, instead of passing them to the client. Each carries its [`Obstacle`].

use semel_core::refusal::{Code, Obstacle, Refusal};

pub(super) fn moved() -> Refusal {
    Refusal::new(Code::Unavailable, "the key's record moved to another of its identities; retry the claim")
        .because(Obstacle::Moved)
}

pub(super) fn waits() -> Refusal {
    wrong_state(Obstacle::Waits, "the step waits for the steps of an earlier attempt; claim it again")
}

pub(super) fn diverged() -> Refusal {
    let detail =
        "diverged: the code did not reach a step of an earlier attempt; deploy code that does, or run `semel continue`";
    wrong_state(Obstacle::Diverged, detail)
}

pub(super) fn passed() -> Refusal {
    wrong_state(
        Obstacle::Passed,
        "this step has failed and the request has gone on without it, so it does not run again",
    )
}

pub(super) fn stopped() -> Refusal {
    wrong_state(Obstacle::Stopped, "an operator has stopped this request; run `semel continue` to let it go on")
}

pub(super) fn skips_effects() -> Refusal {
    wrong_state(Obstacle::SkipsEffects, "continuing would skip steps that have or may have taken effect")
}

fn wrong_state(obstacle: Obstacle, detail: &'static str) -> Refusal {
    Refusal::new(Code::WrongState, detail).because(obstacle)
}

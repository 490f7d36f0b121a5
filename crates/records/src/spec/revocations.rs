//! R70: whatever the state has of a request, and however it is sent again, its lost cancellation or stop holds it.

use super::{
    line::Line,
    world::{Sweeps, World},
};
use crate::data::FEATURE_LEVEL;

const CALL: &str = "steps keep=cart runner=caller";
const SETTINGS: [&str; 6] =
    ["on_failure=hold", "on_failure=resend resend_for=1d", "on_failure=retry", "on_failure=receipt", "staged", CALL];
/// What the state has of the request. `{}` stands for its settings.
const KEPT: [&[&str]; 4] = [
    &[],
    &["claim a {}"],
    &["claim a {}", "suspend a fence=own ended"],
    &["claim a {}", "release a fence=own evidence=none"],
];
/// What happens between the repeat and the retry.
const THEN: [&[&str]; 4] = [&[], &["end-doubt", "all-recorded"], &["restored kept=0s"], &["end-doubt", "tick at=29d"]];
/// The names of the cancellation and of the retry.
const NAMES: [(&str, &str); 3] = [("a", "a"), ("b names=b,a", "a"), ("a", "a names=a,c")];

fn last_answer(lines: &[String]) -> String {
    let mut world = World::new(Sweeps::Eagerly, None);
    world.raise(FEATURE_LEVEL);
    lines.iter().map(|line| world.run(&Line::parse(line))).last().unwrap()
}

#[test]
fn no_retry_is_granted_after_a_lost_revocation() {
    let (mut granted, mut saved) = (Vec::new(), 0);
    for (settings, kept, then) in SETTINGS.iter().flat_map(|a| KEPT.iter().flat_map(move |b| THEN.map(|c| (a, b, c)))) {
        let cancellations = NAMES.map(|(cancelled, retried)| (format!("claim {cancelled} cancel repeated"), retried));
        let stop = (*settings == CALL).then(|| ("stop a repeated".to_owned(), "a"));
        for (revocation, retried) in cancellations.into_iter().chain(stop) {
            let story = |revocation: &str| -> Vec<_> {
                let retry = format!("claim {retried} {{}} attempt=retry");
                let lines =
                    [&["claim first"], *kept, &["restored kept=0s at=1m", revocation, "tick at=1h"], then, &[&retry]];
                lines.concat().iter().map(|line| line.replace("{}", settings)).collect()
            };
            granted.extend(last_answer(&story(&revocation)).starts_with("new").then(|| story(&revocation)));
            saved += usize::from(last_answer(&story("tick")).starts_with("new"));
        }
    }
    assert!(granted.is_empty(), "{granted:#?}");
    assert!(saved > 150, "only {saved} of the retries would have run without the revocation");
}

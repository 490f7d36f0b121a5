//! Pins how the logs of each release replay. A log stores commands, not their results, so a changed rule could refuse
//! a claim that was once granted. `tests/golden/replay/README.md` describes the logs, and how to add one.

mod record;
mod sites;
mod story;

use std::{collections::BTreeSet, ops::RangeInclusive, sync::LazyLock};

use self::{sites::Check, story::Story};
use crate::data::test_hook::Asked;

/// Each release, with the feature levels at which it served records.
const RELEASES: &[(&str, RangeInclusive<u32>)] = &[
    ("0.1.0", 1..=2),
    ("0.2.0", 1..=4),
    ("0.3.0", 1..=5),
    ("0.4.0", 1..=6),
    ("0.5.0", 1..=7),
    ("0.6.0", 1..=8),
    ("0.6.0-2", 8..=8),
    ("0.6.0-3", 8..=8),
    ("0.7.0", 8..=9),
    ("0.7.0-2", 9..=9),
    ("0.7.0-3", 9..=9),
    ("0.7.0-4", 9..=9),
];

/// The answers that a check can be given without changing a hash.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Unnoticed {
    On,
    Off,
    Both,
}

/// The checks that no log can notice, and the reads of the level that can't be forced, each under its reason.
const EXEMPT: &[(&str, Unnoticed)] = &[
    // `apply` doesn't call these. They validate a state, or decide what a node proposes or a restore carries over.
    ("driver/check.rs migration Tombstones", Unnoticed::Both),
    ("driver/check.rs outcomes Tombstones", Unnoticed::Both),
    ("rules/admin/clocks.rs command ClockReadings", Unnoticed::Both),
    ("rules/restore/mod.rs command LostAttempts", Unnoticed::Both),
    // Redundant: below level 8, no call has a progress, and `order::note_end` and `optional::supersede` need one.
    ("rules/call/steps.rs adopt CallProgress", Unnoticed::On),
    ("rules/call/optional.rs refused_by OptionalSteps", Unnoticed::On),
    // Redundant: without a progress, only the options of level 8's commands would change anything.
    ("rules/call/attempts.rs note_end CallProgress", Unnoticed::On),
    // No release has feature level 10 yet.
    ("rules/call/steer.rs check_version SteeredVersions", Unnoticed::Off),
    ("rules/key/claim.rs is_too_old AgeByClocks", Unnoticed::Off),
    ("rules/call/held.rs awaits_optional_steps LastSteps", Unnoticed::Off),
    ("rules/call/optional.rs in_doubt LastSteps", Unnoticed::Off),
    ("rules/call/optional.rs note_new_read LastSteps", Unnoticed::Off),
    ("rules/call/optional.rs is_deferred LastSteps", Unnoticed::Off),
    ("rules/call/optional.rs supersede LastSteps", Unnoticed::Off),
    ("rules/call/optional.rs note_new_step LastSteps", Unnoticed::Off),
    ("rules/call/items.rs suspended ItemsAsSteps", Unnoticed::Off),
    ("rules/call/held.rs dismiss ItemsAsSteps", Unnoticed::Off),
    ("rules/call/released.rs keep ItemsAsSteps", Unnoticed::Off),
    ("rules/index/change.rs count_item ItemsAsSteps", Unnoticed::Off),
    ("rules/restore/lost_items.rs ask ItemsAsSteps", Unnoticed::Off),
    ("rules/call/correction.rs is_open_read OpenReads", Unnoticed::Off),
    // These store the level and choose its version byte, and both are in the hash of the state.
    ("rules/admin/cluster.rs form level", Unnoticed::Both),
    ("rules/admin/cluster.rs raise_level level", Unnoticed::Both),
    ("codec/value.rs encode_globals level", Unnoticed::Both),
    // These choose the tag that stops an older release at `init` and `sealed_init`. No rule sees it.
    ("codec/entry.rs prefix level", Unnoticed::Both),
    ("codec/entry.rs prefix level", Unnoticed::Both),
    // These only pass a level on, and print one.
    ("codec/logged.rs feature_level level", Unnoticed::Both),
    ("codec/describe.rs globals level", Unnoticed::Both),
];

struct Replayed {
    release: &'static str,
    story: Story,
    hashes: String,
    asked: BTreeSet<Asked>,
}

static REPLAYED: LazyLock<Vec<Replayed>> = LazyLock::new(|| {
    let stories = RELEASES.iter().flat_map(|(release, _)| story::read(release).into_iter().map(|it| (*release, it)));
    let replay = |(release, story): (_, Story)| {
        let (hashes, asked) = story::replay(&story.entries, None);
        Replayed { release, story, hashes, asked }
    };
    stories.map(replay).collect()
});

#[test]
fn released_logs_replay_as_they_did() {
    let differing = REPLAYED.iter().filter(|replayed| replayed.hashes != replayed.story.hashes);
    let describe = |Replayed { release, story, hashes, .. }: &Replayed| {
        format!("release {release}, story {}: expected {}, got {hashes}", story.name, story.hashes)
    };
    let failures: Vec<_> = differing.map(describe).collect();
    assert!(
        failures.is_empty(),
        "{} stories replay to another state (first hash) or other answers (second hash). A changed rule needs a new \
         feature level.\n{}",
        failures.len(),
        failures.join("\n")
    );
}

/// Removing a check leaves its feature always on or always off. Each must change a hash.
#[test]
fn removing_any_level_check_changes_a_hash() {
    let checks = sites::in_source();
    for asked in REPLAYED.iter().flat_map(|replayed| &replayed.asked).collect::<BTreeSet<_>>() {
        assert!(checks.iter().any(|check| is_at(check, asked)), "the search of the source misses {:?}", asked.site);
    }
    let mut exempt = EXEMPT.to_vec();
    let mut failures = Vec::new();
    for check in &checks {
        let unnoticed = match (is_noticed(check, true), is_noticed(check, false)) {
            (true, true) => continue,
            (false, true) => Unnoticed::On,
            (true, false) => Unnoticed::Off,
            (false, false) => Unnoticed::Both,
        };
        match exempt.iter().position(|listed| *listed == (check.name.as_str(), unnoticed)) {
            Some(place) => drop(exempt.remove(place)),
            None => {
                failures.push(format!("no hash changes for ({:?}, {unnoticed:?}), line {}", check.name, check.line))
            }
        }
    }
    failures.extend(exempt.iter().map(|listed| format!("{listed:?} is exempt, but a log notices it or it is gone")));
    assert!(failures.is_empty(), "see tests/golden/replay/README.md:\n{}", failures.join("\n"));
}

/// Whether a story replays differently when this check always gives this answer.
fn is_noticed(check: &Check, answer: bool) -> bool {
    REPLAYED.iter().any(|Replayed { story, hashes, asked, .. }| {
        let overruled = asked.iter().find(|asked| asked.is_on != answer && is_at(check, asked));
        overruled.is_some_and(|asked| story::replay(&story.entries, Some((asked.site, answer))).0 != *hashes)
    })
}

fn is_at(check: &Check, Asked { site: (file, line), .. }: &Asked) -> bool {
    *line == check.line && file.ends_with(&check.file)
}

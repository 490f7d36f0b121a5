//! Records a release's log from the scenario files and from random lines.

use std::{collections::BTreeSet, fs, ops::RangeInclusive, panic, path::Path, sync::Arc};

use proptest::{
    strategy::{Strategy, ValueTree},
    test_runner::TestRunner,
};

use super::{
    RELEASES,
    story::{self, Entries, Story},
};
use crate::{
    codec::{self, Entry},
    data::{Command, Init},
    rules::State,
    spec::{
        line::Line,
        properties,
        world::{Sweeps, World, is_command},
    },
};

/// Random stories that are tried for each log.
const RANDOM_TRIED: u32 = 1500;
/// Those of them that are kept even if they add no level check.
const RANDOM_KEPT: u32 = 60;

/// The lines of each entry.
type Script = Vec<Vec<Line>>;

#[test]
#[ignore = "writes the log of each release that has none yet"]
fn record_missing_logs() {
    for (release, levels) in RELEASES {
        if !story::path(&format!("{release}.hashes")).exists() {
            story::write(release, &record(levels));
        }
    }
}

/// The stories that notice a level check come first, so that the test of the checks finds them soon.
fn record(levels: &RangeInclusive<u32>) -> Vec<Story> {
    let (mut noticed, mut first, mut others) = (BTreeSet::new(), Vec::new(), Vec::new());
    let mut offer = |name: String, script: &Script, levels: RangeInclusive<u32>, is_kept: bool| {
        let Ok(entries) = panic::catch_unwind(|| run(script, &levels)) else {
            return println!("left out {name}, which the test harness rejects");
        };
        let (hashes, asked) = story::replay(&entries, None);
        let known = noticed.len();
        for check in asked {
            if !noticed.contains(&check) && story::replay(&entries, Some((check.site, !check.is_on))).0 != hashes {
                noticed.insert(check);
            }
        }
        if noticed.len() > known {
            first.push(Story { name, entries, hashes });
        } else if is_kept {
            others.push(Story { name, entries, hashes });
        }
    };
    let (lowest, highest) = levels.clone().into_inner();
    for (name, script) in scripts() {
        for level in levels.clone() {
            offer(format!("{name}@{level}"), &script, level..=level, level == highest);
        }
        if script.iter().skip(1).flatten().any(|line| line.verb == "raise") {
            offer(format!("{name}@{lowest}-{highest}"), &script, levels.clone(), true);
        }
    }
    let mut runner = TestRunner::deterministic();
    let cases = (properties::any_lines(), levels.clone(), levels.clone(), 0..30_usize, 0..4);
    for number in 0..RANDOM_TRIED {
        let (mut lines, one, other, raised_at, sweep) = cases.new_tree(&mut runner).unwrap().current();
        let (from, to) = (one.min(other), if number % 2 == 0 { highest } else { one.max(other) });
        lines.retain(|line| line.verb != "raise");
        lines.insert(raised_at.min(lines.len()), Line::parse(&format!("raise level={to}")));
        if sweep == 0 {
            lines.insert(0, Line::parse("limits swept_per_entry_max=1"));
        }
        let script = lines.into_iter().map(|line| vec![line]).collect();
        offer(format!("random-{number}@{from}-{to}"), &script, from..=to, number < RANDOM_KEPT);
    }
    first.into_iter().chain(others).collect()
}

/// The scenario files without their answers, and then the stories of `stories.txt`.
fn scripts() -> Vec<(String, Script)> {
    let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("src/testscripts");
    let files: BTreeSet<_> = fs::read_dir(folder).unwrap().map(|file| file.unwrap().path()).collect();
    let name = |file: &Path| file.file_stem().unwrap().to_string_lossy().into_owned();
    let mut scripts: Vec<_> =
        files.iter().map(|file| (name(file), parse(&fs::read_to_string(file).unwrap()))).collect();
    let stories = fs::read_to_string(story::path("stories.txt")).unwrap();
    for story in stories.split("\n== ").skip(1) {
        let (name, text) = story.split_once('\n').expect("a name, and then lines");
        scripts.push((name.to_owned(), parse(text)));
    }
    scripts
}

fn parse(text: &str) -> Script {
    let mut script = Script::new();
    let lines = text.lines().filter_map(|line| line.split(['#', '→']).next()).map(str::trim);
    let is_directive = |line: &str| ["since ", "until ", "below "].iter().any(|word| line.starts_with(word));
    for line in lines.filter(|line| !line.is_empty() && !is_directive(line)) {
        match line.strip_prefix('&') {
            Some(line) => script.last_mut().expect("an entry to share").push(Line::parse(line)),
            None => script.push(vec![Line::parse(line)]),
        }
    }
    script
}

/// The log of a cluster that starts at the first of these levels and is raised to the last at most. Commands that it
/// could not propose at its level are left out.
fn run(script: &Script, levels: &RangeInclusive<u32>) -> Entries {
    let highest = u64::from(*levels.end());
    let raise = |level: u64| Line::parse(&format!("raise level={level}"));
    let limits = script.first().map(|lines| &lines[0]).filter(|line| line.verb == "limits");
    let mut world = World::new(Sweeps::AsTold, limits);
    world.run(&raise(u64::from(*levels.start())));
    for lines in &script[usize::from(limits.is_some())..] {
        let level = world.state.globals().formed.as_ref().expect("formed").feature_level;
        let logged = |line: &Line| match line.verb.as_str() {
            "raise" => raise(line.number("level").unwrap_or(u64::MAX).min(highest)),
            _ if is_command(line) => line.clone(),
            // Of a read, the log has only the time.
            _ => Line { verb: "tick".to_owned(), ..line.clone() },
        };
        let mut lines: Vec<_> = lines.iter().map(logged).collect();
        lines.retain(|line| !is_command(line) || world.command(line, 0).feature_level() <= level);
        if !lines.is_empty() {
            world.run_entry(&lines);
        }
    }
    let mut entries: Entries = world.log.iter().map(|bytes| bytes.to_vec()).collect();
    // A single node is initialized at its release's level, and a larger cluster at level 1. Both forms are wanted.
    if entries.len().is_multiple_of(2) {
        let mut entry: Entry = codec::decode(&entries[0]).unwrap();
        let Command::Init(init) = entry.commands[0].command() else { panic!("a log starts with init") };
        entry.commands[0] = Arc::new(Command::Init(&Init { feature_level: *levels.start(), ..init.clone() }).into());
        entries[0] = codec::encode(&entry).to_vec();
    }
    entries
}

//! Runs the scenarios in `testscripts/`.
//!
//! Each runs at [`FEATURE_LEVEL`] three times: as written, without a sweep, and with a full sweep before every line. The
//! answers must be the same, because the sweep only reclaims space. Old logs replay by old rules, so each also runs at
//! every older level: three times at the oldest, and once at the others. `SEMEL_SCENARIO=TEXT` runs only the files whose
//! names contain that text.
//!
//! | Line | Meaning |
//! | --- | --- |
//! | `since level=5`, at the start | It needs that level, and runs at no older one. |
//! | `until level=9`, next | It tests rules that only old logs still need, and runs at no newer level. |
//! | `limits …`, next | It changes the cluster's limits, and so runs only with the sweep as written. |
//! | `below level=6 → …` | Older levels give this answer to the line before. |
//! | `raise` | It tests an upgrade: the cluster starts at level 1, and reaches the level of the run here. |
//! | `raise level=4` | Before that, the cluster reaches this level. |
//! | `& …` | The command shares the log entry of the line before. |

use std::{fs, panic, path::Path};

use super::{
    line::{Line, answers},
    world::{Sweeps, World},
};
use crate::{data::FEATURE_LEVEL, rules::State};

/// Files are a contract too: one that is lost is noticed.
const FILES_MIN: usize = 260;

struct Scenario {
    name: String,
    since: u32,
    until: u32,
    limits: Option<Line>,
    /// The lines of each log entry.
    entries: Vec<Vec<Step>>,
}

/// A line with its answers.
struct Step {
    number: usize,
    line: Line,
    answer: String,
    /// The answers that hold below some level.
    older: Vec<(u32, String)>,
}

#[test]
fn scenarios_hold() {
    let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("src/testscripts");
    let mut files: Vec<_> = fs::read_dir(folder).unwrap().map(|file| file.unwrap().path()).collect();
    files.sort();
    assert!(files.len() >= FILES_MIN, "{} scenario files", files.len());
    let wanted = std::env::var("SEMEL_SCENARIO").unwrap_or_default();
    files.retain(|file| file.file_name().unwrap().to_string_lossy().contains(&wanted));
    assert!(!files.is_empty(), "no scenario's file name contains SEMEL_SCENARIO={wanted}");
    let mut failures = Vec::new();
    for file in files {
        let scenario =
            Scenario::parse(&file.file_name().unwrap().to_string_lossy(), &fs::read_to_string(&file).unwrap());
        failures.extend(scenario.runs().into_iter().flat_map(|(level, sweeps)| scenario.run(level, sweeps)));
    }
    assert!(failures.is_empty(), "{} answers differ:\n{}", failures.len(), failures.join("\n"));
}

impl Scenario {
    fn parse(name: &str, text: &str) -> Self {
        let mut scenario =
            Self { name: name.to_owned(), since: 1, until: FEATURE_LEVEL, limits: None, entries: Vec::new() };
        let lines = text.lines().map(|line| line.split('#').next().unwrap_or("").trim());
        for (number, text) in (1..).zip(lines).filter(|(_, text)| !text.is_empty()) {
            let (command, answer) = text.split_once('→').unwrap_or((text, "ok"));
            let (line, answer) = (Line::parse(command.trim_start_matches('&')), answer.trim().to_owned());
            let level = || line.number("level").and_then(|level| u32::try_from(level).ok()).expect("a level");
            match (line.verb.as_str(), scenario.entries.last_mut()) {
                ("since", None) => scenario.since = level(),
                ("until", None) => scenario.until = level(),
                ("limits", None) => scenario.limits = Some(line),
                ("below", Some(entry)) => {
                    let is_run = scenario.since < level() && level() <= scenario.until;
                    assert!(is_run, "{name}:{number}: both answers must apply at some level");
                    entry.last_mut().expect("an entry has a line").older.push((level(), answer));
                }
                (_, Some(entry)) if text.starts_with('&') => entry.push(Step { number, line, answer, older: vec![] }),
                _ => scenario.entries.push(vec![Step { number, line, answer, older: vec![] }]),
            }
        }
        assert!(scenario.since <= scenario.until, "{name} runs at no level");
        scenario
    }

    fn runs(&self) -> Vec<(u32, Sweeps)> {
        let modes: &[_] =
            if self.limits.is_some() { &[Sweeps::AsTold] } else { &[Sweeps::AsTold, Sweeps::Never, Sweeps::Eagerly] };
        let modes_at =
            |level| if [self.since, self.until].contains(&level) { modes } else { &modes[modes.len() - 1..] };
        (self.since..=self.until).flat_map(|level| modes_at(level).iter().map(move |sweeps| (level, *sweeps))).collect()
    }

    /// Returns the answers that differ.
    fn run(&self, level: u32, sweeps: Sweeps) -> Vec<String> {
        let at_level = |line: &Line| {
            let is_open = line.verb == "raise" && line.value("level").is_none();
            if is_open { Line::parse(&format!("{line} level={level}")) } else { line.clone() }
        };
        let mut world = World::new(sweeps, self.limits.as_ref());
        if !self.entries.iter().flatten().any(|step| step.line.verb == "raise") {
            world.raise(level);
        }
        let mut failures = Vec::new();
        for entry in &self.entries {
            let place = |step: &Step| format!("{}:{} (level {level}, {sweeps:?})", self.name, step.number);
            let lines: Vec<_> = entry.iter().map(|step| at_level(&step.line)).collect();
            // The world's assertions don't know which scenario they stop.
            let got = panic::catch_unwind(panic::AssertUnwindSafe(|| world.run_entry(&lines)))
                .unwrap_or_else(|_| panic!("{} panicked: see above", place(&entry[0])));
            for (step, got) in entry.iter().zip(got) {
                let (line, expected) = (&step.line, step.answer_at(level));
                let whole = ["history", "audit", "list", "events"].contains(&line.verb.as_str());
                if !(if whole { exact(expected) == got } else { answers(expected, &got) }) {
                    failures.push(format!("{}\n    {line}\n    expected {expected}\n    got      {got}", place(step)));
                }
            }
        }
        world.end();
        let reached = world.state.globals().formed.as_ref().map(|formed| formed.feature_level);
        assert_eq!(reached, Some(level), "{}: its last `raise` must name no level", self.name);
        failures
    }
}

impl Step {
    fn answer_at(&self, level: u32) -> &str {
        let older = self.older.iter().filter(|(below, _)| level < *below).min_by_key(|(below, _)| *below);
        older.map_or(&self.answer, |(_, answer)| answer)
    }
}

/// Lists in one spelling: times in ms, one space between.
fn exact(expected: &str) -> String {
    let word = |word: &str| match word.split_once('@') {
        Some((kind, rest)) => {
            let (time, times) = rest.split_once('x').map_or((rest, String::new()), |(time, n)| (time, format!("x{n}")));
            format!("{kind}@{}ms{times}", super::line::parse_ms(time).expect("a time"))
        }
        None => word.to_owned(),
    };
    let words: Vec<_> = expected.split_whitespace().filter(|word| *word != "nothing").map(word).collect();
    words.join(" ")
}

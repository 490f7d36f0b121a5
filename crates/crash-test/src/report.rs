//! The results: a line for each scenario as it ends, then the failures and a summary; or JSON; and JUnit XML.

use std::{
    collections::BTreeMap,
    env,
    fmt::Write as _,
    fs::File,
    io::{self, Write},
    path::PathBuf,
    time::{Duration, Instant},
};

use anyhow::{Context, Result, anyhow};
use serde_json::{Value, json};

use super::{host::Host, profile::Profile, scenario::Scenario, settings::Settings, steps::Place, verdict::Verdict};

/// The most events of a timeline that are shown: half from its start, and half from its end.
const EVENTS_MAX: usize = 24;
/// In the order of the totals.
const VERDICTS: [Verdict; 11] = {
    use Verdict::{Broken, Changed, Held, Leaked, Lost, Once, Partial, Stuck, Twice, Undecided, Untested};
    [Once, Held, Twice, Lost, Leaked, Changed, Stuck, Partial, Broken, Undecided, Untested]
};

pub(super) struct Outcome {
    pub scenario: Scenario,
    pub verdict: Verdict,
    pub detail: String,
    pub cause: Option<String>,
    /// How each count has changed.
    pub effects: Vec<(String, f64)>,
    pub timeline: Vec<(Duration, String)>,
    pub duration: Duration,
}

impl Outcome {
    pub(super) fn untested(scenario: Scenario, detail: String) -> Self {
        let (effects, timeline) = Default::default();
        Self { scenario, verdict: Verdict::Untested, detail, cause: None, effects, timeline, duration: Duration::ZERO }
    }

    /// This run's command, for this scenario alone.
    fn command(&self) -> String {
        let (mut words, mut arguments) = (Vec::new(), env::args_os().map(|word| word.to_string_lossy().into_owned()));
        while let Some(word) = arguments.next() {
            match word.split_once('=').map_or((&*word, false), |(name, _)| (name, true)) {
                ("--only" | "--seed" | "--junit", false) => drop(arguments.next()),
                ("--only" | "--seed" | "--junit" | "--json", _) => {}
                _ => words.push(quoted(&word)),
            }
        }
        format!("{} --only {}", words.join(" "), quoted(&self.scenario.to_string()))
    }

    fn explanation(&self, host: &dyn Host) -> String {
        let mut lines: Vec<_> = (self.timeline.iter())
            .map(|(at, event)| format!("  {:7.3} s  {}\n", at.as_secs_f64(), host.printable(event)))
            .collect();
        if lines.len() > EVENTS_MAX {
            let gap = format!("             ({} more events)\n", lines.len() - EVENTS_MAX);
            lines.splice(EVENTS_MAX / 2..lines.len() - EVENTS_MAX / 2, [gap]);
        }
        lines.extend(self.cause.iter().map(|cause| format!("  Likely cause: {}\n", host.printable(cause))));
        let command = self.command().lines().map(|line| host.printable(line)).collect::<Vec<_>>().join("\n");
        format!("{}  Repeat it: {command}", lines.concat())
    }

    fn json(&self) -> Value {
        let number = |value: f64| if value.fract() == 0.0 { json!(value as i64) } else { json!(value) };
        let timeline = self.timeline.iter().map(|(at, event)| json!({ "ms": at.as_millis() as u64, "event": event }));
        json!({
            "name": self.scenario.to_string(),
            "verdict": self.verdict.code(),
            "detail": self.detail,
            "effects": self.effects.iter().map(|(name, change)| (name, number(*change))).collect::<Value>(),
            "cause": self.cause,
            "timeline": timeline.collect::<Value>(),
            "repeat": self.verdict.fails_the_run().then(|| self.command()),
        })
    }
}

pub(super) struct Report {
    host: &'static dyn Host,
    seed: u64,
    as_json: bool,
    junit: Option<File>,
    started: Instant,
    outcomes: Vec<Outcome>,
    profile: Profile,
    /// What the settings leave untested.
    gaps: Vec<String>,
}

impl Report {
    pub(super) fn new(host: &'static dyn Host, seed: u64, as_json: bool, junit: Option<PathBuf>) -> Result<Self> {
        let create = |path: PathBuf| File::create(&path).with_context(|| format!("can't write {}", path.display()));
        Ok(Self {
            host,
            seed,
            as_json,
            junit: junit.map(create).transpose()?,
            started: Instant::now(),
            outcomes: Vec::new(),
            profile: Profile::default(),
            gaps: Vec::new(),
        })
    }

    /// Prints text for people. With `--json` it is progress, and goes to standard error.
    fn say(&self, text: &str) {
        self.host.status("");
        // A closed pipe must not keep the test from cleaning up.
        let _ = if self.as_json { writeln!(io::stderr(), "{text}") } else { writeln!(io::stdout(), "{text}") };
    }

    pub(super) fn introduce(&self, settings: &Settings) {
        let request = &settings.request;
        let path = request.target.split('?').next().unwrap_or_default().replace(request.key(), "{{key}}");
        let instead = request.named_host.as_ref().map(|host| format!(", not to {host}")).unwrap_or_default();
        let (method, host) = (&request.method, settings.host);
        self.say(&self.host.printable(&format!(
            "Sending {method} {path} to the application on {host}{instead}. Its effects are real."
        )));
        self.say(&format!("Starting it, and learning what one request does (seed {}).\n", self.seed));
    }

    /// Shows where each effect happens, and what the exchanges in the names of scenarios are.
    pub(super) fn learned(&mut self, profile: &Profile, gaps: Vec<String>) {
        (self.profile, self.gaps) = (profile.clone(), gaps);
        let rows: Vec<_> = self.places().chain(self.exchanges()).collect();
        let width = rows.iter().map(|(name, _)| name.chars().count()).max().unwrap_or_default();
        for (name, text) in &rows {
            self.say(&self.host.printable(&format!("  {name:width$}  {text}")));
        }
        if !rows.is_empty() {
            self.say("");
        }
    }

    fn places(&self) -> impl Iterator<Item = (&String, String)> {
        let placed = self.profile.effects.iter().filter(|effect| !effect.places.is_empty());
        placed.map(|effect| (&effect.name, Place::join(&effect.places)))
    }

    fn exchanges(&self) -> impl Iterator<Item = (&String, String)> {
        self.profile.sites.iter().map(|site| (&site.name, site.sample.label.clone()))
    }

    /// The untested scenarios, grouped by their reason, and then what has no scenario.
    fn not_tested(&self) -> Vec<String> {
        let mut reasons = BTreeMap::<&str, Vec<String>>::new();
        for outcome in self.outcomes.iter().filter(|outcome| outcome.verdict == Verdict::Untested) {
            reasons.entry(&outcome.detail).or_default().push(outcome.scenario.to_string());
        }
        reasons
            .iter()
            .map(|(reason, names)| format!("{}: {reason}.", names.join(", ")))
            .chain(self.gaps.clone())
            .collect()
    }

    pub(super) fn add(&mut self, outcome: Outcome, total: usize) {
        let (number, width) = (self.outcomes.len() + 1, total.to_string().len());
        let (word, name) = (outcome.verdict.word(), outcome.scenario.to_string());
        self.say(&self.host.printable(&format!("{number:width$}/{total}  {word:9}  {name:24}  {}", outcome.detail)));
        self.outcomes.push(outcome);
    }

    fn count(&self, is_counted: impl Fn(Verdict) -> bool) -> usize {
        self.outcomes.iter().filter(|outcome| is_counted(outcome.verdict)).count()
    }

    /// Prints the rest, also of a run that has stopped with an error, and decides the exit status.
    pub(super) fn finish(mut self, result: Result<()>) -> Result<bool> {
        self.host.status("");
        let (failures, undecided) = (self.count(Verdict::is_failure), self.count(|own| own == Verdict::Undecided));
        let error = result.err().map(|error| format!("{error:#}"));
        let name = if self.as_json { Verdict::code } else { Verdict::word };
        let totals = VERDICTS.map(name).map(|word| (word, self.count(|verdict| name(verdict) == word)));
        if self.as_json {
            let json = json!({
                "passed": error.is_none() && failures + undecided == 0,
                "error": error,
                "seed": self.seed,
                "places": self.places().collect::<Value>(),
                "exchanges": self.exchanges().collect::<Value>(),
                "not_tested": self.not_tested(),
                "totals": totals.into_iter().collect::<Value>(),
                "scenarios": self.outcomes.iter().map(Outcome::json).collect::<Value>(),
            });
            let _ = writeln!(io::stdout(), "{}", self.host.printable_json(&json.to_string()));
        } else {
            self.explain_failures();
            if error.is_none() {
                self.summarize(&totals);
            }
        }
        let xml = self.junit_xml(error.as_deref());
        if let Some(file) = &mut self.junit {
            file.write_all(xml.as_bytes()).context("can't write the JUnit file")?;
        }
        match error {
            Some(error) => Err(anyhow!(error)),
            None if failures > 0 => Ok(false),
            None if undecided > 0 => Err(anyhow!("{undecided} of the scenarios could not be decided")),
            None => Ok(true),
        }
    }

    fn explain_failures(&self) {
        // One mistake usually fails many scenarios. The first of each cause stands for them.
        let needs_action = |outcome: &&Outcome| outcome.verdict.fails_the_run() || outcome.cause.is_some();
        let failed: Vec<_> = self.outcomes.iter().filter(needs_action).collect();
        for (at, outcome) in failed.iter().enumerate() {
            let is_alike = |other: &&&Outcome| (other.verdict, &other.cause) == (outcome.verdict, &outcome.cause);
            if !failed[..at].iter().any(|other| is_alike(&other)) {
                let heading = format!("{} in {}: {}", outcome.verdict.word(), outcome.scenario, outcome.detail);
                self.say(&format!("\n{}\n{}", self.host.printable(&heading), outcome.explanation(self.host)));
                let others: Vec<_> =
                    failed[at + 1..].iter().filter(is_alike).map(|own| own.scenario.to_string()).collect();
                if !others.is_empty() {
                    self.say(&self.host.printable(&format!("  Likewise: {}", others.join(", "))));
                }
            }
        }
    }

    fn summarize(&self, totals: &[(&str, usize)]) {
        self.say("\nNot tested:");
        for gap in self.not_tested() {
            self.say(&self.host.printable(&format!("  - {gap}")));
        }
        let totals: Vec<_> =
            totals.iter().filter(|(_, count)| *count > 0).map(|(word, count)| format!("{count} {word}")).collect();
        let word = match self.count(Verdict::is_failure) > 0 {
            true => "Failed",
            false if self.count(Verdict::fails_the_run) == 0 => "No failure",
            false => "Undecided",
        };
        self.say(&format!("\n{word}: {}, in {} s.", totals.join(", "), self.started.elapsed().as_secs()));
        if self.count(|verdict| verdict == Verdict::Held) > 0 {
            self.say("What is held does not run twice. It waits until you resolve it.");
        }
    }

    fn junit_xml(&self, error: Option<&str>) -> String {
        let mut cases = String::new();
        let escaped = |text: &str| escaped(self.host, text);
        let mut add = |name: &str, duration: Duration, tag: &str, message: &str, text: &str| {
            let (name, seconds) = (escaped(name), duration.as_secs_f64());
            let attribute =
                if tag == "system-out" { String::new() } else { format!(" message=\"{}\"", escaped(message)) };
            let child = format!("<{tag}{attribute}>{}</{tag}>", escaped(text));
            writeln!(
                cases,
                "  <testcase classname=\"crash-test\" name=\"{name}\" time=\"{seconds:.3}\">{child}</testcase>"
            )
            .expect("writing to a string cannot fail");
        };
        for outcome in &self.outcomes {
            let line = format!("{}: {}", outcome.verdict.word(), outcome.detail);
            let (tag, text) = match outcome.verdict {
                Verdict::Once | Verdict::Held => ("system-out", line.clone()),
                Verdict::Untested => ("skipped", String::new()),
                Verdict::Undecided => ("error", outcome.explanation(self.host)),
                _ => ("failure", outcome.explanation(self.host)),
            };
            add(&outcome.scenario.to_string(), outcome.duration, tag, &line, &text);
        }
        if let Some(error) = error {
            add("run", Duration::ZERO, "error", error.lines().next().unwrap_or_default(), error);
        }
        let stopped = usize::from(error.is_some());
        format!(
            "<?xml version=\"1.0\" encoding=\"UTF-8\"?>\n<testsuite name=\"semel crash-test\" tests=\"{}\" failures=\"{}\" \
             errors=\"{}\" skipped=\"{}\" time=\"{:.3}\">\n{cases}</testsuite>\n",
            self.outcomes.len() + stopped,
            self.count(Verdict::is_failure),
            self.count(|verdict| verdict == Verdict::Undecided) + stopped,
            self.count(|verdict| verdict == Verdict::Untested),
            self.started.elapsed().as_secs_f64(),
        )
    }
}

fn escaped(host: &dyn Host, text: &str) -> String {
    let text = text
        .lines()
        .map(|line| host.printable(line))
        .collect::<Vec<_>>()
        .join("\n")
        .replace(['\u{fffe}', '\u{ffff}'], "\u{fffd}");
    text.replace('&', "&amp;").replace('<', "&lt;").replace('>', "&gt;").replace('"', "&quot;")
}

/// One word for a POSIX shell.
fn quoted(word: &str) -> String {
    let is_plain =
        !word.is_empty() && word.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_./=:,".contains(&byte));
    if is_plain { word.to_owned() } else { format!("'{}'", word.replace('\'', r"'\''")) }
}

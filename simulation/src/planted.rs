//! Shows that a check catches each planted bug. It tries the seed that `planted.txt` keeps for the bug, and searches for
//! another only if that one no longer catches it.
//!
//! A catch is what a check found, or an assertion of the product that names its invariant: a run that only panicked, hung or
//! died caught nothing. And it is the bug's: the same seed holds without it. That says nothing of a cluster that comes back
//! late, which some seeds do without any bug, and other seeds as soon as anything in them is different: no catch either.

use std::collections::BTreeMap;

use semel_core::planted::Bug;

use crate::{
    options::Options,
    parent::{self, Children},
    report::Report,
    shrink::{TRIES_MAX, shrink},
};

/// A line for each bug: its name, and a seed that catches it.
const KEPT: &str = include_str!("../planted.txt");

/// Within this many seeds each bug is to be caught.
pub const SEEDS_MAX: u64 = 2_000;

/// What proves nothing: the run itself came to an end, or came back late.
const NO_PROOF: &[&str] = &["panic", "hang", "process", "host", "liveness"];

/// The bug of this name.
///
/// # Errors
/// Where there is none, with the names that there are.
pub fn named(word: &str) -> Result<Bug, String> {
    Bug::parse(word).ok_or_else(|| {
        let words: Vec<&str> = Bug::ALL.iter().map(|bug| bug.word()).collect();
        format!("no such bug; there are: {}", words.join(", "))
    })
}

/// What is to be hunted.
#[derive(Clone, Copy, Debug)]
pub struct Plan {
    /// The first seed of a search.
    pub from: u64,
    /// How many seeds a search tries at most.
    pub seeds_max: u64,
    /// This bug alone.
    pub only: Option<Bug>,
    /// Whether the story of each catch is told.
    pub story: bool,
    /// Whether it is told of a smaller run in which the same check catches the bug.
    pub shrinks: bool,
}

/// How a bug was caught.
struct Catch {
    options: Options,
    report: Report,
}

/// Whether a run holds without any bug, by its line of options. Bugs that are caught by the same run share it.
type Controls = BTreeMap<String, bool>;

/// Catches each bug, or the one that is named, and prints the table. True if all were caught.
pub fn run(children: &Children, plan: Plan) -> bool {
    let bugs = Bug::ALL.iter().copied().filter(|bug| plan.only.is_none_or(|only| only == *bug));
    let kept = kept_seeds(KEPT).into_iter().filter(|(bug, _)| plan.only.is_none_or(|only| only == *bug));
    let (mut controls, mut missed, mut new_lines) = (Controls::new(), Vec::new(), Vec::new());
    let mut caught = try_kept(children, kept, &mut controls);
    println!("{:<30} {:>6}  {:<14} what is wrong", "planted bug", "seed", "caught by");
    for bug in bugs {
        let catch = caught.remove(&bug).or_else(|| {
            search(children, plan, bug, &mut controls)
                .inspect(|catch| new_lines.push(format!("{} {}", bug.word(), catch.options.seed)))
        });
        let (seed, by) = match &catch {
            Some(Catch { options, report }) => (options.seed.to_string(), proof(report).unwrap_or_default()),
            None => (String::new(), "NOT CAUGHT".to_owned()),
        };
        println!("{:<30} {seed:>6}  {by:<14} {}", bug.word(), bug.doc());
        match catch {
            Some(catch) if plan.shrinks => shrunk(children, bug, &catch),
            Some(Catch { options, report }) if plan.story => parent::show_failure(&options, &report),
            Some(_) => {}
            None => missed.push(bug.word()),
        }
    }
    if !new_lines.is_empty() {
        println!(
            "\nThese bugs needed a search. Update their lines in simulation/planted.txt:\n{}",
            new_lines.join("\n")
        );
    }
    match missed.is_empty() {
        true => println!("\nEach of them was caught."),
        false => println!("\nNOT CAUGHT within {} seeds: {}", plan.seeds_max, missed.join(", ")),
    }
    missed.is_empty()
}

/// Reads the lines of `planted.txt`.
fn kept_seeds(text: &str) -> BTreeMap<Bug, u64> {
    let read = |line: &str| {
        let (name, seed) = line.split_once(' ')?;
        Some((Bug::parse(name)?, seed.parse().ok()?))
    };
    let lines = text.lines().filter(|line| !line.is_empty() && !line.starts_with('#'));
    lines.map(|line| read(line).unwrap_or_else(|| panic!("planted.txt: expected a bug and a seed: {line}"))).collect()
}

/// Runs the bugs side by side, each with its kept seed, and then the controls. Returns the bugs that this catches.
fn try_kept(
    children: &Children,
    kept: impl Iterator<Item = (Bug, u64)>,
    controls: &mut Controls,
) -> BTreeMap<Bug, Catch> {
    let mut caught = BTreeMap::new();
    let runs = kept.map(|(bug, seed)| (Some(bug.word()), options_for(bug, seed)));
    parent::each_with_bug(children, runs, |word, options, report| {
        if let Some(bug) = word.and_then(Bug::parse).filter(|_| proof(&report).is_some()) {
            caught.insert(bug, Catch { options: options.clone(), report });
        }
        true
    });
    let distinct: BTreeMap<_, _> =
        caught.values().map(|catch| (catch.options.to_string(), catch.options.clone())).collect();
    parent::each(children, distinct.into_values(), |options, report| {
        controls.insert(options.to_string(), report.failure.is_none());
        true
    });
    caught.retain(|_, catch| controls[&catch.options.to_string()]);
    caught
}

/// Looks for a smaller run in which the same check catches the bug, and tells its story.
fn shrunk(children: &Children, bug: Bug, catch: &Catch) {
    let planted = Children { bug: Some(bug.word()), ..children.clone() };
    let by = proof(&catch.report);
    let (smallest, tries) = shrink(&catch.options, TRIES_MAX, children.jobs, |smaller| {
        planted.still(smaller, |report| proof(report) == by)
    });
    println!("\nthe smallest of {tries} runs:");
    parent::show_failure(&smallest, &planted.run(&smallest, false));
}

/// Which check, or which assertion of the product by the name of its invariant, has found something.
fn proof(report: &Report) -> Option<String> {
    let failure = report.failure.as_ref()?;
    if !NO_PROOF.contains(&&*failure.what) {
        return Some(failure.what.clone());
    }
    // The place of the panic, then what was asserted.
    let asserted = failure.detail.lines().nth(1).filter(|_| failure.what == "panic")?;
    let name = asserted.split_once(": ")?.0;
    let is_invariant = |name: &str| {
        let mut letters = name.chars();
        letters.next().is_some_and(|first| first.is_ascii_uppercase())
            && !letters.as_str().is_empty()
            && letters.all(|digit| digit.is_ascii_digit())
    };
    is_invariant(name).then(|| format!("{name} (asserted)"))
}

/// The run of this seed for a bug. If the bug needs no cluster, a single node with one workload finds it much sooner.
/// Only the bugs of checks and waits run with those, and the same holds for lookalikes, for trusted calls and for mailings.
fn options_for(bug: Bug, seed: u64) -> Options {
    const SHOP: &str = "operations=20 reconcilers=1 duration_ms=60000 functions=0";
    const STOPPED: &str = "operations=50 reconcilers=0 duration_ms=5000 functions=0";
    const FUNCTIONS: &str = "operations=1 reconcilers=0 duration_ms=12000 functions=60";
    const MAILINGS: &str = "operations=1 reconcilers=0 duration_ms=30000 functions=0";
    let mailings = if (Bug::UnknownItemsRun..=Bug::DeclinedItemDone).contains(&bug) { 6 } else { 0 };
    let later = (Bug::CheckCountsEarly..=Bug::LostCallTrusted).contains(&bug);
    let trust_calls = bug == Bug::LostCallTrusted;
    let lookalikes = (Bug::StepTakenForRequest..=Bug::CancellationEndsEarly).contains(&bug);
    let (workload, faults) = match bug {
        Bug::LostOwnersIgnored
        | Bug::LostReportDropped
        | Bug::OtherNameIgnored
        | Bug::RenamingForgotten
        | Bug::LostStepsForgotten
        | Bug::RestoreClockTrusted
        | Bug::LateStepUnlisted
        | Bug::UnknownReceiptIgnored
        | Bug::DuplicateAfterQuarantine
        | Bug::RenamedAfterQuarantine
        | Bug::ReceiptsTrustedUnasked => (SHOP, "handler_failure:800,restore:4"),
        Bug::LostCancellationIgnored | Bug::LostStopIgnored | Bug::MissingRevocationsIgnored | Bug::GateOpensEarly => {
            let line = format!("seed={seed} nodes=3 clients=1 operations=1 reconcilers=0 duration_ms=2000 functions=0");
            return format!("{line} mailings=0 latency_ms=10-12 faults=key_rotation:4")
                .parse()
                .expect("these options are valid");
        }
        Bug::CheckpointLost => (SHOP, "handler_failure:800"),
        Bug::LateClockTrusted | Bug::CatchUpShortensWait => (SHOP, "handler_failure:800,freeze:6"),
        Bug::RestoredCallResumed | Bug::RestoredWaitKept => (FUNCTIONS, "restore:30"),
        Bug::LostCallTrusted => ("operations=1 reconcilers=0 duration_ms=20000 functions=8", "restore:10"),
        Bug::OptionalStepAfterUndo => (FUNCTIONS, "none"),
        Bug::UnknownItemsRun | Bug::DecisionOutlastsRestore => (MAILINGS, "restore:10"),
        _ if mailings > 0 => (MAILINGS, "none"),
        Bug::LongStopTrusted => (STOPPED, "none idle_hours=100 idle_is_real=0"),
        Bug::StopCounts | Bug::StopUnlogged => (STOPPED, "none idle_hours=2 idle_is_real=0"),
        Bug::NightAsks => (STOPPED, "none idle_hours=14"),
        Bug::IdleTimeCounts | Bug::InnerCallExpires => (FUNCTIONS, "none idle_hours=100"),
        _ if (Bug::ResendWindowRestarted..Bug::ErrorCaught).contains(&bug) => (SHOP, "handler_failure:800"),
        _ if (Bug::ErrorCaught..=Bug::ResultOfOtherUser).contains(&bug) => (FUNCTIONS, "none"),
        _ => return Options { later, lookalikes, trust_calls, mailings, idle_hours: 0, ..Options::draw(seed) },
    };
    let line = format!(
        "seed={seed} nodes=1 clients=1 latency_ms=10-12 idle_hours=0 idle_is_real=1 {workload} faults={faults}"
    );
    Options { later, lookalikes, trust_calls, mailings, ..line.parse().expect("these options are valid") }
}

/// Runs seed after seed until one catches the bug.
fn search(children: &Children, plan: Plan, bug: Bug, controls: &mut Controls) -> Option<Catch> {
    let planted = Children { bug: Some(bug.word()), ..children.clone() };
    let seeds = plan.from..plan.from.saturating_add(plan.seeds_max);
    let (mut caught, mut unproven) = (None, 0);
    parent::each(&planted, seeds.map(|seed| options_for(bug, seed)), |options, report| {
        if proof(&report).is_none() {
            unproven += u64::from(report.failure.is_some());
        } else if *controls.entry(options.to_string()).or_insert_with(|| children.run(options, false).failure.is_none())
        {
            caught = Some(Catch { options: options.clone(), report });
        }
        caught.is_none()
    });
    if unproven > 0 {
        println!("{unproven} runs with {} ended themselves or came back late", bug.word());
    }
    caught
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_check_and_an_assertion_of_an_invariant_are_proof_and_a_mere_panic_is_none() {
        let proven = |what, detail: &str| proof(&Report::failed(what, detail));
        assert_eq!(proven("R1", "two effects").as_deref(), Some("R1"));
        let recount = "panicked at src/records/state.rs:1:2:\nR8: counters equal a recount";
        assert_eq!(proven("panic", recount).as_deref(), Some("R8 (asserted)"));
        assert_eq!(proven("panic", "panicked at src/x.rs:1:2:\nindex out of bounds: the len is 0"), None);
        assert_eq!(proven("liveness", "n2 is a learner"), None);
        assert_eq!(proof(&Report::default()), None);
    }

    #[test]
    fn every_bug_has_a_kept_seed() {
        assert_eq!(kept_seeds(KEPT).into_keys().collect::<Vec<_>>(), Bug::ALL);
    }

    #[test]
    fn a_kept_seed_counts_only_if_it_fails_with_the_bug_and_holds_without_it() {
        // Seed 1 never fails, seed 2 always does, and seed 3 only with a bug.
        let (dir, children) = parent::tests::children(
            "echo \"$*\" >> \"$0.calls\"
             case \"$*\" in
                 *'seed=2 '* | *'seed=3 '*--bug*) echo 'report hash=0f\tR1\ttwo effects' ;;
                 *) echo 'report hash=0f' ;;
             esac",
        );
        let kept = [(Bug::StaleRead, 1), (Bug::FenceReused, 2), (Bug::RenewShortens, 3), (Bug::HoldRetaken, 3)];
        let mut controls = Controls::new();
        let caught = try_kept(&children, kept.into_iter(), &mut controls);
        assert_eq!(caught.into_keys().collect::<Vec<_>>(), [Bug::RenewShortens, Bug::HoldRetaken]);
        let plan = Plan { from: 1, seeds_max: 5, only: None, story: false, shrinks: false };
        assert_eq!(search(&children, plan, Bug::StaleRead, &mut controls).unwrap().options.seed, 3);
        let calls = std::fs::read_to_string(dir.path.join("child.calls")).unwrap();
        assert_eq!(calls.lines().filter(|call| !call.contains("--bug")).count(), 2, "seeds 2 and 3, once each");
    }
}

//! Instructions that the paths of every request take, against the limits that `limits.txt` holds. Instructions are counted
//! by valgrind, so unlike times they can be held to a few per cent. The paths of `node.rs` need an idle machine.
//!
//! `cargo bench --bench guard` counts each path and fails where one takes more than its limit. `-- only=NAME` counts one,
//! and `-- run=NAME COUNT` runs one of `paths.rs` alone, to be looked at with callgrind. With `bin=SEMEL`, the paths of
//! `node.rs` count another binary.

mod callers;
#[path = "../apply/cycle.rs"]
mod cycle;
mod node;
mod paths;

use std::{
    path::Path,
    process::{Command, ExitCode},
    str::FromStr,
};

/// As the `semel` binary has it.
#[global_allocator]
static ALLOCATOR: semel::allocator::Allocator = semel::allocator::Allocator;

const LIMITS: &str = include_str!("limits.txt");
/// Libraries and processors differ a little in what they execute for the same bytes.
const TOLERANCE: f64 = 1.03;
/// A node also has timers, so a slow run executes more.
const NODE_TOLERANCE: f64 = 1.08;

fn limits() -> Vec<(&'static str, u64)> {
    let lines = LIMITS.lines().filter(|line| !line.starts_with('#') && !line.trim().is_empty());
    let limit = |line: &'static str| {
        let (name, limit) = line.split_once(' ').expect("a name and its limit");
        (name, limit.trim().replace(',', "").parse().expect("a limit is a number"))
    };
    lines.map(limit).collect()
}

/// What valgrind counts while this program runs a path so many times, or why it can't.
fn counted(name: &str, times: u64) -> Result<u64, String> {
    let program = std::env::current_exe().map_err(|error| error.to_string())?;
    let mut command = Command::new("valgrind");
    command.args(["--tool=cachegrind", "--cache-sim=no", "--cachegrind-out-file=/dev/null"]);
    let done = command.arg(program).args([format!("run={name}"), times.to_string()]).output();
    let done = done.map_err(|error| {
        format!("valgrind can't be run ({error}): install it, in Debian `apt-get install valgrind`")
    })?;
    let said = String::from_utf8_lossy(&done.stderr);
    let refs = said.lines().find_map(|line| line.split_once("refs:")).map(|(_, count)| count.trim().replace(',', ""));
    match refs.and_then(|refs| u64::from_str(&refs).ok()) {
        Some(refs) if done.status.success() => Ok(refs),
        _ => Err(format!("valgrind counted nothing for {name}: {said}")),
    }
}

/// Instructions of one more run of a path: what starting takes is in both counts.
fn each(name: &str) -> Result<u64, String> {
    let few = paths::times(name);
    let many = 3 * few;
    Ok(counted(name, many)?.saturating_sub(counted(name, few)?) / (many - few))
}

fn main() -> ExitCode {
    let arguments: Vec<String> = std::env::args().skip(1).filter(|argument| argument != "--bench").collect();
    if let Some(name) = arguments.iter().find_map(|argument| argument.strip_prefix("run=")) {
        let times = arguments.iter().find_map(|argument| argument.parse().ok()).unwrap_or_else(|| paths::times(name));
        paths::run(name, times);
        return ExitCode::SUCCESS;
    }
    let only = arguments.iter().find_map(|argument| argument.strip_prefix("only="));
    if only.is_some_and(|only| limits().iter().all(|(name, _)| only != *name)) {
        eprintln!("only= takes a name from benches/guard/limits.txt");
        return ExitCode::from(2);
    }
    let bin = arguments.iter().find_map(|argument| argument.strip_prefix("bin="));
    let bin = Path::new(bin.unwrap_or(env!("CARGO_BIN_EXE_semel")));
    println!("{:<12}{:>14}{:>14}", "", "instructions", "limit");
    let mut is_within = true;
    for (name, limit) in limits().into_iter().filter(|(name, _)| only.is_none_or(|only| only == *name)) {
        let (count, tolerance) = match node::cycle(name) {
            Some(cycle) => {
                let count = node::instructions(bin, cycle);
                (count.map_err(|error| format!("can't run {} under valgrind: {error}", bin.display())), NODE_TOLERANCE)
            }
            None => (each(name), TOLERANCE),
        };
        match count {
            Ok(taken) => {
                let is_over = taken as f64 > limit as f64 * tolerance;
                is_within &= !is_over;
                println!("{name:<12}{taken:>14}{limit:>14}{}", if is_over { "  over its limit" } else { "" });
            }
            Err(reason) => {
                eprintln!("{reason}");
                return ExitCode::from(2);
            }
        }
    }
    ExitCode::from(u8::from(!is_within))
}
